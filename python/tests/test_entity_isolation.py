"""What a call changes is stored, or is reported: nothing passes to other keys or vanishes in silence."""

# An entity's defaults are copied for each key, and these spellings are evaluated by Python 3.9 too.
# ruff: noqa: FA100, RUF008, RUF009, RUF012

import asyncio
import builtins
import collections
import contextvars
import datetime
import decimal
import functools
import itertools
import logging
import random
import re
import runpy
import sys
import tempfile
import threading
import time
import types
import unittest
import uuid
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar
from unittest import mock

import chatroom
from chatroom._entities import task
from chatroom._entities.definition import type_of
from chatroom._entities.executor import Executor
from chatroom._entities.host import Code

TENANT = contextvars.ContextVar("tenant", default="none")
LIMITS = {"free": 1}


def define(hints=None, base=object, **members):
    """Returns an entity type whose handler `act` runs a function, and a function that calls it."""
    action = []

    def act(self, ctx):
        return action[-1](self, ctx)

    cls = chatroom.entity(type("Thing", (base,), {"__annotations__": hints or {}, "act": act, **members}))
    harness = chatroom.Harness(cls)

    def call(function, key="a"):
        action.append(function)
        return harness.get(cls, key).act()

    call.harness = harness
    return cls, call


def answer(cls, handler, report=lambda task, error: None, warn=None):
    """Runs a client's call as a worker does, on the current thread."""
    call = task.Task("1", cls.__name__, "a", "id", "0", "0", "client", handler)
    host = types.SimpleNamespace(code=Code({cls.__name__: type_of(cls)}, {}, None), report=report, warn=warn)
    host.is_test = host.has_spans = False
    return task.start(host, call)


class Variables(unittest.TestCase):
    def test_each_call_starts_from_an_empty_context(self):
        def swap():
            seen = [TENANT.get(), decimal.getcontext().prec]
            TENANT.set("ann")
            decimal.getcontext().prec = 3
            return seen

        @chatroom.entity
        class Page:
            def blocking(self, ctx):
                return swap()

            async def waiting(self, ctx):
                seen = swap()
                await asyncio.sleep(0)
                return [*seen, TENANT.get()]

        async def calls():
            TENANT.set("caller")
            for _ in range(2):
                self.assertEqual(answer(Page, "blocking"), 'done\t1\treturn\tok\t["none",28]')
                self.assertEqual(await answer(Page, "waiting"), 'done\t1\treturn\tok\t["none",28,"ann"]')
            self.assertEqual(TENANT.get(), "caller")

        asyncio.run(calls())

    def test_so_does_each_job_of_a_workers_executor(self):
        with Executor(1) as executor:
            executor.submit(TENANT.set, "ann")
            self.assertEqual(executor.submit(TENANT.get).result(), "none")

    def test_a_cancellation_reaches_the_handler(self):
        async def cancel(self, ctx):
            asyncio.current_task().cancel()
            try:
                await asyncio.sleep(1000)
            except asyncio.CancelledError:
                return "cancelled"

        self.assertEqual(define()[1](cancel), "cancelled")


@dataclass
class Stamp:
    day: str = field(default_factory=lambda: datetime.datetime.now(datetime.timezone.utc).date().isoformat())


@dataclass
class Envelope:
    stamps: list[Stamp] = field(default_factory=lambda: [Stamp() for _ in range(2)])


@dataclass
class Ticket:
    code: str = ""

    def __post_init__(self):
        self.code = self.code or self._code()

    def _code(self):
        return str(int(time.time()) // 86400)


@dataclass
class Settings:
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        if len(self.tags) > 3:
            raise ValueError("too many")


class Defaults(unittest.TestCase):
    def stores(self, hint, default):
        cls, call = define({"value": hint}, value=default)
        seen = []
        call(lambda entity, ctx: seen.append(entity.value))
        state = call.harness.state(cls, "a")
        if state is not None:
            self.assertEqual([state.value], seen)
        return state is not None

    def test_a_generated_default_is_stored_by_a_call_that_reads(self):
        tickets = list(range(100))
        for number, (hint, default) in enumerate(
            [
                (str, field(default_factory=lambda: uuid.uuid4().hex)),
                (float, field(default_factory=time.time)),
                (int, field(default_factory=functools.partial(random.randint, 1, 1))),
                (int, field(default_factory=itertools.count().__next__)),
                (int, field(default_factory=tickets.pop)),
                (Envelope, field(default_factory=Envelope)),
                (list[Envelope], [Envelope()]),
                (Ticket, field(default_factory=Ticket)),
            ]
        ):
            with self.subTest(number):
                self.assertTrue(self.stores(hint, default))

    def test_a_constant_default_is_not(self):
        for number, (hint, default) in enumerate(
            [
                (list, field(default_factory=list)),
                (list, field(default_factory=lambda: [[0] * 2 for _ in range(2)])),
                (dict, field(default_factory=lambda: collections.defaultdict(int, LIMITS))),
                (dict, field(default_factory=LIMITS.copy)),
                (Settings, field(default_factory=Settings)),
                (Settings, Settings(["a"])),
            ]
        ):
            with self.subTest(number):
                self.assertFalse(self.stores(hint, default))


class Tally:
    def __init__(self):
        self.count = 0


class ClassAttributes(unittest.TestCase):
    def warned(self, call, *actions):
        """Returns the attributes that the warnings of some calls name."""
        with mock.patch.object(logging.getLogger("chatroom"), "warning") as log:
            for action in actions:
                call(action)
        return [logged.args[-1].partition(" has changed")[0] for logged in log.call_args_list]

    def test_a_change_takes_effect_with_one_warning(self):
        for make, change in [
            (collections.deque, lambda value: value.append(decimal.Decimal(1))),
            (bytearray, lambda value: value.append(1)),
            (collections.UserDict, lambda value: value.update({len(value): 1})),
            (lambda: ([], 1), lambda value: value[0].append(1)),
            (Settings, lambda value: value.tags.append("a")),
            (lambda: types.SimpleNamespace(n=0), lambda value: setattr(value, "n", value.n + 1)),
            (Tally, lambda value: setattr(value, "count", value.count + 1)),
            (itertools.count, next),
        ]:
            for is_inherited, reach in itertools.product([False, True], [lambda entity: entity, type]):
                value = make()
                cls, call = define(base=type("Base", (), {"shared": value})) if is_inherited else define(shared=value)

                def act(entity, ctx, change=change, reach=reach, value=value):
                    self.assertIs(reach(entity).shared, value)
                    change(value)

                with self.subTest(value):
                    self.assertEqual(self.warned(call, act, act), ["Thing.shared"])
                    self.assertIs(vars(cls.__base__ if is_inherited else cls)["shared"], value)

    def test_so_does_a_change_in_a_dataclass_of_the_state(self):
        @dataclass
        class Cart:
            items = ["gift"]
            cache: ClassVar[list[int]] = []

            def __post_init__(self): ...

        def fill(entity, ctx):
            entity.carts[0].items.append("a")
            entity.carts[0].cache.append(1)

        cls, call = define({"carts": list[Cart]}, carts=field(default_factory=lambda: [Cart()]))
        self.assertEqual(self.warned(call, fill), ["Cart.items"])
        self.assertEqual(call(lambda entity, ctx: [entity.carts[0].items, Cart.cache], "b"), [["gift", "a"], [1]])
        self.assertIsNone(call.harness.state(cls, "b"))

    def test_so_does_a_change_in_a_dataclass_of_a_map(self):
        @dataclass
        class Cart:
            items = ["gift"]

        def fill(entity, ctx):
            entity.carts.setdefault("a", Cart()).items.append("a")

        _, call = define({"carts": chatroom.Map[Cart]}, carts=chatroom.Map())
        self.assertEqual(self.warned(call, fill), ["Cart.items"])

    def test_the_class_is_not_the_entity(self):
        base = type("Base", (), {"total": 0})
        cls, call = define({"items": list[int], "n": int}, base, items=[], n=0, token=None)
        for name, change in [
            ("items", lambda entity, ctx: cls.items.append(1)),
            ("n", lambda entity, ctx: setattr(cls, "n", cls.n + 1)),
            ("total", lambda entity, ctx: setattr(cls, "total", cls.total + 1)),
            ("token", lambda entity, ctx: setattr(cls, "token", "secret")),
        ]:
            self.assertEqual(self.warned(call, change, change), [f"Thing.{name}"])
        self.assertEqual(call(lambda entity, ctx: [entity.total, entity.token]), [2, "secret"])

    def test_servers_warn_of_a_change_that_only_later_calls_make(self):
        tally = Tally()
        calls = itertools.count()

        def count(self, ctx):
            tally.count = next(calls)

        cls, _ = define(tally=tally, count=count)
        warn = mock.Mock()
        answers = {answer(cls, "count", warn=warn) for _ in range(task._INSPECTION_INTERVAL + 1)}
        self.assertEqual((answers, warn.call_count), ({"done\t1\treturn\tok\tnull"}, 1))

    def test_a_mock_is_left_alone(self):
        cls, call = define(client=Settings())
        with mock.patch.object(cls, "client", Tally()):
            self.assertEqual(self.warned(call, lambda entity, ctx: setattr(entity.client, "count", 1)), [])
        spy = mock.MagicMock()
        spy.pay.return_value = None
        _, call = define(client=spy)
        self.assertEqual(self.warned(call, lambda entity, ctx: entity.client.pay(5)), [])
        self.assertEqual(spy.mock_calls, [mock.call.pay(5)])

    def test_reading_is_allowed(self):
        marker = Tally()
        cls, call = define(
            steps=collections.deque([marker, [2]]),
            table=collections.UserDict(dict.fromkeys(range(5000), 3)),
            pattern=re.compile("a"),
            log=logging.getLogger("thing"),
            lock=threading.Lock(),
            limit=4,
        )

        def read(entity, ctx):
            with entity.lock:
                entity.log.debug("reading")
            return [entity.steps[0] is marker, entity.steps[1], entity.table[7], entity.pattern.pattern, cls.limit]

        self.assertEqual(self.warned(call, read), [])
        self.assertEqual(call(read), [True, [2], 3, "a", 4])
        cls.steps[1].append(5)
        with mock.patch.object(cls, "limit", 6):
            self.assertEqual(call(read), [True, [2, 5], 3, "a", 6])

    def test_sharing_on_purpose_is_allowed(self):
        cls, call = define(
            {"cache": ClassVar[Any]}, cache=collections.deque(), SEEN=[], pool=collections.deque(), link=None, _key=None
        )

        def share(entity, ctx):
            entity.cache.append(1)
            entity.SEEN.append(1)
            entity.pool.append(threading.Lock())
            cls.link = cls.link or threading.Lock()
            cls._key = cls._key or "secret"
            return [len(entity.cache), len(entity.SEEN), len(entity.pool)]

        self.assertEqual(self.warned(call, share), [])
        self.assertEqual(call(share), [2, 2, 2])


class AfterTheEnd(unittest.TestCase):
    def test_each_effect_raises_and_is_reported(self):
        cls, call = define({"n": int}, n=0)
        for effect in [
            lambda ctx: ctx.send(cls, "b").act(),
            lambda ctx: ctx.ask("kv", "get"),
            lambda ctx: ctx.after(1).act(),
            lambda ctx: ctx.cancel("timer"),
            lambda ctx: ctx.publish(1),
            lambda ctx: ctx.reply("token"),
            lambda ctx: ctx.refuse("token", "no"),
            chatroom.Context.delete,
            chatroom.Context.defer,
        ]:
            kept = []
            call(lambda entity, ctx, kept=kept: kept.append(ctx))
            self.assertEqual(kept[0].key, "a")
            with self.assertRaisesRegex(RuntimeError, r"Thing\('a'\): the effect .* came after") as raised:
                effect(kept[0])
            with self.assertRaises(RuntimeError) as reported:
                call.harness.advance(0)
            self.assertIs(reported.exception, raised.exception)

    def test_a_test_sees_what_a_leftover_task_would_do(self):
        _, call = define({"items": list[int]}, items=[])
        tasks = []

        def later(work):
            async def background(entity, ctx):
                await asyncio.sleep(3600)
                work(entity, ctx)

            async def handler(entity, ctx):
                tasks.append(asyncio.create_task(background(entity, ctx)))

            return handler

        call(later(lambda entity, ctx: (ctx.key, entity.items)))
        with self.assertRaisesRegex(RuntimeError, "the state of Thing changed after its handler had ended"):
            call(later(lambda entity, ctx: entity.items.append(1)))
        with self.assertRaisesRegex(RuntimeError, "the effect `event` came after"):
            call(later(lambda entity, ctx: ctx.publish(1)))
        self.assertIsInstance(tasks[-1].exception(), RuntimeError)


class Names(unittest.TestCase):
    def test_a_send_reaches_a_stub_of_the_same_name_with_one_warning(self):
        real, _ = define()
        stub, _ = define(act=lambda self, ctx: ctx.publish("stub"))

        @chatroom.entity
        class Sender:
            def run(self, ctx):
                ctx.send(real, "b").act()
                ctx.send(real, "b").act()

        # The last class of a name is served.
        harness = chatroom.Harness(Sender, real, stub)
        with self.assertLogs("chatroom") as logs:
            harness.get(Sender, "a").run()
        [warning] = logs.output
        self.assertRegex(warning, r"Sender.run: a send to .*Thing reaches .*Thing")
        self.assertEqual(harness.events(stub, "b"), ["stub", "stub"])

    def test_a_subclass_or_a_second_import_is_the_same_type(self):
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "bell.py")
            file.write_text("import chatroom\n@chatroom.entity\nclass Bell:\n  def ring(self, ctx): ctx.publish(1)")
            first, second = (runpy.run_path(str(file), run_name=__name__)["Bell"] for _ in range(2))

        @chatroom.entity
        class Ringer:
            def pull(self, ctx):
                ctx.send(first, "b").ring()

        for served in (second, chatroom.entity(type("Bell", (first,), {}))):
            harness = chatroom.Harness(Ringer, served)
            with mock.patch.object(logging.getLogger("chatroom"), "warning") as log:
                harness.get(Ringer, "a").pull()
            log.assert_not_called()
            self.assertEqual(harness.events(served, "b"), [1])

    def test_an_internal_handler_stays_hidden(self):
        def logged(handler):
            return lambda self, ctx: handler(self, ctx)

        class Base:
            @chatroom.internal
            def credit(self, ctx): ...

            def paid(self, ctx, outcome: chatroom.Result[int]): ...

        class Mixin:
            def credit(self, ctx): ...

        @chatroom.entity
        class Savings(Mixin, Base):
            def paid(self, ctx, outcome=None): ...

            @logged
            @chatroom.internal
            def debit(self, ctx): ...

            @logged
            def read(self, ctx): ...

        codes = [answer(Savings, handler).split("\t")[3] for handler in ("credit", "paid", "debit", "read")]
        self.assertEqual(codes, ["not-found"] * 3 + ["ok"])


@unittest.skipIf(sys.version_info < (3, 11), "ExceptionGroup needs Python 3.11")
class Groups(unittest.TestCase):
    def test_a_bug_outranks_a_retry_which_outranks_a_refusal(self):
        def group(*members):
            return builtins.ExceptionGroup("tasks", members)

        retry, refused = chatroom.Retry("down"), chatroom.Refused("sold out")
        for error, expected, reports in [
            (group(group(refused), refused), "done\t1\treturn\trefused\tsold out", 0),
            (group(refused, group(retry)), "again\t1\tdown", 0),
            (group(retry, group(KeyError("k"))), "done\t1\treturn\tfailed\tKeyError: 'k'", 1),
        ]:

            def fail(self, ctx, error=error):
                raise error

            report = mock.Mock()
            self.assertEqual(answer(define(fail=fail)[0], "fail", report), expected)
            self.assertEqual(report.call_count, reports)
