"""The workloads of entities.py as virtual objects of Restate."""
import restate
from restate import ObjectContext, ObjectSharedContext

ITEMS = 2000
counter = restate.VirtualObject("Counter")
# Otherwise each call would be sent all items.
catalogue = restate.VirtualObject("Catalogue", enable_lazy_state=True)
front = restate.VirtualObject("Front")


@counter.handler()
async def add(ctx: ObjectContext, body: dict[str, int]) -> int:
    count: int = (await ctx.get("count") or 0) + body["by"]
    ctx.set("count", count)
    return count


@counter.handler(name="get", kind="shared")
async def get_count(ctx: ObjectSharedContext, body: dict[str, int]) -> int:
    return await ctx.get("count") or 0


@catalogue.handler()
async def fill(ctx: ObjectContext, body: dict[str, int]) -> None:
    for item in range(ITEMS):
        ctx.set(str(item), f"{0:64}")


@catalogue.handler()
async def change(ctx: ObjectContext, body: dict[str, int]) -> None:
    number = body["number"]
    ctx.set(str(number % ITEMS), f"{number:64}")


@catalogue.handler(name="get", kind="shared")
async def get_item(ctx: ObjectSharedContext, body: dict[str, int]) -> str:
    value: str = await ctx.get(str(body["number"] % ITEMS)) or ""
    return value


@front.handler()
async def relay(ctx: ObjectContext, body: dict[str, int]) -> int:
    count: int = await ctx.object_call(add, key=ctx.key(), arg=body)
    return count


app = restate.app([counter, catalogue, front])
