"""Tells a late server from a busy machine.

What is due at some time gets a grace beyond it. A *lapse* is something that a busy machine may cause, but
rarely does: a server needs more than half of a grace, or turns wrong after it was right. A run may have one.
"""
from chatroom_lab.checks.model import Violation

NEVER = float("inf")


class Deadline(object):
    def __init__(self, grace):      # type: (float) -> None
        self.grace = grace
        self.due = NEVER    # until the master has taken all the steps that come at once
        self.is_met = False


class Deadlines(object):
    """The deadlines of one run."""

    def __init__(self):     # type: () -> None
        self.pending = []   # type: list[Deadline]
        self.slack = 0.0    # seconds that heavy work adds to every deadline
        self.excused_until = NEVER      # the end of the first lapse, which may show in several replies

    def add(self, grace):   # type: (float) -> Deadline
        self.pending.append(Deadline(grace))
        return self.pending[-1]

    def set_due(self, time):    # type: (float) -> None
        """Gives a time to the deadlines that have none."""
        while self.pending:
            self.pending.pop().due = time

    def lapse(self, violation, now, seconds):   # type: (Violation, float, float) -> None
        """Excuses the first lapse for so many seconds, and raises any later one."""
        if now > self.excused_until:
            raise violation
        self.excused_until = min(self.excused_until, now + seconds)

    def miss(self, deadline, violation, now):   # type: (Deadline, Violation, float) -> Violation
        """Raises the violation in a reply, or returns it with its grace if that is not over."""
        left = deadline.due + self.slack + deadline.grace - now
        if left <= 0:
            raise violation
        if left < deadline.grace / 2:
            self.lapse(violation, now, deadline.grace)
        return Violation(violation.name, violation.detail, self.slack + deadline.grace)
