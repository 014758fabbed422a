"""An application whose calls get stuck until a file exists, for the tests of repairs."""

import os

import chatroom


@chatroom.entity
class Counter:
    total: int = 0

    def add(self, ctx: chatroom.Context, amount: int = 1) -> int:
        if amount < 0:
            raise chatroom.Refused("the amount is negative")
        self.total += amount
        ctx.publish({"total": self.total})
        return self.total

    def crash(self, ctx: chatroom.Context, until: str) -> int:
        if not os.path.exists(until):
            os._exit(9)
        return self.add(ctx, 100)

    def postpone(self, ctx: chatroom.Context) -> None:
        raise chatroom.Retry("the supplier is closed")

    def poll(self, ctx: chatroom.Context) -> None:
        ctx.every(1).postpone()

    def refuse_later(self, ctx: chatroom.Context) -> None:
        ctx.after(0).add(-1)

    def divide(self, ctx: chatroom.Context, by: int) -> None:
        self.total //= by

    def write_notes(self, ctx: chatroom.Context, count: int, length: int) -> None:
        for number in range(count):
            ctx.send(Note, f"note{number:03}").write("x", length)


@chatroom.entity
class Note:
    text: str = ""

    def write(self, ctx: chatroom.Context, text: str, times: int = 1) -> None:
        self.text = text * times
