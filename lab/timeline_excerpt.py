"""Selects the entries of a timeline that a failure report shows. Python 2.7 and 3.

Each kind of entry, and each server's output, has its own share, so that a noisy server crowds out nothing.
"""
import collections
import re

from chatroom_lab import texts
from chatroom_lab.timeline import ERROR, EVENT, PRINTED, RECEIVED, SENT, STEP, gap

ENTRY = re.compile(br" *[0-9.]+ (master|\w+ [0-9]+) +(\S) ")
WHOLE_LINES = 50    # a timeline up to this length is shown in full
# How many of the first and of the last entries of each kind are shown.
SHARES = {STEP: (0, 12), SENT: (0, 6), RECEIVED: (0, 6), EVENT: (0, 6), ERROR: (10, 10)}
OUTPUT_LINES = 40   # divided among the servers that have printed
MIN_OUTPUT_LINES = 12
QUOTED = re.compile(br' "([^"]{1,16})')     # the beginning of a text that an error names


def read(path):     # type: (str) -> list[str]
    with open(path, "rb") as source:
        return narrowed(excerpt(source.read().splitlines()))


def narrowed(lines):    # type: (list[bytes]) -> list[str]
    """Cuts the middle out of long lines, except for the last reply before the first error."""
    marks = [parts(line)[0] for line in lines]
    evidence = last_before(marks, RECEIVED, marks.index(ERROR)) if ERROR in marks else []
    half = texts.SHOWN_CHARS // 2
    return [text if index in evidence or len(text) <= texts.SHOWN_CHARS else text[:half] + " ... " + text[-half:]
            for index, text in enumerate(texts.visible(line).decode("utf-8") for line in lines)]


def parts(line):    # type: (bytes) -> tuple[bytes, bytes]
    """Returns the mark and the text of an entry."""
    found = ENTRY.match(line)
    return (found.group(2), line[found.end():]) if found else (b"", line)


def last_before(marks, mark, end):      # type: (list[bytes], bytes, int) -> list[int]
    return [index for index in range(end) if marks[index] == mark][-1:]


def origins(lines):     # type: (list[bytes]) -> set[int]
    """Finds the command and the script line that introduced each text that the first error quotes."""
    entries = [parts(line) for line in lines]
    marks = [mark for mark, _ in entries]
    found = set()   # type: set[int]
    for quoted in QUOTED.findall(next((text for mark, text in entries if mark == ERROR), b"")):
        sent = [index for index, (mark, text) in enumerate(entries) if mark == SENT and b" " + quoted in text]
        if sent:
            found.update(sent[:1] + last_before(marks, STEP, sent[0]))
    return found


def excerpt(lines):     # type: (list[bytes]) -> list[bytes]
    if len(lines) <= WHOLE_LINES:
        return lines
    shown = []      # type: list[bytes]
    after = 0
    for index in sorted(select(lines) | origins(lines)):
        skipped = lines[after:index]
        shown += skipped if len(skipped) <= 2 else gap(len(skipped))
        shown.append(lines[index])
        after = index + 1
    return shown


def select(lines):      # type: (list[bytes]) -> set[int]
    groups = collections.defaultdict(list)
    for index, line in enumerate(lines):
        found = ENTRY.match(line)
        if found:   # a full disk can cut an entry short
            who, mark = found.groups()
            groups[mark, who if mark == PRINTED else b""].append(index)
    servers = sum(mark == PRINTED for mark, _ in groups)
    share = max(MIN_OUTPUT_LINES, OUTPUT_LINES // max(1, servers))
    selected = set()    # type: set[int]
    for (mark, _), indexes in groups.items():
        first, last = SHARES.get(mark, (share // 3, share - share // 3))
        selected.update(indexes[:first] + indexes[-last:])
    return selected
