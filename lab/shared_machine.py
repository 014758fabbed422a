"""Decides how a submission's cases run on a machine without a sandbox. Python 2.7 and 3.

Two short runs, the probes, show whether its servers follow the address book, and whether they keep their state in
their own folder. The first allows all faults, and both together allow parallel runs.

A parallel run has its own copy of the submission and its own ports. It skips `./stopall`, which might kill the servers
of other runs. Proxies need the kernel's `sock_diag` interface; without it, all ports count as fixed.
"""
import collections
import contextlib
import copy
import itertools
import os

from chatroom_lab import generated, labs, runner, scratch_folders
from chatroom_lab.address_book import ASSIGNED, FIXED, PROBE, VARIABLE
from chatroom_lab.checks import LAB_FAULTS
from chatroom_lab.grader_addresses import Addresses
from chatroom_lab.grader_jobs import run_all
from chatroom_lab.grader_output import make_folder, print_text
from chatroom_lab.master_constants import HERE, STOPALL_LIMIT
from chatroom_lab.pacing import Pacer

MYPY = False
if MYPY:
    from argparse import Namespace
    from threading import Event
    from typing import Callable, Iterator

    from chatroom_lab.grader_case import Case
    from chatroom_lab.submissions import Submission, SubmissionCase

RELAYED_FAULTS = ("cut", "hold", "kill after")
PROBE_SECONDS = 20      # beyond the pauses of --connect-after
WORD = "kept"
STARTS = ["0 start 2 10000", "1 start 2 10001"]
WRITES = {
    "chain": ["addReplica 10000", "addReplica 10001", "add song " + WORD],
    "chat": STARTS + ["1 broadcast " + WORD],
    "commit": STARTS + ["0 add song " + WORD],
    "paxos": STARTS + ["0 msg 0 " + WORD, "0 waitForAck 0"],
}
READS = {"commit": STARTS + ["0 get song"], "paxos": STARTS + ["0 get chatLog"]}    # the labs that store files

# `why_alone` is None if runs may overlap. After a starved probe, the ports are only assumed to be fixed.
Finding = collections.namedtuple("Finding", "ports why_alone is_starved")


def run_probe(case, name, lines, stopping):     # type: (SubmissionCase, str, list[str], Event) -> SubmissionCase
    """Runs a script on the servers of a case, in another folder than their own and without ./stopall."""
    probe = case.trial(name, os.path.join(case.submission.kept, "probes"))
    probe.ports, probe.is_alone = PROBE, False
    probe.options = copy.copy(case.options)
    probe.options.lab = lab_of(case)
    probe.options.timeout = PROBE_SECONDS + len(STARTS) * (case.options.connect_after or 0)
    make_folder(probe.folder)
    generated.write_lines(os.path.join(probe.folder, name + ".input"), lines)
    addresses = Addresses(case.options.base_port)
    with Pacer(1, 1) as pacer:
        runner.run_until_judged(probe, lambda turn: pacer.attempt(probe, turn, addresses, stopping), stopping)
    return probe


def text_of(case, ending=".input"):     # type: (Case, str) -> bytes
    return case.read(ending) or b""


def lab_of(case):   # type: (SubmissionCase) -> str
    return str(labs.choose(case.options, text_of(case)).name)


@contextlib.contextmanager
def cleaning_up(submission):    # type: (Submission) -> Iterator[None]
    """Removes what probes have stored outside their copies of the submission."""
    if submission.path == HERE:
        yield
        return
    with scratch_folders.copy_of(submission.work, submission.scratch, True):
        yield
        if submission.has("stopall"):
            submission.execute("stopall", STOPALL_LIMIT)


def examine(case, stopping):    # type: (SubmissionCase, Event) -> Finding
    lab = lab_of(case)
    if lab not in WRITES:
        return Finding(FIXED, "the lab %s has no %s" % (lab, VARIABLE), False)
    with cleaning_up(case.submission):
        probe = run_probe(case, "write-probe", WRITES[lab] + ["sleep 1000"], stopping)
        if probe.faults or probe.unmarked:
            return Finding(FIXED, probe.unmarked or probe.faults[0], probe.is_starved)
        if lab in READS and case.options.jobs != 1:
            probe = run_probe(case, "read-probe", READS[lab], stopping)
            if probe.unmarked:
                return Finding(ASSIGNED, probe.unmarked, False)
            if WORD.encode("ascii") in text_of(probe, ".output"):
                return Finding(ASSIGNED, "its servers keep state outside the folder in which they run", False)
    return Finding(ASSIGNED, None, False)


def arrange(cases, options):    # type: (list[SubmissionCase], Namespace) -> None
    """Tells each case how to run. Probes run one at a time, since their ports may be fixed."""
    findings = {}   # type: dict[tuple[Submission, str], Finding]
    can_relay = generated.has_networks()

    def arrange_one(case, stopping):    # type: (SubmissionCase, Event) -> None
        if case.restored or not case.starts_servers():
            return
        key = case.submission, lab_of(case)
        if key not in findings:
            findings[key] = examine(case, stopping)
            if findings[key].why_alone and not stopping.is_set():
                print_text(u"grading.py: %s runs one case at a time: %s"
                           % (case.submission.name, findings[key].why_alone), 2)
        case.ports = findings[key].ports
        case.is_alone = bool(findings[key].why_alone) or options.jobs == 1
        if case.ports == FIXED and not can_relay:
            leave_out_faults(case)
            case.doubt = findings[key].why_alone if findings[key].is_starved else None

    def arrange_or_excuse(case, stopping):  # type: (SubmissionCase, Event) -> None
        try:
            arrange_one(case, stopping)
        except Exception as error:  # noqa: BLE001 - one submission must not end the marking of a class
            case.excuse(error)

    run_all(cases, 1, arrange_or_excuse)


def leave_out_faults(case):     # type: (SubmissionCase) -> None
    """An easier script still shows a student some bugs, but passing it earns no mark."""
    verbs = labs.verbs(text_of(case))
    if case.options.seeds and not case.options.faults and verbs.intersection(generated.LINK_FAULTS):
        case.substitute(generated.write_without_link_faults(case.name, case.options))
        verbs |= labs.verbs(text_of(case))
    case.untested = [fault for fault in RELAYED_FAULTS if fault in verbs]


def why_no_mark(untested, options):     # type: (list[str], Namespace) -> str
    """Explains why a case that passed without some of its faults has no mark, and how to get one."""
    remedy = "choose other cases with --case"
    if options.seeds:
        relayed = [fault.split()[0] for fault in RELAYED_FAULTS]
        kinds = [kind for kind in LAB_FAULTS[options.lab] if kind not in relayed]
        remedy = "pass --faults " + ",".join(kinds)
    return ("passed, but some faults were not tested: %s. They cannot reach fixed ports here: use %s, allow namespaces,"
            " or %s" % (", ".join(untested), VARIABLE, remedy))


def run_cases(cases, options, done):
    # type: (list[SubmissionCase], Namespace, Callable[[Case], None]) -> None
    """Runs cases as runner.run_cases does, but nothing beside a case that needs the machine to itself."""
    arrange(cases, options)
    alone = {case.submission for case in cases if case.ports and case.is_alone}
    for is_alone, group in itertools.groupby(cases, lambda case: case.submission in alone):
        runner.run_cases(list(group), options, done, is_alone)
