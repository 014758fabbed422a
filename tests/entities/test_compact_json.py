"""The spaces by which workers mark JSON reach other workers, but not the shell or HTTP clients."""

import http.client
import importlib.util
import unittest

from tests.support.entities import HTTP_PORT, TIMEOUT, App, until

CODE = """
from typing import Annotated, Optional
from pydantic import AfterValidator, BaseModel
import chatroom

class Details(BaseModel):
    item: str
    cents: Annotated[int, AfterValidator(lambda euros: euros * 100)]
    status: str = "open"

@chatroom.entity
class Order:
    details: Optional[Details] = None

    def place(self, ctx, item: str) -> Details:
        self.details = Details(item=item, cents=3)
        ctx.publish(self.details)
        # A deferred reply has marks, since the worker does not know who gets it.
        ctx.send(Order, ctx.key).answer(ctx.defer())
        return chatroom.LATER

    def answer(self, ctx, token: str) -> None:
        ctx.reply(token, self.details)

    def forward(self, ctx) -> None:
        ctx.send(Order, "dead").fail(self.details)
        ctx.send(Order, "stuck").jam(self.details)

    def fail(self, ctx, details: Details) -> None:
        raise ValueError("no")

    def jam(self, ctx, details: Details) -> None:
        raise chatroom.Retry("jammed")
"""
ARGUMENTS = '{"item":"tea : green"}'
COMPACT = '{"item":"tea : green","cents":300,"status":"open"}'


@unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
class Marks(unittest.TestCase):
    app: App

    @classmethod
    def setUpClass(cls) -> None:
        cls.app = App(cls, CODE, http=True)
        cls.app.post("/Order/a/place", {"item": "tea : green"}, {"Idempotency-Key": "first"})

    def shell(self, *words: str) -> str:
        return str(self.app.chatroom("entity", *words).stdout)

    def test_the_shell_prints_compact_json(self) -> None:
        self.shell("call", "Order", "a", "forward")
        until(lambda: self.shell("dead-letters") and self.shell("keys", "--stuck"), "both sends have run")
        self.assertIn(COMPACT, self.shell("call", "Order", "a", "place", ARGUMENTS))
        for command in ["keys Order", "show Order a", "show Order a --state", "events Order a", "result Order a first"]:
            self.assertIn(COMPACT, self.shell(*command.split()), command)
        for command, before in [("dead-letters", "fail\t"), ("show Order dead", "fail "), ("show Order stuck", "jam ")]:
            self.assertIn(f'{before}{{"details":{COMPACT}}}', self.shell(*command.split()), command)
        self.assertIn(COMPACT, self.shell("export"))
        self.assertNotIn('" :', self.shell("export"))

    def test_the_gateway_returns_compact_json(self) -> None:
        for method, path, body in [
            ("POST", "/Order/a/place", ARGUMENTS),
            ("GET", "/Order/a/calls/first", None),
            ("GET", "/Order/a/events", None),
            ("GET", "/events?entity=Order/a", None),
        ]:
            connection = http.client.HTTPConnection(self.app.host, HTTP_PORT, timeout=TIMEOUT)
            self.addCleanup(connection.close)
            connection.request(method, path, body, {"Content-Type": "application/json"})
            line = next(line for line in connection.getresponse() if b"{" in line)
            self.assertIn(COMPACT, line.decode(), path)
