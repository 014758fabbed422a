"""Lists each lab's guarantees, and finds those that a script exercises.

A script is reduced to a string of events, and each guarantee has a sequence of events that tests it:

    S  a server starts               K  a crash or a kill
    W  a write                       F  any other fault, or a repair
    R  a read                        T  a total failure
    A  an awaited acknowledgement    N  a transaction that must abort for lack of a YES
    [KF]  either of these            L  a transaction that must wait for the last server to fail

Most guarantees need a read after a fault, since even a server with no fault tolerance keeps them until then.
"""
import re

from chatroom_lab.checks import chain, chat, commit, paxos
from chatroom_lab.checks.model import CONFORMANCE, Checker, Step

BUILDS = "builds"
STARTS = "starts"
WITHOUT_FAULTS = "without-faults"

CHECKERS = {"chain": chain.ChainChecker, "chat": chat.ChatChecker, "commit": commit.CommitChecker,
            "paxos": paxos.PaxosChecker}     # type: dict[str, type[Checker]]
EVENTS = {"start": "S", "addReplica": "S", "broadcast": "W", "burst": "W", "add": "W", "delete": "W", "msg": "W",
          "waitForAck": "A", "get": "R", "alive": "R", "snapshot": "R"}

UNDER_FAULTS = "[KF] W R"
BASICS = [(BUILDS, ""), (STARTS, "S"), (CONFORMANCE, "W R")]
# In the order in which a student should work on them. Any events may come between those that are listed.
GUARANTEES = {
    "chain": BASICS + [
        (WITHOUT_FAULTS, "S S W R"),
        (chain.PROPAGATION, UNDER_FAULTS),
        (chain.LINEARIZABLE, UNDER_FAULTS),
        (chain.PROGRESS, UNDER_FAULTS),
    ],
    "chat": BASICS + [
        (WITHOUT_FAULTS, "S S W R"),
        (chat.REPLIES, UNDER_FAULTS),
        (chat.OWN_MESSAGES, UNDER_FAULTS),
        (chat.NO_CREATION, UNDER_FAULTS),
        (chat.NO_DUPLICATION, UNDER_FAULTS),
        (chat.VALIDITY, UNDER_FAULTS),
        (chat.FIFO, UNDER_FAULTS),
        (chat.ACCURACY, "[KF] R"),
        (chat.COMPLETENESS, "[KF] R"),
        (chat.EMPTY_START, "W S R"),
        (chat.PREFIX, "W K R"),
        (chat.INCARNATION_ORDER, "W K S W R"),
    ],
    "commit": BASICS + [
        (WITHOUT_FAULTS, "S S W R"),
        (commit.NON_TRIVIALITY, "S S W R"),
        (commit.VALIDITY, "N R"),
        (commit.ACKNOWLEDGED, UNDER_FAULTS),
        (commit.AGREEMENT, UNDER_FAULTS),
        (commit.TERMINATION, UNDER_FAULTS),
        (commit.DURABILITY, "W T S R"),
        (commit.LAST_TO_FAIL, "L S"),
    ],
    "paxos": BASICS + [
        (WITHOUT_FAULTS, "S S A"),
        (paxos.VALIDITY, "[KF] A R"),
        (paxos.ORDER, "[KF] A R"),
        (paxos.ALIKE, "[KF] A R"),
        (paxos.PaxosChecker.liveness, "[KF] W A"),
        (paxos.ACKNOWLEDGED, "[KF] A R"),
        (paxos.AGREEMENT, "[KF] A R"),
        (paxos.DURABILITY, "A T S A R"),
    ],
}


def names(lab):     # type: (str) -> list[str]
    return [name for name, _ in GUARANTEES[lab]]


def events_by_line(lab, script):    # type: (str, bytes) -> list[str]
    """Returns the events of each line, up to the first line that the master would not execute."""
    checker = CHECKERS[lab]()
    found = []
    for line in script.decode("utf-8", "replace").split("\n"):
        if line.strip()[:1] in ("", "#"):
            found.append("")
            continue
        try:
            step = Step(line.strip())
            if not checker.take(step):
                break
        except (ValueError, LookupError):
            break       # checkers expect valid syntax, and the master reports this line
        found.append(events_of(step, checker))
    return found


def events_of(step, checker):   # type: (Step, Checker) -> str
    """Returns the events of the step that a checker has just taken."""
    events = EVENTS.get(step.verb, "")
    if step.fault:
        events = "K" if step.fault in ("crash", "kill") else "F"
    if isinstance(checker, chat.ChatChecker) and step.verb == "sleep":
        events = "R"    # the master reads all servers meanwhile
    if isinstance(checker, commit.CommitChecker) and events == "W":
        events += "N" if checker.history[-1].outcomes.name == commit.VALIDITY else ""
        events += "L" if checker.history[-1].was_held else ""
    return events + ("T" if checker.starts and not checker.up else "")


def before_faults(events):      # type: (str) -> str
    return re.split("[KF]", events)[0]


def exercised(lab, events):     # type: (str, str) -> list[str]
    return [name for name, wanted in GUARANTEES[lab]
            if occur(wanted, before_faults(events) if name == WITHOUT_FAULTS else events)]


def occur(wanted, events):      # type: (str, str) -> bool
    remaining = iter(events)
    return all(any(event in choices for event in remaining) for choices in wanted.split())
