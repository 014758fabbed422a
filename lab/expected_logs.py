# -*- coding: utf-8 -*-
"""The expected output of a case of the lab paxos. Python 2.7 and 3, as grading.py."""
from __future__ import print_function

import ast

from texts import lines, shown, shown_pair

FORM = "{'count': 2, 'mandatory': 'A,B', 'optional': 'C'}"


class ExpectedLogs(object):
    """Describes the logs that a case prints, as the course's grader does.

    Each line stands for `count` logs in a row, which must be equal. They contain every mandatory
    word, and otherwise only optional ones.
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
                group(line)
            except ValueError:
                return u"the expected output is not valid: %s: expected a line such as %s" % (shown(line), FORM)
        return None

    def faults(self, out):      # type: (bytes) -> list[str]
        """Returns what is wrong with the output, as a list of lines."""
        invalid = self.invalid()
        if invalid:
            return [invalid]
        groups = [group(line) for line in lines(self.text) if line]
        logs = [line for line in lines(out) if line]
        wanted = sum(count for count, _, _ in groups)
        faults = [] if len(logs) == wanted else [u"%d logs were printed: expected %d" % (len(logs), wanted)]
        for count, mandatory, optional in groups:
            faults += faults_of_group(logs[:count], mandatory, optional)
            logs = logs[count:]
        return faults


def group(line):        # type: (bytes) -> tuple[int, set[bytes], set[bytes]]
    """Returns the number of logs, the mandatory words, and the optional ones. Raises ValueError."""
    try:
        found = ast.literal_eval(line.decode("utf-8"))      # reads JSON too
        return int(found["count"]), words(found["mandatory"]), words(found.get("optional", ""))
    except (SyntaxError, KeyError, TypeError, AttributeError):
        raise ValueError(line)


def words(text):        # type: (str | bytes) -> set[bytes]
    data = text if isinstance(text, bytes) else text.encode("utf-8")
    return set(word.strip() for word in data.split(b",") if word.strip())


def faults_of_group(logs, mandatory, optional):     # type: (list[bytes], set[bytes], set[bytes]) -> list[str]
    others = [log for log in logs if log != logs[0]]
    faults = [u"two logs differ: %s and %s" % shown_pair(logs[0], log) for log in others[:1]]
    for log in logs[:1]:
        kind, _, text = log.partition(b" ")
        if kind != b"chatLog":
            faults.append(u"not a log: %s" % shown(log))
        missing = mandatory - words(text)
        other = words(text) - mandatory - optional
        if missing:
            faults.append(u"missing from the log: %s" % shown(b",".join(sorted(missing))))
        if other:
            faults.append(u"unexpected in the log: %s" % shown(b",".join(sorted(other))))
    return faults
