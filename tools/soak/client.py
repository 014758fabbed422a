"""A client of the store for the soak: `client.py blocking|asyncio SERVERS TIMEOUT`.

Makes a call for each line of standard input, and prints how many microseconds it took and what
the server must have answered.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import time
from typing import Any

import chatroom
import chatroom.aio


async def result(call: Any) -> Any:
    """Returns the result of a call of either kind."""
    return await call if inspect.isawaitable(call) else call


async def change(store: chatroom.Store | chatroom.aio.Store, verb: str, *words: str) -> str:
    """Performs a line that changes the store."""
    if verb == "put":
        await result(store.put(*words))
        return "ok"
    if verb == "delete":
        return "ok" if await result(store.delete(*words)) else "none"
    key, old, new = words
    is_set = await result(store.create(key, new) if old == "-" else store.cas(key, old, new))
    return "ok" if is_set else "differs"


async def main(mode: str, servers: str, timeout: str) -> None:
    """Answers lines until the input ends."""
    kind = chatroom.aio.Store if mode == "asyncio" else chatroom.Store
    store, watch = kind(servers, timeout=float(timeout)), None
    for line in sys.stdin:
        verb, *words = line.split()
        began = time.monotonic()
        try:
            if verb == "watch":
                watch = watch or await result(store.watch(words[0], int(words[1])))
                values = [it.value.decode() for it in await result(watch.poll()) if it.value]
                answer = " ".join(["values", *values])
            elif verb == "get":
                value = await result(store.get(*words))
                answer = "none" if value is None else f"value {value.decode()}"
            else:
                answer = await change(store, verb, *words)
        except chatroom.Error as error:
            answer = f"error {error.code} {error}"
        print(round((time.monotonic() - began) * 1e6), answer, flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
