"""An order: reserve, wait up to three days for approval if it is large, and charge."""

from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Literal

import chatroom
from chatroom import Context, Refused, Result

from .payments import charge, refund
from .reports import Sales
from .stock import PRICES, Item, Stock
from .users import MANAGER, User

Status = Literal["new", "reserving", "approving", "charging", "paid", "rejected", "expired", "cancelled", "failed"]


@chatroom.entity(index=["owner", "status", "placed"])
class Order:
    status: Status = "new"
    owner: str = ""
    item: str = ""
    total: Decimal = Decimal(0)
    placed: datetime = datetime.fromtimestamp(0, timezone.utc)
    payment: str = ""

    def place(self, ctx: Context, item: Item) -> None:
        if self.status != "new" or not ctx.caller:
            raise Refused("expected a new order, and a caller")
        self.owner, self.item, self.total, self.placed = ctx.caller, item, PRICES[item], ctx.date
        ctx.send(Stock, item, then=self.reserved).take()
        ctx.send(User, self.owner).ordered(ctx.key)
        self._become(ctx, "reserving")

    def reserved(self, ctx: Context, result: Result[None]) -> None:
        if not result.ok:
            self._become(ctx, "failed")
        elif self.total > 500:
            ctx.at(ctx.date + timedelta(days=3), name="step").end("expired")
            ctx.send(User, MANAGER).ordered(ctx.key)
            self._become(ctx, "approving")
        else:
            self._charge(ctx)

    def decide(self, ctx: Context, approve: bool) -> None:
        if self.status != "approving":
            raise Refused(f"the order is {self.status}")
        return self._charge(ctx) if approve else self.end(ctx, "rejected")

    def cancel(self, ctx: Context) -> None:
        if self.status not in ("approving", "charging"):
            raise Refused(f"the order is {self.status}")
        return ctx.cancel("step") if self.status == "charging" else self.end(ctx, "cancelled")

    def charged(self, ctx: Context, result: Result[None]) -> None:
        if result.ok:
            ctx.send(Sales, "all").add(self.total)
            return self._become(ctx, "paid")
        if result.code != "refused":  # The last attempt may have taken the money.
            ctx.start(refund)(self.payment)
        self.end(ctx, "cancelled" if result.code == "cancelled" else "failed")

    @chatroom.internal
    def end(self, ctx: Context, status: Status) -> None:
        ctx.cancel("step")
        ctx.send(Stock, self.item).add(1)
        self._become(ctx, status)

    @chatroom.query
    def get(self, ctx: Context) -> tuple[Status, str, Decimal]:
        return self.status, self.item, self.total

    def _charge(self, ctx: Context) -> None:
        self.payment = ctx.start(charge, name="step", then=self.charged)(self.owner, self.total)
        self._become(ctx, "charging")

    def _become(self, ctx: Context, status: Status) -> None:
        self.status = status
        ctx.publish(status)
