"""Shows where a text that nobody sent differs from one that was sent. Quoting a long text leaves out its middle."""
import os

from chatroom_lab.checks.model import quoted

CONTEXT = 12    # characters on each side of the first difference
ALIKE = 8       # equal characters at their ends that make two texts versions of each other; half of a shorter text


def common_length(one, other):      # type: (str, str) -> int
    return len(os.path.commonprefix([one, other]))


def likeness(text, original):   # type: (str, str) -> tuple[int, int]
    """Returns how many characters are equal at both ends together, and at the beginning."""
    head = common_length(text, original)
    return head + common_length(text[head:][::-1], original[head:][::-1]), head


def around(text, place):    # type: (str, int) -> str
    begin, end = max(0, place - CONTEXT), place + CONTEXT
    return '"%s%s%s"' % ("..." if begin else "", text[begin:end], "..." if end < len(text) else "")


def garbling_hint(text, originals):     # type: (str, list[str]) -> str
    """Returns a clause that compares a text with the most similar original, or nothing if none is similar."""
    if not originals or text in originals:
        return ""
    original = max(originals, key=lambda each: likeness(text, each))
    shared, place = likeness(text, original)
    if shared < min(ALIKE, len(original) / 2.0):
        return ""
    return "; it differs from %s at character %d: %s instead of %s" % (
        quoted(original), place + 1, around(text, place), around(original, place))
