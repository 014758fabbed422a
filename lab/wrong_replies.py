"""Tells whether the output of a failed written case is wrong in a way that no delay explains. Python 2.7 and 3.

A delay can make a reply incomplete or outdated, and can make servers suspect each other. It cannot invent a value,
duplicate or reorder a sender's broadcasts, or make two Paxos logs diverge.
"""
import collections
import re

from chatroom_lab.expected_logs import words
from chatroom_lab.texts import lines

MYPY = False
if MYPY:
    from typing import Iterable


def violates_safety(lab, script, expected, printed):    # type: (str, bytes, bytes, bytes) -> bool
    replies = set(lines(printed)) - set(lines(expected))
    known = vocabulary([script, expected, b"alive messages chatLog NONE"])
    if lab != "ovid" and not vocabulary(replies) <= known:      # a configuration adds its own words
        return True
    if lab == "paxos":
        found = sorted(logs(b"chatLog", lines(printed)), key=len)
        return any(log != found[-1][:len(log)] for log in found)
    sent = [(sender, entry) for sender, text in re.findall(br"(?m)^[ \t]*(\S+)[ \t]+broadcast[ \t](.*)", script)
            for entry in words(text)]
    return any(breaks_fifo(log, sent) for log in logs(b"messages", replies))


def vocabulary(texts):      # type: (Iterable[bytes]) -> set[bytes]
    return {word for text in texts for word in re.findall(br"\w+", text)}


def logs(kind, replies):    # type: (bytes, Iterable[bytes]) -> list[list[bytes]]
    return [words(reply[len(kind):]) for reply in replies if reply.startswith(kind + b" ")]


def breaks_fifo(log, sent):     # type: (list[bytes], list[tuple[bytes, bytes]]) -> bool
    """Whether a log has an entry more often than it was sent, or two entries of one sender in the wrong order."""
    counts = collections.Counter(entry for _, entry in sent)
    if collections.Counter(log) - counts:
        return True
    origins = {entry: (sender, number) for number, (sender, entry) in enumerate(sent) if counts[entry] == 1}
    latest = {}     # type: dict[bytes, int]
    for sender, number in (origins[entry] for entry in log if entry in origins):
        if number < latest.get(sender, 0):
            return True
        latest[sender] = number
    return False
