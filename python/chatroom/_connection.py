"""A connection to one server: its greeting, and its replies."""

from __future__ import annotations

import re
from collections import deque
from time import monotonic
from typing import NamedTuple

from . import _errors
from ._channel import Channel, check_deadline
from ._errors import ForbiddenError, InvalidError, RejectedError, UnavailableError, unexpected
from ._request import Request
from ._steps import Steps
from ._words import Words, counted

# The longest reply, in bytes: the whole log of a chat. Beyond it the connection is given up.
_MAX_REPLY = (1 << 30) + 64
_LENGTH = re.compile(rb"([0-9]{0,10})(.?)", re.DOTALL)
# How a server with TLS answers plain text.
_ALERT = b"\x15\x03"
_TOO_OLD = re.compile(rb" version=(0\.1\.[0-5])\b")


class Service(NamedTuple):
    """What a client talks to. The store is sent frames, the others lines."""

    is_store: bool = False
    agent: str | None = None
    # Entities take frames as the store does, but have a greeting of their own and no leader.
    is_entities: bool = False


def _check_version(status: bytes) -> None:
    if found := _TOO_OLD.search(status):
        raise InvalidError(f"the server runs version {found[1].decode()}: expected 0.1.6 or later")


class Connection:
    """A channel, and what has arrived of the next replies."""

    def __init__(self, channel: Channel, service: Service) -> None:
        self.channel = channel
        # Whether the server led when it was last asked, or the service has no leader.
        self.leads = False
        # How long it took to connect and greet, in seconds.
        self.greeting = 0.0
        self.service = service
        # The pipelined requests that are owed a reply, in order, and whether that is a session.
        self.expected: deque[tuple[Request, bool]] = deque()
        # True until an agent's server refuses to open a session, as it does for the role `read`.
        self.has_sessions = True
        # Whether the server announces replies of several lines with `@lines COUNT`.
        self._counts_lines = service.agent is not None and not service.is_store
        # What has arrived of such a reply, and how many lines it has.
        self._lines: list[bytes] = []
        self._line_count = 0
        self._input = bytearray()
        # How much of the input is known to have no newline.
        self._searched = 0

    def greet(self, deadline: float) -> Steps[None]:
        """Asks for codes, chooses the agent, and learns whether the server leads."""
        if self.service.is_entities:
            yield from self._greet_entities(deadline)
            return
        choice = [] if self.service.agent is None else [b"agent " + self.service.agent.encode()]
        options = [b"@grid lines"] if self._counts_lines else []
        greeting = b"".join(map(self.encode, [b"codes", *choice, b"status", *options]))
        try:
            first = yield from self.receive(greeting, deadline)
        except UnavailableError:
            # Other services wait for the end of a line.
            if self.service.is_store and monotonic() >= deadline:
                service = "agents that take frames" if choice else "store"
                raise UnavailableError(f"no greeting: the server hangs, is too old, or runs no {service}") from None
            raise
        # After an error, the server either closes the connection or says which version it runs.
        if first != b"codes" and not first.startswith(b"error "):
            raise unexpected(first)
        self._note_status((yield from self.receive(b"", deadline)))
        if options and (reply := self.accept((yield from self.receive(b"", deadline)))) != b"lines":
            raise unexpected(reply)

    def check(self, deadline: float) -> Steps[None]:
        """Asks again whether the server leads."""
        if self.service.is_entities:
            return
        self._note_status((yield from self.receive(self.encode(b"status"), deadline)))

    def is_quiet(self) -> bool:
        """Returns whether a request sent now would get the next reply, as far as can be seen."""
        return not self._input and self.channel.is_quiet()

    def receive(self, request: bytes, deadline: float) -> Steps[bytes]:
        """Sends a request, if any, and returns the next reply. May be repeated after a timeout."""
        yield from self.channel.send(request, deadline)
        while (reply := self.take_reply()) is None:
            check_deadline(deadline)
            yield from self.read_more(deadline)
        return reply

    def read_more(self, until: float) -> Steps[bool]:
        """Waits once, and returns whether anything has arrived."""
        arrived = yield from self.channel.receive(until)
        self._input += arrived
        return bool(arrived)

    def take_reply(self) -> bytes | None:
        """Returns the next reply with all its lines, if it has arrived."""
        while (line := self._take_line_or_frame()) is not None:
            if self._line_count:
                self._lines.append(line)
                if len(self._lines) == self._line_count:
                    lines, self._lines, self._line_count = self._lines, [], 0
                    return b"\n".join(lines)
            elif self._counts_lines and line.startswith(b"@lines "):
                self._line_count = Words(line).named(b"@lines")
                if not self._line_count:
                    return b""
            else:
                return line
        return None

    def expect(self, request: Request, *, opens_session: bool) -> None:
        """Records that a request is being sent, or the one that opens its session."""
        self.expected.append((request, opens_session))
        request.awaited = self

    def accept(self, reply: bytes) -> bytes:
        """Returns a reply, unless it is an error."""
        if reply.startswith(b"error "):
            raise _errors.parse(reply[6:].decode(errors="replace"))
        return reply

    def encode(self, command: bytes) -> bytes:
        """Returns a command as a frame or a line."""
        return counted(command) if self.service.is_store else command + b"\n"

    def _greet_entities(self, deadline: float) -> Steps[None]:
        greeting = b"".join(map(counted, [b"codes", b"status", b"@grid entities"]))
        first = yield from self.receive(greeting, deadline)
        if first.startswith(b"error "):
            # A server without a free connection slot may answer before it has read `codes`.
            raise UnavailableError(first[6:].decode(errors="replace"))
        _check_version(self.accept((yield from self.receive(b"", deadline))))
        reply = yield from self.receive(b"", deadline)
        try:
            if self.accept(reply) != b"entities":
                raise unexpected(reply)
        except (InvalidError, RejectedError) as error:
            raise InvalidError(f"the server does not serve entities: {error}") from None

    def _note_status(self, reply: bytes) -> None:
        _check_version(reply)
        head, *words = self.accept(reply).decode(errors="replace").split(" ")
        fields = dict(word.partition("=")[::2] for word in words)
        if "leads" in fields and self.service.agent is None:
            raise InvalidError("the server runs agents: expected the name of one")
        if head != "status" or ("leads" in fields) != (self.service.agent is not None):
            raise unexpected(reply)
        if self.service.agent is None:
            self.leads = fields.get("role", "leader") == "leader"
        else:
            groups = fields["leads"].strip("[]").split(",")
            # Not `any`: Python drops an interrupt that strikes while it discards a generator.
            self.leads = self.service.agent in [group.partition("/")[0] for group in groups]

    def _take_line_or_frame(self) -> bytes | None:
        arrived = self._input
        if arrived.startswith(_ALERT):
            raise ForbiddenError("the server speaks TLS: expected a client with a certificate")
        if self.service.is_store:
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
