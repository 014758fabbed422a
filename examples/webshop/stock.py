"""What the shop sells, and how many of each it has left."""

from decimal import Decimal
from typing import Literal

import chatroom
from chatroom import Context, Refused

Item = Literal["lamp", "chair", "piano"]
PRICES: dict[Item, Decimal] = {"lamp": Decimal("19.90"), "chair": Decimal("89.00"), "piano": Decimal("4200.00")}


@chatroom.entity(io=False)
class Stock:
    count: int = 10

    def add(self, ctx: Context, count: int) -> None:
        if count < 1:
            raise Refused("expected a count of at least 1")
        self.count += count

    @chatroom.internal
    def take(self, ctx: Context) -> None:
        if self.count == 0:
            raise Refused("sold out")
        self.count -= 1
