"""The commands of the chat lab, the faults of all labs, and their parser. Python 2.7 and 3."""
import collections
import re

from chatroom_lab import queries
from chatroom_lab.master_constants import BLANKS
from chatroom_lab.master_errors import LabError

# Every lab has these; faults.py implements them.
FAULTS = (b"pause", b"resume", b"cut", b"heal", b"stranger", b"flood", b"kill", b"hold", b"release")
REQUESTS = ("start", "add_replica", "broadcast", "post", "msg", "change", "update")     # they set servers to work
FAULT_COMMANDS = """\
  ID pause            stop server ID (SIGSTOP): its connections stay open, but it sends nothing
  ID resume           resume it (SIGCONT)
  ID cut ID           block all traffic between two servers; `ID cut ID one-way` blocks only that
                      from the first to the second
  ID heal ID          undo a cut, with `one-way` only in that direction
  ID kill             kill server ID without warning (SIGKILL); `ID kill after N` does so as it sends
                      its Nth message from the next request on, or else at a later `ID kill`
  ID kill writing     the same, as it changes one of its files; `ID kill writing N` watches only its
                      Nth file, in the order of their names
  ID hold ID          keep back what the first server sends to the second; `ID hold ID after N` lets
                      N messages pass first, from the next request on
  ID release ID       end a hold, and deliver what was kept back
  ID stranger TEXT    connect to server ID's link ports, send the line TEXT, and disconnect
  ID flood            open 200 connections to server ID's link ports, which stay open and send
                      nothing
"""

COMMANDS = """\
  ID start N PORT     start server ID of a grid of N with master port PORT (10000-65535)
""" + queries.HELP + """\
  ID crash            kill server ID (SIGKILL)
""" + FAULT_COMMANDS + """\
  sleep MS            wait MS milliseconds
  exit                stop every server and exit
"""


Command = collections.namedtuple("Command", "verb pid text n port ms after")
Command.__new__.__defaults__ = (None,) * 6


def number(field, low, high):
    """Returns the number that `field` writes in plain digits, or None if it is not in low..high."""
    if not re.match(br"[0-9]{1,9}\Z", field):
        return None
    value = int(field)
    return value if low <= value <= high else None


def parse(line, least_port=10000):
    """Parses one non-blank line. Raises LabError if it is not a valid command."""
    line = line.strip(BLANKS)
    if line == b"exit":
        return Command("exit")
    wrong = LabError(b"Invalid command: " + line, "`python3 master.py --help` lists the commands")
    match = re.match(br"(\S+)\s+(.+)\Z", line, re.S)
    if match is None:
        raise wrong
    head, rest = match.groups()
    if head == b"sleep":
        if not re.match(br"[0-9]{1,9}(\.[0-9]{1,9})?\Z", rest):
            raise wrong
        return Command("sleep", ms=float(rest))
    pid = number(head, 0, 10 ** 9)
    if pid is None:
        raise LabError(b"Invalid pid: " + head, "an id is a number from 0")
    # One blank ends the verb; any further ones belong to the text.
    verb, text = re.match(br"(\S+)(?:\s(.*))?\Z", rest, re.S).groups()
    if verb in (b"get", b"alive", b"crash", b"pause", b"resume", b"flood") and text is None:
        return Command(verb.decode("ascii"), pid)
    if verb in (b"broadcast", b"stranger") and text:
        return Command(verb.decode("ascii"), pid, text=text)
    reply = queries.reply_to(rest)
    if reply is not None:
        return Command("query" if reply else "post", pid, text=verb + b" " + text if text else verb)
    if verb in (b"kill", b"hold", b"release"):
        return parse_strike(pid, verb.decode("ascii"), (text or b"").split(), wrong)
    fields = re.split(br"\s+", text.strip(BLANKS)) if text and verb in (b"start", b"cut", b"heal") else []
    if verb in (b"cut", b"heal") and fields[1:] in ([], [b"one-way"]):
        other = number(fields[0], 0, 10 ** 9) if fields else None
        if other is None:
            raise wrong
        return Command(verb.decode("ascii"), pid, text=b"".join(fields[1:]), n=other)
    if verb != b"start" or len(fields) != 2:
        raise wrong
    n = number(fields[0], 1, 10 ** 9)
    if n is None:
        raise LabError(wrong.message, "a grid has at least 1 server: `ID start N PORT`")
    if pid >= n:
        raise LabError(b"Invalid pid: " + head, "the ids of a grid of %d are 0 to %d" % (n, n - 1))
    port = number(fields[1], least_port, 65535)
    if port is None:
        raise LabError(b"Invalid port: " + fields[1], "a master port is a number from %d to 65535" % least_port)
    return Command("start", pid, n=n, port=port)


def parse_strike(pid, verb, fields, wrong):
    if verb == "kill" and fields[:1] == [b"writing"] and len(fields) <= 2:
        place = number(fields[1], 1, 10 ** 9) if fields[1:] else None
        if fields[1:] and place is None:
            raise LabError(b"Invalid count: " + fields[1], "`writing` takes the number of a file from 1, or nothing")
        return Command(verb, pid, text=fields[0], n=place, after=1)
    after = 0
    if verb != "release" and fields[-2:-1] == [b"after"]:
        after = number(fields[-1], 1, 10 ** 9)
        if after is None:
            raise LabError(b"Invalid count: " + fields[-1], "`after` takes a number of messages from 1")
        fields = fields[:-2]
    others = [number(field, 0, 10 ** 9) for field in fields]
    if None in others or len(others) != (0 if verb == "kill" else 1):
        raise wrong
    return Command(verb, pid, n=others[0] if others else None, after=after)
