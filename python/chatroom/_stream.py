"""Code shared by store watches and chat watches."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from itertools import repeat
from typing import Generic, NoReturn

from ._errors import UnavailableError
from ._link import Core, Link
from ._steps import Steps, T


class StreamCore(Core, ABC, Generic[T]):
    """Receives items, and keeps them until a caller has got them."""

    held = 1.0

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        # How often the stream was closed. That ends iteration for good, but `poll` can reopen it.
        self.closings = 0
        # The items of one reply: a page of changes, or up to 10,000 past events.
        self._received: deque[T] = deque()

    def spare(self) -> NoReturn:
        """Refuses, because a second connection would deliver each item again."""
        raise UnavailableError(
            "this watch is in a call that a signal handler or a stopped event loop has suspended: "
            "expected that call to end first"
        )

    def take(self, into: list[T], limit: int | None) -> Steps[None]:
        """Moves the next items into a list, or none after a while: a second without `limit`."""
        yield from self._fill(may_wait_longer=limit is not None)
        count = len(self._received) if limit is None else min(limit, len(self._received))
        # This runs no Python code, so a signal handler finds each item in exactly one place.
        into.extend(map(deque.popleft, repeat(self._received, count)))

    def put_back(self, items: list[T]) -> None:
        """Takes back the items of a call that was interrupted before it returned them."""
        self._received.extendleft(reversed(items))

    def until_closed(self, steps: Steps[None], closings: int) -> Steps[None]:
        """Cancels the steps once the stream was closed more than `closings` times."""
        try:
            for wait in steps:
                if self.closings > closings:
                    return
                yield wait
        except UnavailableError:
            if self.closings == closings:
                raise
        finally:
            steps.close()

    @abstractmethod
    def _fill(self, *, may_wait_longer: bool) -> Steps[None]:
        """Waits about a second for items, unless there are some."""
