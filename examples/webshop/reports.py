"""The daily report of sales."""

from decimal import Decimal

import chatroom
from chatroom import Context


@chatroom.entity
class Sales:
    unreported: Decimal = Decimal(0)
    by_day: chatroom.Map[Decimal] = chatroom.Map()

    @chatroom.internal
    def add(self, ctx: Context, amount: Decimal) -> None:
        self.unreported += amount
        ctx.every("0 9 * * *", zone="Europe/Berlin").report()

    @chatroom.internal
    def report(self, ctx: Context) -> None:
        day = ctx.date.date().isoformat()
        self.by_day[day] = self.by_day.get(day, Decimal(0)) + self.unreported
        self.unreported = Decimal(0)
        ctx.publish(day)

    @chatroom.query
    def last_week(self, ctx: Context) -> list[tuple[str, Decimal]]:
        return list(self.by_day.items(reverse=True, limit=7))
