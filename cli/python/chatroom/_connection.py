"""A connection to one server: its greeting, and its replies."""

from __future__ import annotations

import re
from time import monotonic
from typing import NamedTuple

from . import _errors
from ._channel import Channel
from ._errors import ForbiddenError, RejectedError, UnavailableError, unexpected
from ._steps import Steps
from ._words import counted

# The longest reply, in bytes: the whole log of a chat. Beyond it the connection is given up.
_MAX_REPLY = (1 << 30) + 64
_LENGTH = re.compile(rb"([0-9]{0,10})(.?)", re.DOTALL)
# How a server with TLS answers plain text.
_ALERT = b"\x15\x03"


class Service(NamedTuple):
    """What a client talks to. The store is sent frames, the others lines."""

    is_store: bool = False
    agent: str | None = None


class Connection:
    """A channel, and what has arrived of the next replies."""

    def __init__(self, channel: Channel, service: Service) -> None:
        self.channel = channel
        # Whether the server led when it was last asked, or the service has no leader.
        self.leads = False
        # How long it took to connect and greet, in seconds.
        self.greeting = 0.0
        self._service = service
        self._has_codes = False
        # Whether the server announces replies of several lines with `@lines COUNT`.
        self._counts_lines = False
        self._input = bytearray()
        # How much of the input is known to have no newline.
        self._searched = 0

    def greet(self, deadline: float) -> Steps[None]:
        """Asks for codes, chooses the agent, and learns whether the server leads."""
        choice = [] if self._service.agent is None else [f"agent {self._service.agent}"]
        options = ["@grid lines"] if choice else []
        greeting = b"".join(map(self._request, ["codes", *choice, "status", *options]))
        try:
            first = yield from self.receive(greeting, deadline)
        except UnavailableError:
            # Other services wait for the end of a line.
            if self._service.is_store and monotonic() >= deadline:
                raise UnavailableError("no greeting: the server hangs, or runs no store") from None
            raise
        self._has_codes = first == b"codes"
        # The first release does not know `codes`.
        if not self._has_codes and not first.startswith(b"error "):
            raise unexpected(first)
        try:
            self._note_status((yield from self.receive(b"", deadline)))
        except RejectedError as error:
            # Without codes, that is how a server says that it has no place.
            raise UnavailableError(str(error)) from None
        if options:
            # Earlier releases reply with an error.
            self._counts_lines = (yield from self.receive(b"", deadline)) == b"lines"

    def check(self, deadline: float) -> Steps[None]:
        """Asks again whether the server leads."""
        self._note_status((yield from self.receive(self._request("status"), deadline)))

    def is_quiet(self) -> bool:
        """Returns whether a request sent now would get the next reply, as far as can be seen."""
        return not self._input and self.channel.is_quiet()

    def receive(self, request: bytes, deadline: float) -> Steps[bytes]:
        """Sends a request, if any, and returns the next reply with all its lines.

        May be repeated after a timeout, except for an agent.
        """
        reply = yield from self._receive_one(request, deadline)
        if not (self._counts_lines and reply.startswith(b"@lines ")):
            return reply
        count = reply.removeprefix(b"@lines ")
        if not count.isdigit():
            raise unexpected(reply)
        lines: list[bytes] = []
        while len(lines) < int(count):
            lines.append((yield from self._receive_one(b"", deadline)))
        return b"\n".join(lines)

    def _receive_one(self, request: bytes, deadline: float) -> Steps[bytes]:
        while request or (reply := self._take_reply()) is None:
            self._input += yield from self.channel.exchange(request, deadline)
            request = b""
        return reply

    def accept(self, reply: bytes) -> bytes:
        """Returns a reply, unless it is an error."""
        if reply.startswith(b"error "):
            raise _errors.parse(reply[6:].decode(errors="replace"), has_codes=self._has_codes)
        return reply

    def _request(self, command: str) -> bytes:
        return counted(command) if self._service.is_store else f"{command}\n".encode()

    def _note_status(self, reply: bytes) -> None:
        head, *words = self.accept(reply).decode(errors="replace").split(" ")
        fields = dict(word.partition("=")[::2] for word in words)
        if head != "status" or ("leads" in fields) != (self._service.agent is not None):
            raise unexpected(reply)
        if self._service.agent is None:
            self.leads = fields.get("role", "leader") == "leader"
        else:
            groups = fields["leads"].strip("[]").split(",")
            # Not `any`: Python drops an interrupt that strikes while it discards a generator.
            self.leads = self._service.agent in [group.partition("/")[0] for group in groups]

    def _take_reply(self) -> bytes | None:
        arrived = self._input
        if arrived.startswith(_ALERT):
            raise ForbiddenError("the server speaks TLS: expected a client with a certificate")
        if self._service.is_store:
            head = _LENGTH.match(arrived)
            if head is None or not head[2]:
                return None
            if head[2] != b"-" or not head[1] or int(head[1]) > _MAX_REPLY:
                raise unexpected(arrived)
            begin = head.end()
            end = after = begin + int(head[1])
            if len(arrived) < end:
                return None
        else:
            begin, end = 0, arrived.find(b"\n", self._searched)
            self._searched = len(arrived) if end < 0 else 0
            if self._searched > _MAX_REPLY:
                raise unexpected(arrived)
            if end < 0:
                return None
            after = end + 1
        reply = bytes(arrived[begin:end])
        del arrived[:after]
        return reply
