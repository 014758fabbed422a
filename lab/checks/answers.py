"""Matches answers with questions. The courses' masters print every answer, so one too many spoils their output."""
import collections

from chatroom_lab.checks.model import CONFORMANCE, Violation, quoted

QUESTIONS = {b"messages": b"get", b"resp": b"get", b"chatLog": b"get", b"alive": b"alive", b"snapshot": b"snapshot"}


class Answers(object):
    """Sees the lines on the master's connections to all servers."""

    def __init__(self):     # type: () -> None
        self.open = collections.Counter()   # type: collections.Counter[bytes]
        self.has_shown = set()  # type: set[int]  # the replicas that have answered the last `snapshot`
        self.surplus = None     # type: Violation | None

    def sent(self, data):   # type: (bytes) -> None
        for verb in map(first_word, data.split(b"\n")):
            self.open[verb] += 1
            if verb == b"snapshot":
                self.has_shown.clear()

    def received(self, server, line):   # type: (int, bytes) -> None
        question = QUESTIONS.get(first_word(line))
        if question is None:
            return
        is_due = self.open[question] > 0
        if question == b"snapshot":     # the head is asked, and every replica answers
            is_due = is_due and server not in self.has_shown
            self.has_shown.add(server)
        else:
            self.open[question] -= 1
        if not is_due and self.surplus is None:
            self.surplus = Violation(CONFORMANCE, "server %d sends %s unasked: expected one answer to each `%s`"
                                     % (server, quoted(line.decode("utf-8", "replace")), question.decode("ascii")),
                                     is_safety=question != b"snapshot")

    def check(self):    # type: () -> None
        if self.surplus is not None:
            raise self.surplus


def first_word(line):   # type: (bytes) -> bytes
    return b"".join(line.split(None, 1)[:1])
