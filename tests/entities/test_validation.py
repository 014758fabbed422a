"""Which arguments a validator converts, on their way through real servers and through `chatroom test`."""

import asyncio
import http.client
import importlib.util
import runpy
import unittest

from tests.support.entities import HTTP_PORT, TIMEOUT, App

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

USERS = """
from typing import Optional
from pydantic import BaseModel, Field
import chatroom
from chatroom import testing

class User(BaseModel, extra="forbid"):
    city: Optional[str] = None
    digest: str = Field("", exclude=True)

@chatroom.task
def work(task, user: User) -> User:
    return user

@chatroom.entity(index=["digest"])
class Account:
    user: User = User()
    digest: str = ""

    def put(self, ctx, user: User) -> None:
        ctx.send(Account, "b", then=self.echoed, context={"token": ctx.defer()}).echo(user)

    def echo(self, ctx, user: User) -> User:
        return user

    def echoed(self, ctx, result: chatroom.Result[User], token: str) -> None:
        ctx.start(work, then=self.worked, context={"token": token})(result.value)

    def worked(self, ctx, result: chatroom.Result[User], token: str) -> None:
        if result.ok:
            self.user = result.value
            self.digest = self.user.digest
        ctx.reply(token)

    @chatroom.query
    def get(self, ctx) -> User:
        return self.user

@testing.workload
def typed(client):
    client.get(Account, "a").put(User(digest="x"))

@testing.at_rest
def whole(world):
    for account in world.states(Account).values():
        assert (account.user.digest, account.user.model_fields_set) == ("x", {"digest"})
"""

LESSONS = """
from datetime import datetime, timedelta
from typing import Optional
from zoneinfo import ZoneInfo
import chatroom

@chatroom.entity(index=["at"])
class Lesson:
    at: Optional[datetime] = None

    def postpone(self, ctx) -> datetime:
        self.at = (self.at or datetime(2030, 3, 18, 9, tzinfo=ZoneInfo("Europe/Berlin"))) + timedelta(weeks=1)
        return self.at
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

    def test_servers_and_the_simulator_pass_a_model_on_whole(self) -> None:
        app = App(self, USERS, http=True)
        module = runpy.run_path(str(app.file))
        with chatroom.Entities(app.addresses, timeout=TIMEOUT) as client:
            account = client.get(module["Account"], "a")
            account.put(module["User"](digest="x"))
            self.assertEqual(account.get().model_fields_set, set())
            self.assertEqual(list(client.find(module["Account"], digest="x")), ["a"])
        self.assertEqual(app.chatroom("entity", "call", "Account", "a", "get").stdout, '{"city":null}\n')
        done = app.chatroom("test", "app.py", "--seeds", "2", "--accept", "handler-never-succeeds:Account.get")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_a_date_with_a_zone_is_found_by_its_instant(self) -> None:
        app = App(self, LESSONS)
        with chatroom.Entities(app.addresses, timeout=TIMEOUT) as client:
            for at in ("2030-03-25T09:00:00+01:00", "2030-04-01T09:00:00+02:00"):
                self.assertEqual(client.get("Lesson", "a").postpone(), at)
                self.assertEqual(list(client.find("Lesson", at=at)), ["a"])

    def test_a_workload_passes_values_and_a_generated_call_is_input(self) -> None:
        done = App(self, SHOP, start=False).chatroom("test", "app.py", "--seeds", "2", "--jobs", "1")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
