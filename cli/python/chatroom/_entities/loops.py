"""Lets the asyncio objects of an application's modules, such as a semaphore, work in all of its handlers."""

from __future__ import annotations

import atexit
import sys
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

# Loops for `complete`. They are used again, since such an object remembers its loop.
_IDLE: list[AbstractEventLoop] = []


def unbind_from_loop() -> None:
    """Makes the locks and queues of Python 3.9 use the running event loop, not the one that their import found."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None or sys.version_info[:2] != (3, 9):
        return

    def loop_of(primitive: Any) -> Any:
        return asyncio._get_running_loop() or vars(primitive)["_loop"]

    for kind in (asyncio.Lock, asyncio.Event, asyncio.Condition, asyncio.Semaphore, asyncio.Queue):
        kind._loop = property(loop_of, lambda primitive, loop: vars(primitive).update(_loop=loop))


def complete(answer: Coroutine[Any, Any, str]) -> str:
    """Runs a coroutine for a `Harness`, in another thread, since the test's thread may be running an event loop."""
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    def run() -> str:
        with ThreadPoolExecutor() as helpers:
            loop.set_default_executor(helpers)
            try:
                return loop.run_until_complete(answer)
            finally:
                if left := asyncio.all_tasks(loop):
                    for task in left:
                        task.cancel()
                    loop.run_until_complete(asyncio.wait(left))

    unbind_from_loop()
    try:
        loop = _IDLE.pop()
    except IndexError:
        loop = asyncio.new_event_loop()
        atexit.register(loop.close)
    with ThreadPoolExecutor(1) as executor:
        text = executor.submit(run).result()
    _IDLE.append(loop)
    return text
