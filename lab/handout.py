"""Which cases demand more than a lab's handout, and so mark no submission. Python 2.7 and 3.

A folder of cases lists them in its file `beyond-handout`, in lines `PATTERN REASON`.
"""
import fnmatch
import os
import re

from chatroom_lab import texts


def beyond_handout(folder):     # type: (str) -> dict[str, str]
    """Returns the listed cases by name, each with the reason of the first line that matches it.

    Raises ValueError if the list is invalid or cannot be read.
    """
    path = os.path.join(folder, "beyond-handout")
    if not os.path.lexists(path):
        return {}
    cases = [name[:-len(".input")] for name in os.listdir(folder) if name.endswith(".input")]
    reasons = {}    # type: dict[str, str]
    for number, line in enumerate(read(path).splitlines(), 1):
        fields = line.strip().split(None, 1)
        if not fields or fields[0].startswith(b"#"):
            continue
        if len(fields) != 2:
            raise ValueError("%s, line %d: %s: expected a case, or a pattern such as error_*, and a reason"
                             % (printable(path), number, printable(line)))
        # A pattern may match nothing, since teachers copy a folder and delete the cases that they don't want.
        pattern = re.sub(r"\.input$", "", texts.file_name(fields[0]))
        for case in fnmatch.filter(cases, pattern):
            reasons.setdefault(case, texts.label(fields[1]))
    return reasons


def read(path):     # type: (str) -> bytes
    try:
        return texts.read(path, printable(path))
    except (IOError, OSError) as error:
        raise ValueError("%s cannot be read: %s" % (printable(path), error.strerror))


def printable(text):    # type: (str | bytes) -> str
    """Returns text for an exception, which Python 2 cannot print if it is `unicode`."""
    return texts.file_name(texts.label(text).encode("utf-8"))
