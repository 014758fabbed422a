"""Frames, and the words in them: both are `LENGTH-BYTES`."""

from __future__ import annotations

from typing import Union

from ._errors import unexpected

# A key or a value. Text is sent as UTF-8.
Data = Union[bytes, str]


def counted(data: Data) -> bytes:
    """Returns `LENGTH-BYTES`."""
    raw = data.encode() if isinstance(data, str) else data
    if not isinstance(raw, (bytes, bytearray)):
        raise TypeError(f"{data!r}: expected bytes or str")
    return b"%d-%b" % (len(raw), raw)


def command(head: bytes, *words: Data) -> bytes:
    """Returns `head`, followed by words of any bytes."""
    return b" ".join([head, *map(counted, words)])


class Words:
    """Reads a reply from left to right."""

    def __init__(self, reply: bytes) -> None:
        self._reply = reply
        self._at = 0

    def word(self, end: bytes = b" ") -> bytes:
        """Returns the next word."""
        begin, found = self._at, self._reply.find(end, self._at)
        self._at = (len(self._reply) if found < 0 else found) + 1
        return self._reply[begin : self._at - 1]

    def expect(self, *choices: bytes) -> bytes:
        """Returns the next word, which must be one of these."""
        word = self.word()
        if word not in choices:
            raise unexpected(self._reply)
        return word

    def number(self, end: bytes = b" ") -> int:
        """Returns the next word as a number."""
        word = self.word(end)
        if not word.isdigit():
            raise unexpected(self._reply)
        return int(word)

    def named(self, name: bytes) -> int:
        """Parses `NAME NUMBER`."""
        self.expect(name)
        return self.number()

    def counted(self) -> bytes:
        """Parses a key or a value."""
        length = self.number(b"-")
        begin, self._at = self._at, self._at + length
        if self._at > len(self._reply) or self.word():
            raise unexpected(self._reply)
        return self._reply[begin : begin + length]
