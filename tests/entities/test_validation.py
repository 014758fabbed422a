"""Which arguments a validator converts, on their way through real servers and through `chatroom test`."""

import asyncio
import http.client
import importlib.util
import runpy
import unittest

from support import HTTP_PORT, TIMEOUT, App

import chatroom
import chatroom.aio

SHOP = """
from typing import Annotated
from pydantic import AfterValidator, Field
import chatroom
from chatroom import testing

Cents = Annotated[int, Field(gt=0), AfterValidator(lambda euros: euros * 100)]

@chatroom.entity
class Till:
    def pay(self, ctx, amount: Cents) -> int:
        assert amount % 100 == 0 or amount == 7
        return amount

    def forward(self, ctx, by_name: bool) -> int:
        receiver = ctx.send("Till" if by_name else Till, "b", then=self.paid, context={"token": ctx.defer()})
        receiver.pay(amount=7)
        return chatroom.LATER

    def paid(self, ctx, result: chatroom.Result[int], token: str) -> None:
        ctx.reply(token, result.value)

@testing.workload
def typed(client):
    client.get(Till, "typed").pay(7)

@testing.workload
async def waiting(client):
    assert await client.get(Till, "typed").pay(7) == 7

@testing.workload
def generated(client):
    client.generate(Till)

@testing.at_rest
def amounts(world):
    for call in world.calls(Till):
        if call.handler == "pay" and call.code == "ok":
            assert call.value == call.arguments["amount"]
            assert (call.value == 7) == (call.key == "typed")
"""


@unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
class Validation(unittest.TestCase):
    def test_only_input_is_converted(self) -> None:
        app = App(self, SHOP, http=True)
        till = runpy.run_path(str(app.file))["Till"]

        async def pay() -> int:
            async with chatroom.aio.Entities(app.addresses, timeout=TIMEOUT) as client:
                return await client.get(till, "a").pay(7)

        self.assertEqual(asyncio.run(pay()), 7)
        with chatroom.Entities(app.addresses, timeout=TIMEOUT) as client:
            self.assertEqual(client.get(till, "a").pay(7), 7)
            self.assertEqual(client.start(till, "a").pay(7).result(), 7)
            self.assertEqual(client.get(till, "a").forward(by_name=False), 7)
            self.assertEqual(client.get(till, "a").forward(by_name=True), 7)
            self.assertEqual(client.get("Till", "a").pay(amount=7), 700)

        # This is how a typed client spells its arguments.
        text = ' {"amount":7}'
        self.assertEqual(app.chatroom("entity", "call", "Till", "a", "pay", text).stdout, "700\n")
        connection = http.client.HTTPConnection(app.host, HTTP_PORT, timeout=TIMEOUT)
        self.addCleanup(connection.close)
        connection.request("POST", "/Till/a/pay", text, {"Content-Type": "application/json"})
        self.assertEqual(int(connection.getresponse().read()), 700)
        self.assertEqual(app.post("/Till/a/pay", {"amount": 7, "$typed": True})[0], 400)

    def test_a_workload_passes_values_and_a_generated_call_is_input(self) -> None:
        done = App(self, SHOP, start=False).chatroom("test", "app.py", "--seeds", "2", "--jobs", "1")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
