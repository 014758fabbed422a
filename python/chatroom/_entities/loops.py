"""Makes an application's module-level asyncio objects, such as semaphores, work in all of its handlers."""

from __future__ import annotations

import sys
from typing import Any


def unbind_from_loop() -> None:
    """Makes the locks and queues of Python 3.9 use the running event loop, not the one that their import found."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None or sys.version_info[:2] != (3, 9):
        return

    def loop_of(primitive: Any) -> Any:
        return asyncio._get_running_loop() or vars(primitive)["_loop"]

    for kind in (asyncio.Lock, asyncio.Event, asyncio.Condition, asyncio.Semaphore, asyncio.Queue):
        kind._loop = property(loop_of, lambda primitive, loop: vars(primitive).update(_loop=loop))
