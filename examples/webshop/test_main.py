"""What must be true of the shop. Run `chatroom test webshop/main.py`, or `pytest`."""

import os
import random
import uuid
from datetime import timedelta
from decimal import Decimal

from chatroom import testing

from . import main
from .orders import Order
from .reports import Sales
from .stock import PRICES, Stock
from .users import User

os.environ.setdefault("SHOP_SECRET", "for tests")


@testing.mock("webshop.payments.post")
class Provider:
    """Takes each idempotency key once, declines some cards, and sometimes loses its reply."""

    def __init__(self) -> None:
        self.charges: dict[str, tuple[str, bool]] = {}
        self.refunded: set[str] = set()

    def __call__(self, path: str, idempotency_key: str, body: dict[str, str]) -> bool:
        is_accepted = True
        if path == "refunds":
            self.refunded.add(body["payment"])
        else:
            _, is_accepted = self.charges.setdefault(idempotency_key, (body["order"], random.random() < 0.8))
        if random.random() < 0.3:
            raise TimeoutError("no reply")
        return is_accepted


@testing.workload
def customers(client: testing.Client) -> None:
    name = random.choice(["ann", "bob"])
    order = client.get(Order, f"{name}/{random.randrange(8)}", caller=name)
    order.place(random.choice(sorted(PRICES)))
    random.choice([order.get, order.cancel, lambda: order.decide(random.random() < 0.7)])()


@testing.workload
async def large_orders_expire(client: testing.Session) -> None:
    order = client.get(Order, f"cat/{uuid.uuid4().hex[:6]}", caller="cat")
    await order.place("piano")
    days = random.choice([1, 2, 4])
    await client.sleep(timedelta(days=days))
    # A refusal ends the session.
    await (order.decide(True) if random.random() < 0.7 else order.cancel())
    assert days < 3


@testing.workload
async def visitors_log_in(client: testing.Session) -> None:
    # In place of the hook, which passes the password's hash as the caller.
    user = client.get(User, uuid.uuid4().hex[:6], caller="0" * 128)
    await user.login(**await user.challenge())


@testing.workload
def manager(client: testing.Client) -> None:
    client.get(Sales, "all").last_week()


@testing.at_rest
def paid_orders_are_charged_once(world: testing.World) -> None:
    provider = world.mock(Provider)
    kept = [order for key, (order, made) in provider.charges.items() if made and key not in provider.refunded]
    paid = [key for key, order in world.states(Order).items() if order.status == "paid"]
    # The mock does not know of the charges before a backup.
    old = {key for key, order in world.start.states(Order).items() if order.payment}
    assert sorted(key for key in kept if key not in old) == sorted(key for key in paid if key not in old)


@testing.at_rest
def only_paid_orders_keep_their_item(world: testing.World) -> None:
    for item in PRICES:
        before, after = (
            moment.states(Stock).get(item, Stock()).count
            + sum(order.item == item and order.status == "paid" for order in moment.states(Order).values())
            for moment in (world.start, world)
        )
        # A backup's order may have taken its item, and not yet have paid for it or put it back.
        unpaid = sum(order.item == item and order.status != "paid" for order in world.start.states(Order).values())
        assert before <= after <= before + unpaid


@testing.at_rest
def each_sale_is_reported_once(world: testing.World) -> None:
    paid_before, paid = (
        sum((order.total for order in moment.states(Order).values() if order.status == "paid"), Decimal(0))
        for moment in (world.start, world)
    )
    reported_before, reported = (
        sum((sum(each.by_day.values(), each.unreported) for each in moment.states(Sales).values()), Decimal(0))
        for moment in (world.start, world)
    )
    # The sales of a backup's paid orders may still have been on their way.
    assert paid - paid_before <= reported - reported_before <= paid


def test_webshop() -> None:
    testing.simulate(main.__file__, seeds=20)
