"""The workloads of entities.py as entities in Python.

With BENCH_NO_IO=1, they declare that they do no I/O. BENCH_VARIANT may be `hook` or `pydantic`.
"""
import os
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import chatroom
from chatroom import Context

ITEMS = 2000
LINES = 20
TITLE = "Darjeeling, first flush, loose leaves, 250 g"
USERS = {"Bearer tulip": "ann"}
VARIANT = os.environ.get("BENCH_VARIANT")
DECLARATION: dict[str, Any] = {"io": False} if os.environ.get("BENCH_NO_IO") == "1" else {}

if VARIANT == "hook":

    @chatroom.authorize
    def authorize(request: chatroom.Request) -> str:
        user = USERS.get(request.headers.get("Authorization", ""))
        if not user:
            raise chatroom.Refused("please log in")
        return user


if TYPE_CHECKING or VARIANT != "pydantic":

    @dataclass
    class Line:
        article: str
        title: str
        count: int
        price: float

else:
    import pydantic

    class Line(pydantic.BaseModel):
        article: str
        title: str
        count: int
        price: float


def item(number: int) -> str:
    return f"{number % ITEMS:04}"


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
class Cart:
    lines: list[Line] = field(default_factory=list)

    def fill(self, ctx: Context) -> None:
        self.lines = [Line(article=f"tea-{line:04}", title=TITLE, count=1, price=2.5) for line in range(LINES)]

    def add(self, ctx: Context, by: int) -> int:
        self.lines[0].count += by
        return self.lines[0].count

    @chatroom.query
    def get(self, ctx: Context) -> int:
        return self.lines[0].count


@chatroom.entity(**DECLARATION)
class Catalogue:
    items: chatroom.Map[str] = chatroom.Map()

    def fill(self, ctx: Context) -> None:
        self.items.update((item(number), f"{1:64}") for number in range(ITEMS))

    def change(self, ctx: Context, number: int) -> None:
        self.items[item(number)] = f"{number:64}"

    def update(self, ctx: Context, number: int) -> None:
        key = item(number)
        self.items[key] = f"{int(self.items[key]) + 1:64}"

    @chatroom.query
    def get(self, ctx: Context, number: int) -> str:
        return self.items[item(number)]

    @chatroom.query
    def sum_ten(self, ctx: Context, number: int) -> int:
        return sum(int(self.items[item(number + offset)]) for offset in range(10))

    @chatroom.query
    def sum_range(self, ctx: Context, number: int) -> int:
        return sum(map(int, self.items.values(start=item(number), limit=10)))


@chatroom.entity(**DECLARATION)
class Front:
    def relay(self, ctx: Context, by: int) -> int:
        ctx.send(Counter, ctx.key, then=self.back, context={"caller": ctx.defer()}).add(by)
        return chatroom.LATER

    def back(self, ctx: Context, result: chatroom.Result[int], caller: str) -> None:
        ctx.reply(caller, result.value)
