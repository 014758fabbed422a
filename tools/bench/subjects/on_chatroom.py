"""The workloads of entities.py as entities in Python. With BENCH_NO_IO=1, they declare that they do no I/O."""
import os
import time
from typing import Any

import chatroom
from chatroom import Context

ITEMS = 2000
DECLARATION: dict[str, Any] = {"io": False} if os.environ.get("BENCH_NO_IO") == "1" else {}


@chatroom.entity(**DECLARATION)
class Counter:
    count: int = 0

    def add(self, ctx: Context, by: int) -> int:
        self.count += by
        return self.count

    def compute(self, ctx: Context, by: int) -> int:
        # By this thread's clock, so that waiting for a processor does not count.
        end = time.thread_time() + 0.001
        while time.thread_time() < end:
            sum(range(500))
        self.count += by
        return self.count

    @chatroom.query
    def get(self, ctx: Context) -> int:
        return self.count


@chatroom.entity(**DECLARATION)
class Catalogue:
    items: chatroom.Map[str] = chatroom.Map()

    def fill(self, ctx: Context) -> None:
        self.items.update((str(item), f"{0:64}") for item in range(ITEMS))

    def change(self, ctx: Context, number: int) -> None:
        self.items[str(number % ITEMS)] = f"{number:64}"

    @chatroom.query
    def get(self, ctx: Context, number: int) -> str:
        return self.items[str(number % ITEMS)]


@chatroom.entity(**DECLARATION)
class Front:
    def relay(self, ctx: Context, by: int) -> int:
        ctx.send(Counter, ctx.key, then=self.back, context={"caller": ctx.defer()}).add(by)
        return chatroom.LATER

    def back(self, ctx: Context, result: chatroom.Result[int], caller: str) -> None:
        ctx.reply(caller, result.value)
