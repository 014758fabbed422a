"""The driver that performs steps with asyncio."""

from __future__ import annotations

import asyncio
import os
import socket
from time import monotonic
from typing import Any, cast

from ._steps import Dial, Exchange, Steps, T

# Beyond so many bytes that the core has not taken, nothing more is read.
_MAX_UNREAD = 256 << 10


class _Channel(asyncio.Protocol):
    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._arrived = b""
        self._has_ended = False
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._process = os.getpid()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._arrived += data
        if len(self._arrived) > _MAX_UNREAD:
            self._transport.pause_reading()
        self._wake()

    def connection_lost(self, exc: Exception | None) -> None:
        self._has_ended, self._error = True, exc
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def exchange(self, request: bytes, deadline: float) -> bytes:
        loop = asyncio.get_running_loop()
        if request and not self._has_ended:
            self._transport.write(request)
        while not self._arrived and not self._has_ended:
            left = deadline - monotonic()
            if left <= 0:
                raise TimeoutError
            self._waiter = loop.create_future()
            timer = loop.call_later(left, self._wake)
            try:
                await self._waiter
            finally:
                timer.cancel()
        arrived, self._arrived = self._arrived, b""
        if not arrived and isinstance(self._error, OSError):
            raise self._error
        if len(arrived) > _MAX_UNREAD and not self._has_ended:
            self._transport.resume_reading()
        return arrived

    def is_quiet(self) -> bool:
        if self._arrived or self._has_ended or self._transport.is_closing():
            return False
        # The loop may not have run since something arrived.
        try:
            with self._transport.get_extra_info("socket").dup() as same:
                same.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def certificate(self) -> dict[str, Any] | None:
        found: dict[str, Any] | None = self._transport.get_extra_info("peercert")
        return found

    def close(self) -> None:
        # A forked child shares the loop's selector: to abort would unregister the parent's socket.
        if not self._has_ended and self._process == os.getpid():
            self._has_ended = True
            self._transport.abort()


async def _dial(step: Dial) -> _Channel:
    dialling = asyncio.get_running_loop().create_connection(
        _Channel, step.host, step.port, ssl=step.tls.context if step.tls else None
    )
    try:
        _, channel = await asyncio.wait_for(dialling, step.deadline - monotonic())
    except asyncio.TimeoutError:
        raise TimeoutError from None
    return channel


async def run(steps: Steps[T]) -> T:
    """Performs all steps of a call, and returns its result."""
    result: object
    try:
        step = next(steps)
        while True:
            try:
                if isinstance(step, Exchange):
                    result = await step.channel.exchange(step.request, step.deadline)
                elif isinstance(step, Dial):
                    result = await _dial(step)
                else:
                    result = None
                    await asyncio.sleep(step.seconds)
            except OSError as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as end:
        outcome: T = end.value
        return outcome
    finally:
        steps.close()
