"""The application of the tests in this folder. Each field has a number once for each time that a call took effect."""

import os

import chatroom
from chatroom import Context, Result


@chatroom.entity
class Payee:
    received: tuple[int, ...] = ()

    def receive(self, ctx: Context, number: int) -> int:
        if os.path.exists(f"{ctx.key}.closed"):
            raise chatroom.Retry("closed")
        self.received += (number,)
        return number

    def read(self, ctx: Context) -> list[int]:
        return list(self.received)


@chatroom.entity
class Payer:
    paid: tuple[int, ...] = ()
    confirmed: tuple[int, ...] = ()
    rung: tuple[int, ...] = ()

    def pay(self, ctx: Context, number: int) -> int:
        self.paid += (number,)
        ctx.publish(number)
        ctx.send(Payee, ctx.key, then=self.confirm).receive(number)
        ctx.after(0.5, name=str(number)).ring(number)
        return len(self.paid)

    def confirm(self, ctx: Context, result: Result[int]) -> None:
        self.confirmed += (result.value,)

    def ring(self, ctx: Context, number: int) -> None:
        self.rung += (number,)

    def read(self, ctx: Context) -> list[list[int]]:
        return [list(self.paid), list(self.confirmed), sorted(self.rung)]
