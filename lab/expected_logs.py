# -*- coding: utf-8 -*-
"""The expected output of a case of the lab paxos. Python 2.7 and 3, as grading.py."""
from __future__ import print_function

import ast
import json
from collections import Counter

from chatroom_lab.texts import lines, shown, shown_pair

FORM = "{'count': 2, 'mandatory': 'A,B', 'optional': 'C'}"


class ExpectedLogs(object):
    """Describes the logs that a case prints, as the course's grader does.

    Each line stands for `count` logs in a row, which must be equal. They contain every mandatory
    word, and otherwise only optional ones. Two keys are our own: with `'counted': True` a word
    must be listed once for each time that it occurs, and with `'extends': True` the logs begin with
    the log that was printed before them.
    """

    def __init__(self, text):   # type: (bytes) -> None
        self.text = text

    @classmethod
    def matches(cls, text):     # type: (bytes) -> bool
        return text.strip().startswith(b"{")

    def invalid(self):          # type: () -> str | None
        """Returns what is wrong with the expected output itself."""
        for line in filter(None, lines(self.text)):
            try:
                Group(line)
            except ValueError:
                return u"the expected output is not valid: %s: expected a line such as %s" % (shown(line), FORM)
        return None

    def faults(self, out):      # type: (bytes) -> list[str]
        """Returns what is wrong with the output, as a list of lines."""
        invalid = self.invalid()
        if invalid:
            return [invalid]
        groups = [Group(line) for line in lines(self.text) if line]
        logs = [line for line in lines(out) if line]
        wanted = sum(group.count for group in groups)
        faults = [] if len(logs) == wanted else [u"%d logs were printed: expected %d" % (len(logs), wanted)]
        previous = b""
        for group in groups:
            own, logs = logs[:group.count], logs[group.count:]
            if own:
                faults += group.faults(own, previous)
                previous = own[-1]
        return faults


class Group(object):
    """One line of the expected output. An invalid one raises ValueError."""

    def __init__(self, line):   # type: (bytes) -> None
        try:
            try:
                found = ast.literal_eval(line.decode("utf-8"))
            except ValueError:      # JSON's `true` is no literal of Python
                found = json.loads(line.decode("utf-8"))
            self.count = int(found["count"])
            self.mandatory = words(found["mandatory"])
            self.optional = words(found.get("optional", ""))
            self.counted = found.get("counted", False)
            self.extends = found.get("extends", False)
        except (SyntaxError, KeyError, TypeError, AttributeError):
            raise ValueError(line)
        if self.counted not in (True, False) or self.extends not in (True, False):
            raise ValueError(line)

    def faults(self, logs, previous):   # type: (list[bytes], bytes) -> list[str]
        log = logs[0]
        others = [other for other in logs if other != log]
        faults = [u"two logs differ: %s and %s" % shown_pair(log, other) for other in others[:1]]
        kind, _, text = log.partition(b" ")
        if kind != b"chatLog":
            faults.append(u"not a log: %s" % shown(log))
        found = words(text)
        allowed = self.mandatory + self.optional
        wrong = [("missing from", set(self.mandatory) - set(found)), ("unexpected in", set(found) - set(allowed))]
        if self.counted:
            wrong.append(("too seldom in", set(Counter(self.mandatory) - Counter(found)) & set(found)))
            wrong.append(("too often in", set(Counter(found) - Counter(allowed)) & set(allowed)))
        faults += [u"%s the log: %s" % (how, shown(b",".join(sorted(which)))) for how, which in wrong if which]
        earlier = words(previous.partition(b" ")[2])
        if self.extends and found[:len(earlier)] != earlier:
            faults.append(u"%s does not begin with the earlier %s" % shown_pair(log, previous))
        return faults


def words(text):        # type: (str | bytes) -> list[bytes]
    data = text if isinstance(text, bytes) else text.encode("utf-8")
    return [word.strip() for word in data.split(b",") if word.strip()]
