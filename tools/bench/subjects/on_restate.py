"""The workloads of entities.py as virtual objects of Restate."""
import os

import restate
from restate import ObjectContext, ObjectSharedContext

ITEMS = 2000
LINES = 20
TITLE = "Darjeeling, first flush, loose leaves, 250 g"
USERS = {"Bearer tulip": "ann"}
HAS_HOOK = os.environ.get("BENCH_VARIANT") == "hook"
counter = restate.VirtualObject("Counter")
cart = restate.VirtualObject("Cart")
# Otherwise each call would be sent all items.
catalogue = restate.VirtualObject("Catalogue", enable_lazy_state=True)
front = restate.VirtualObject("Front")


def item(number: int) -> str:
    return f"{number % ITEMS:04}"


@counter.handler()
async def add(ctx: ObjectContext, body: dict[str, int]) -> int:
    # The ingress runs no code of the application, and a proxy before it would cost more.
    if HAS_HOOK and ctx.request().headers.get("authorization") not in USERS:
        raise restate.TerminalError("please log in", status_code=403)
    count: int = (await ctx.get("count") or 0) + body["by"]
    ctx.set("count", count)
    return count


@counter.handler(name="get", kind="shared")
async def get_count(ctx: ObjectSharedContext, body: dict[str, int]) -> int:
    return await ctx.get("count") or 0


@cart.handler(name="fill")
async def fill_cart(ctx: ObjectContext, body: dict[str, int]) -> None:
    ctx.set("lines", [{"article": f"tea-{line:04}", "title": TITLE, "count": 1, "price": 2.5} for line in range(LINES)])


@cart.handler(name="add")
async def add_to_cart(ctx: ObjectContext, body: dict[str, int]) -> int:
    lines = await ctx.get("lines")
    lines[0]["count"] += body["by"]
    ctx.set("lines", lines)
    return int(lines[0]["count"])


@cart.handler(name="get", kind="shared")
async def get_from_cart(ctx: ObjectSharedContext, body: dict[str, int]) -> int:
    lines = await ctx.get("lines")
    return int(lines[0]["count"])


@catalogue.handler()
async def fill(ctx: ObjectContext, body: dict[str, int]) -> None:
    for number in range(ITEMS):
        ctx.set(item(number), f"{1:64}")


@catalogue.handler()
async def change(ctx: ObjectContext, body: dict[str, int]) -> None:
    number = body["number"]
    ctx.set(item(number), f"{number:64}")


@catalogue.handler()
async def update(ctx: ObjectContext, body: dict[str, int]) -> None:
    key = item(body["number"])
    ctx.set(key, f"{int(await ctx.get(key)) + 1:64}")


@catalogue.handler(name="get", kind="shared")
async def get_item(ctx: ObjectSharedContext, body: dict[str, int]) -> str:
    value: str = await ctx.get(item(body["number"])) or ""
    return value


@front.handler()
async def relay(ctx: ObjectContext, body: dict[str, int]) -> int:
    count: int = await ctx.object_call(add, key=ctx.key(), arg=body)
    return count


app = restate.app([counter, cart, catalogue, front])
