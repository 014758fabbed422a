"""Selects the entries of a timeline that a failure report shows. Python 2.7 and 3.

Each kind of entry, and each server's output, has its own share, so that a noisy server crowds out nothing.
"""
import collections
import re

import texts
from timeline import ERROR, EVENT, PRINTED, RECEIVED, SENT, STEP, gap

ENTRY = re.compile(br" *[0-9.]+ (master|\w+ [0-9]+) +(\S) ")
WHOLE_LINES = 50    # a timeline up to this length is shown in full
# How many of the first and of the last entries of each kind are shown.
SHARES = {STEP: (0, 12), SENT: (0, 6), RECEIVED: (0, 6), EVENT: (0, 6), ERROR: (10, 10)}
OUTPUT_LINES = 40   # divided among the servers that have printed
MIN_OUTPUT_LINES = 12


def read(path):     # type: (str) -> list[str]
    with open(path, "rb") as source:
        return [texts.shown(line) for line in excerpt(source.read().splitlines())]


def excerpt(lines):     # type: (list[bytes]) -> list[bytes]
    if len(lines) <= WHOLE_LINES:
        return lines
    shown = []      # type: list[bytes]
    after = 0
    for index in sorted(select(lines)):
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
