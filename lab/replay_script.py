"""Checks a whole script before `chatroom up --script` starts anything. Python 2.7 and 3."""
import os

from chatroom_lab import texts
from chatroom_lab.checks.masters.base import Checked, decoded
from chatroom_lab.checks.model import Step
from chatroom_lab.master_base import Master
from chatroom_lab.master_commands import FAULTS, Command
from chatroom_lab.master_constants import BLANKS
from chatroom_lab.master_errors import LabError

MAX_SERVERS = 64    # as many as the page can show


class Invalid(Exception):
    """Why a script cannot be shown: the number of the line or 0, a message, and a hint."""


def read(path):     # type: (str) -> bytes
    hint = "a script is a file such as NAME.input, with the commands that `master.py --help` lists"
    if os.path.exists(path) and not os.path.isfile(path):
        raise Invalid(0, "expected a regular file", hint)
    try:
        return texts.read(path, "it")
    except ValueError as error:
        raise Invalid(0, str(error), hint)
    except EnvironmentError as error:
        raise Invalid(0, error.strerror, hint)


def parse(master, at, line):    # type: (Master, int, bytes) -> Command
    words = line.split()
    # The master would wait for a coordinator to put its id here.
    of_coordinator = master.name == "commit" and words[0] == b"-1" and len(words) > 1 and words[1] in FAULTS
    try:
        command = master.parse(b" ".join([b"0"] + words[1:]) if of_coordinator else line)   # type: Command
    except LabError as error:
        raise Invalid(at, texts.shown(error.message), master.advice(line, error))
    return command._replace(pid=-1) if of_coordinator else command


def commands(master, script):   # type: (Master, bytes) -> list[tuple[int, Command]]
    """Returns the commands that the master would run, each with the number of its line."""
    found = []
    for at, line in enumerate(script.split(b"\n"), 1):
        line = line.strip(BLANKS)
        if line == b"exit":
            break
        if line and not texts.is_comment(line):
            found.append((at, parse(master, at, line)))
            if isinstance(master, Checked) and not master.checker.take(Step(decoded(line))):
                raise Invalid(at, "the lab does not say what correct servers do with `%s` here" % texts.shown(line),
                              "remove this line, or `# check`")
    return found


def grid_size(numbered):    # type: (list[tuple[int, Command]]) -> int
    size = 0
    for at, command in numbered:
        if command.verb == "add_replica":
            size += 1
        elif command.verb == "start":
            if size and command.n != size:
                raise Invalid(at, "a grid of %d: expected %d" % (command.n, size), "all servers need the same N")
            size = command.n
        if size > MAX_SERVERS:
            raise Invalid(at, "a grid of %d: expected at most %d servers" % (size, MAX_SERVERS),
                          "`master.py` runs the script without a page")
    if not size:
        raise Invalid(0, "it starts no server", "expected a line `ID start N PORT` or `addReplica PORT`")
    return size


def check(master, script):      # type: (Master, bytes) -> int
    """Returns the number of a script's servers. Raises Invalid at its first mistake."""
    if master.name == "ovid":
        raise Invalid(0, "a script of the lab ovid: expected chat, commit, paxos or chain",
                      "`master.py` runs the script without a page")
    numbered = commands(master, script)
    size = grid_size(numbered)
    started = set()     # type: set[int]
    for at, command in numbered:
        if command.verb in ("start", "add_replica"):
            started.add(command.pid if command.verb == "start" else len(started))
        elif command.verb in ("cut", "heal", "hold", "release"):
            if command.pid == command.n or max(command.pid, command.n) >= size:
                raise Invalid(at, "there is no link from %d to %d" % (command.pid, command.n),
                              "expected two different ids from 0 to %d" % (size - 1))
        # The server that `waitForAck` names may start later.
        elif command.pid not in started and command.pid not in (None, -1) and command.verb != "wait_for_ack":
            raise Invalid(at, "server %d has not been started" % command.pid, "expected its start in an earlier line")
    return size
