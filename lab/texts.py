# -*- coding: utf-8 -*-
"""Texts as people save them, and as a terminal may show them. Python 2.7 and 3, as master.py."""
from __future__ import print_function

import codecs
import os
import re
import unicodedata

MARKS = ((codecs.BOM_UTF8, "utf-8"), (codecs.BOM_UTF32_LE, "utf-32-le"), (codecs.BOM_UTF32_BE, "utf-32-be"),
         (codecs.BOM_UTF16_LE, "utf-16-le"), (codecs.BOM_UTF16_BE, "utf-16-be"))

MAX_FILE = 256 << 20    # the largest script or expected output, in bytes
HEAD_BYTES = 256        # how much of a program shows whether it is a script

SHOWN_CHARS = 160   # how many characters of a line are shown,
BEFORE_CHARS = 40   # of which this many stand before the place where two long lines differ

# Control characters except tab and newline, and characters that change the order in which a text is
# shown (U+061C, U+200E, U+200F, U+202A to U+202E, U+2066 to U+2069).
UNSAFE = re.compile(u"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]")

# Another kind of line end, and then the first word of a command: an id, an address, or a verb that needs neither.
HIDDEN_COMMAND = re.compile(br"(?:[\0\r\v\f]|\xc2\x85|\xe2\x80[\xa8\xa9])[ \t]*"
                            br"(?:-?\d[\d.:]*[ \t]|(?:add|addReplica|crash\w*|delete|exit|get|sleep|snapshot)\b)")


def too_large(descriptor, name):    # type: (int, str) -> str | None
    """Returns the error for a file that is too large to be read, or None."""
    size = os.fstat(descriptor).st_size
    if size <= MAX_FILE:
        return None
    return "%s has %d bytes: expected a text of at most %d MiB" % (name, size, MAX_FILE >> 20)


class Utf8(object):
    """Turns a text that is read in pieces into UTF-8 without a byte order mark. Windows saves some
    texts as UTF-16, and in a text without LF, lines end with CR; other bytes stay as they are."""

    def __init__(self):     # type: () -> None
        self.decoder = None     # type: codecs.IncrementalDecoder | None
        self.begun = False
        self.has_lf = False

    def feed(self, data):   # type: (bytes) -> bytes
        if data and not self.begun:
            self.begun = True
            data = self.begin(data)
        data = self.decoder.decode(data).encode("utf-8") if self.decoder else data
        self.has_lf = self.has_lf or b"\n" in data
        return data if self.has_lf else data.replace(b"\r", b"\n")

    def begin(self, data):  # type: (bytes) -> bytes
        """Finds out the encoding, and returns the text without its mark."""
        mark, name = next((each for each in MARKS if data.startswith(each[0])), (b"", ""))
        if not mark and data[:2].count(b"\0") == 1:     # UTF-16 without a mark: every text here begins with ASCII
            name = "utf-16-be" if data[:1] == b"\0" else "utf-16-le"
        if name.startswith(("utf-16", "utf-32")):
            self.decoder = codecs.getincrementaldecoder(name)("replace")
        return data[len(mark):]


def utf8(data):     # type: (bytes) -> bytes
    """Returns a whole text in UTF-8, without a byte order mark."""
    return Utf8().feed(data)


def read(path, name):   # type: (str, str) -> bytes
    """Returns the text of a file in UTF-8. Raises IOError, or a ValueError with `name` if it is too large."""
    with open(path, "rb") as source:
        refusal = too_large(source.fileno(), name)
        if refusal:
            raise ValueError(refusal)
        return utf8(source.read())


def lines(data):    # type: (bytes) -> list[bytes]
    """Returns the lines of a text without the blanks at their ends, which editors add and remove."""
    return [line.rstrip() for line in data.strip().split(b"\n")] if data.strip() else []


def is_comment(line):   # type: (bytes) -> bool
    """Whether a stripped line may be skipped. Other kinds of line ends can hide commands in it."""
    return line.startswith(b"#") and not HIDDEN_COMMAND.search(line)


def is_script(head):    # type: (bytes) -> bool
    """Whether the first bytes of a program are text. Shells decide by the first line too."""
    return b"\0" not in head.split(b"\n", 1)[0]


def command_line(program):      # type: (str) -> list[str]
    """Returns how a shell would run a program: a text without `#!`, even an empty one, is a script for sh."""
    if not os.path.isfile(program) or not os.access(program, os.R_OK | os.X_OK):
        return [program]
    with open(program, "rb") as source:
        head = source.read(HEAD_BYTES)
    return ["/bin/sh", program] if is_script(head) and not head.startswith(b"#!") else [program]


def odd_character(line):    # type: (bytes) -> tuple[str, bytes]
    """Returns the name of a character that looks like a blank or a hyphen, or like nothing, and the
    line with ASCII characters instead. The name is empty if there is none."""
    found, plain = "", u""
    for character in line.decode("utf-8", "replace"):
        kind = unicodedata.category(character) if character > u"\x7f" else ""
        instead = {"Zs": u" ", "Zl": u" ", "Zp": u" ", "Pd": u"-", "Cf": u""}.get(kind, character)
        if character == u"\u2212":      # the minus sign is a symbol
            instead = u"-"
        if instead != character and not found:
            found = "U+%04X (%s)" % (ord(character), unicodedata.name(character, "unnamed").lower())
        plain += instead
    return found, plain.encode("utf-8")


def escape(code):       # type: (int) -> str
    return (u"\\x%02x" if code < 0x100 else u"\\u%04x") % code


def escape_bytes(error):    # type: (UnicodeError) -> tuple[str | bytes, int]
    assert isinstance(error, UnicodeDecodeError)
    return u"".join(escape(byte) for byte in bytearray(error.object[error.start:error.end])), error.end


codecs.register_error("escape", escape_bytes)


def visible(data):      # type: (bytes) -> bytes
    """Returns a text, as bytes, without anything that a terminal would interpret.

    Bytes that are not UTF-8 are escaped too: some terminals take 0x80 to 0x9f for control
    characters.
    """
    return UNSAFE.sub(lambda found: escape(ord(found.group())), data.decode("utf-8", "escape")).encode("utf-8")


def raw(name):          # type: (str | bytes) -> bytes
    """Returns the bytes of a file's name, which need not be UTF-8."""
    return name if isinstance(name, bytes) else os.fsencode(name)


def label(name):        # type: (str | bytes) -> str
    """Returns the name of a file as text in one line. Names may contain any bytes."""
    return re.sub(u"[\t\n]", lambda found: escape(ord(found.group())), visible(raw(name)).decode("utf-8"))


def file_name(data):    # type: (bytes) -> str
    """Returns a name that a text contains as the functions for files take it."""
    return data if isinstance(data, str) else os.fsdecode(data)     # in Python 2.7 str is bytes


def shown(line, place=0):       # type: (bytes, int) -> str
    """Returns a line as text that a terminal can show. Of a long line it is the part around
    `place`."""
    return cut(visible(line).decode("utf-8"), place)


def cut(text, place):   # type: (str, int) -> str
    if len(text) <= SHOWN_CHARS:
        return text
    begin = max(0, min(place - BEFORE_CHARS, len(text) - SHOWN_CHARS))
    more = u"..." if begin + SHOWN_CHARS < len(text) else u""
    return u"%s%s%s (%d characters)" % (u"..." if begin else u"", text[begin:begin + SHOWN_CHARS], more, len(text))


def shown_pair(one, other):     # type: (bytes, bytes) -> tuple[str, str]
    """Returns two lines that differ as texts that show where."""
    pair = [visible(line).decode("utf-8") for line in (one, other)]
    if len(set(unicodedata.normalize("NFKC", text) for text in pair)) == 1:
        # They look alike, as an accented letter in one character and in two do.
        pair = [repr(line).lstrip("b").encode("ascii").decode("ascii") for line in (one, other)]
    place = len(os.path.commonprefix(pair))
    return cut(pair[0], place), cut(pair[1], place)
