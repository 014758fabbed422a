"""The time, the limits and the clients of a `Harness`. tests/entities/test_clients.py compares them with servers."""

# Handlers may read the clock in these ways too.
# ruff: noqa: DTZ002, DTZ003

import asyncio
import contextlib
import inspect
import socket
import threading
import time
import unittest
import warnings
from concurrent import futures
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from time import sleep
from time import time as imported_time
from typing import Any
from unittest import mock

import chatroom
import chatroom.aio
from chatroom._entities.memory import clock

NOON = datetime(2030, 1, 1, 12, tzinfo=timezone.utc)
DAY = 86_400
# What the next handler or task does.
SCRIPT = []


@dataclass
class Stamp:
    at: float = field(default_factory=time.time)


@chatroom.task(attempts=1, timeout=3600)
def work(task) -> Any:
    return SCRIPT[-1](task)


@chatroom.entity
class Desk:
    created: datetime = field(default_factory=datetime.now)
    count: int = 0
    outcome: Any = None
    waiting: str = ""

    def run(self, ctx) -> Any:
        return SCRIPT[-1](ctx)

    def add(self, ctx) -> int:
        self.count += 1
        ctx.publish(self.count)
        return self.count

    def begin(self, ctx) -> None:
        ctx.start(work, then=self.ended)()

    def ended(self, ctx, result: chatroom.Result[Any]) -> None:
        self.outcome = result.value if result.ok else result.code

    def wait(self, ctx, seconds: float) -> str:
        self.waiting = ctx.defer()
        ctx.after(seconds).wake()
        return chatroom.LATER

    def wake(self, ctx) -> None:
        ctx.reply(self.waiting, "awake")


class Case(unittest.TestCase):
    def setUp(self):
        self.harness = chatroom.Harness(Desk, date=NOON)

    def handle(self, function):
        """Runs a `def` or an `async def` as a handler, on a new key."""
        SCRIPT.append(function)
        return self.harness.get(Desk, str(len(SCRIPT))).run()

    def work(self, function):
        """Runs it as a task, and returns its value or its error's code."""
        SCRIPT.append(function)
        self.harness.get(Desk, "worker").begin()
        return self.harness.state(Desk, "worker").outcome


class WallClock(Case):
    def test_each_way_to_read_it_gives_the_date_of_the_harness(self):
        self.harness.advance(DAY)
        now = NOON.timestamp() + DAY
        readers = [
            lambda: time.time(),
            lambda: imported_time(),
            lambda: time.time_ns() / 1e9,
            lambda: time.clock_gettime(time.CLOCK_REALTIME),
            lambda: datetime.now().timestamp(),
            lambda: datetime.now(tz=timezone.utc).timestamp(),
            lambda: datetime.utcnow().replace(tzinfo=timezone.utc).timestamp(),
            lambda: datetime.today().timestamp(),
            lambda: time.mktime(time.localtime()),
            lambda: datetime(*time.gmtime()[:6], tzinfo=timezone.utc).timestamp(),
            lambda: Stamp().at,
        ]
        for read in readers:
            with self.subTest(inspect.getsource(read)), warnings.catch_warnings():
                warnings.simplefilter("ignore", DeprecationWarning)

                async def in_loop(_, read=read):
                    return [read(), await asyncio.to_thread(read)]

                self.assertEqual(self.handle(lambda _, read=read: read()), now)
                for seen in self.handle(in_loop) + self.work(in_loop):
                    self.assertAlmostEqual(seen, now, delta=600)
        local = datetime.fromtimestamp(now).date().isoformat()
        self.assertEqual(self.handle(lambda _: [str(date.today()), time.strftime("%Y-%m-%d")]), [local, local])
        self.harness.get(Desk, "new").add()
        self.assertAlmostEqual(self.harness.state(Desk, "new").created.timestamp(), now, delta=1)

    def test_everybody_else_keeps_the_real_clock(self):
        functions = time.time, imported_time, vars(datetime)["now"]

        def ask_another_thread(_):
            with futures.ThreadPoolExecutor() as pool:
                return pool.submit(lambda: [time.time(), datetime.now().timestamp()]).result()

        before = time.time()
        for seen in self.handle(ask_another_thread):
            self.assertTrue(before - 1 <= seen <= time.time())
        self.assertEqual((time.time, imported_time, vars(datetime)["now"]), functions)

    def test_without_a_date_the_real_time_passes_too(self):
        self.harness = chatroom.Harness(Desk)
        for days in range(2):
            before = time.time_ns()
            seen = self.handle(lambda _: time.time_ns()) - days * DAY * 10**9
            self.assertTrue(before <= seen <= time.time_ns())
            self.harness.advance(DAY)

    def test_a_loop_that_waits_for_it_ends(self):
        def spin(_):
            end = time.time() + 0.001
            while time.time() < end:
                pass
            return "done"

        self.assertEqual(self.handle(spin), "done")

    def test_a_mock_of_the_clock_wins(self):
        with mock.patch("time.time", return_value=7):
            self.assertEqual(self.handle(lambda _: time.time()), 7)
        self.assertEqual(self.handle(lambda _: time.time()), NOON.timestamp())


class Sleeps(Case):
    def test_long_ones_pass_at_once(self):
        def blocking(_):
            begin = time.monotonic()
            sleep(3000)
            return [time.time() - NOON.timestamp(), time.monotonic() - begin]

        async def together(_):
            await asyncio.gather(*(asyncio.sleep(3000) for _ in range(5)))
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(asyncio.sleep(DAY), 100)
            return time.time() - NOON.timestamp()

        self.assertEqual([seconds >= 3000 for seconds in self.work(blocking)], [True, True])
        self.assertAlmostEqual(self.work(together), 3100, delta=50)
        self.assertEqual(self.harness.date, NOON)

    def test_a_handler_that_polls_sees_what_really_happens(self):
        def event():
            happened = threading.Event()
            threading.Timer(0.2, happened.set).start()
            return happened

        def blocking(_):
            happened, deadline = event(), time.time() + 25
            while not happened.is_set() and time.time() < deadline:
                sleep(1)
            return happened.is_set()

        async def beside_a_watchdog(_):
            happened, watchdog = event(), asyncio.ensure_future(asyncio.sleep(DAY))
            while not happened.is_set() and not watchdog.done():
                await asyncio.wait([asyncio.ensure_future(asyncio.sleep(1))])
            return happened.is_set()

        async def without_a_sleep_of_its_own(_):
            loop, watchdog = asyncio.get_running_loop(), asyncio.ensure_future(asyncio.sleep(DAY))
            threading.Timer(0.2, loop.call_soon_threadsafe, [watchdog.cancel]).start()
            await asyncio.wait([watchdog])
            return watchdog.cancelled()

        for handler in (blocking, beside_a_watchdog, without_a_sleep_of_its_own):
            with self.subTest(handler.__name__):
                self.assertTrue(self.handle(handler))

    def test_a_handler_really_sleeps_unless_that_would_outlast_a_call(self):
        self.harness = chatroom.Harness(Desk, date=NOON, call_timeout=DAY)
        slept = []
        with mock.patch.dict(clock.REAL, sleep=slept.append):
            now = self.handle(lambda _: [sleep(20), sleep(3600), sleep(20), sleep(20), time.time()][-1])
        self.assertEqual([slept, now - NOON.timestamp()], [[20, 20, 20], 3660])

    def test_the_sleep_that_reaches_the_call_timeout_is_skipped(self):
        slept = []
        with mock.patch.dict(clock.REAL, sleep=slept.append):
            self.assertRaises(TimeoutError, self.handle, lambda _: [sleep(2**power) for power in range(5)])
        self.assertEqual(slept, [1, 2, 4, 8])

    @mock.patch.dict(clock.REAL, sleep=lambda _: None)
    def test_a_handler_is_given_up_at_the_call_timeout_and_runs_again(self):
        def stubborn(_):
            with contextlib.suppress(BaseException):
                while True:
                    time.sleep(7)

        for handler in (lambda _: sleep(30), lambda _: asyncio.sleep(3600), stubborn):
            self.assertRaisesRegex(TimeoutError, r"Desk\(.*\).run waits beyond .* 30 s", self.handle, handler)
            key = str(len(SCRIPT))
            SCRIPT.append(lambda ctx: ctx.publish("again"))
            self.harness.advance(1)
            self.assertEqual(self.harness.events(Desk, key), ["again"])
        self.assertIsNone(self.handle(lambda _: sleep(29)))

    def test_the_call_timeout_can_be_set_and_covers_any_await(self):
        async def for_ever(_):
            await asyncio.Event().wait()

        self.harness = chatroom.Harness(Desk, call_timeout=0.05)
        for handler in (for_ever, lambda _: asyncio.to_thread(time.sleep, DAY)):
            self.assertRaises(TimeoutError, self.handle, handler)

    @mock.patch.dict(clock.REAL, sleep=lambda _: None)
    def test_only_a_handler_must_not_block_the_event_loop(self):
        async def block(*pauses):
            for pause in pauses:
                sleep(pause)  # noqa: ASYNC251 (this is the mistake under test)
                await asyncio.sleep(0)
            return "done"

        self.assertRaisesRegex(TimeoutError, "blocks the event loop", self.handle, lambda _: block(4))
        self.assertEqual([self.handle(lambda _: block(2, 2)), self.work(lambda _: block(4))], ["done"] * 2)

    def test_a_task_has_its_own_timeout(self):
        self.assertEqual(self.work(lambda _: sleep(3600)), "timeout")
        self.assertEqual(self.work(lambda _: asyncio.sleep(DAY)), "timeout")

    def test_a_sleeper_does_not_make_real_input_time_out(self):
        ours, theirs = socket.socketpair()
        self.addCleanup(ours.close)
        self.addCleanup(theirs.close)
        ours.setblocking(False)

        async def receive(_):
            heartbeat = asyncio.ensure_future(asyncio.sleep(DAY))
            await asyncio.wait_for(asyncio.to_thread(time.sleep, 0.02), 600)
            threading.Timer(0.02, theirs.send, [b"x"]).start()
            data = await asyncio.wait_for(asyncio.get_running_loop().sock_recv(ours, 1), 600)
            heartbeat.cancel()
            return data.decode()

        self.assertEqual(self.work(receive), "x")


class Limits(Case):
    def test_a_task_that_a_handler_defines_is_too_late_for_good(self):
        tasks = []

        def lazily(ctx):
            if not tasks:

                @chatroom.task
                def late(task) -> None: ...

                tasks.append(late)
            ctx.start(tasks[0])()

        for _ in range(2):
            self.harness = chatroom.Harness(Desk)
            self.assertRaisesRegex(TypeError, "the task late was defined too late", self.handle, lazily)

    def test_a_full_mailbox_refuses_calls(self):
        SCRIPT.append(mock.Mock(side_effect=chatroom.Retry))
        for _ in range(1024):
            self.harness.start(Desk, "ann").run()
        self.assertRaises(chatroom.FullError, self.harness.client.get(Desk, "ann").add)

    def test_a_result_is_kept_for_the_retention_after_the_last_attempt(self):
        add = self.harness.get(Desk, "ann", idempotency_key="once").add
        for pause, count in ((0, 1), (DAY, 1), (DAY, 1), (DAY + 1, 2)):
            self.harness.advance(pause)
            self.assertEqual(add(), count)


class Clients(Case):
    def test_it_has_each_member_of_the_client_with_its_parameters(self):
        def parameters(method):
            found = inspect.signature(method).parameters.values()
            # Without `after`, `events` returns a list.
            return [(it.name, it.kind, None if it.name == "after" else it.default) for it in found]

        real = chatroom.Entities("1")
        for name in [name for name in dir(real) if not name.startswith("_")] + ["__enter__", "__exit__"]:
            with self.subTest(name):
                theirs, ours = getattr(real, name), getattr(self.harness, name)
                if callable(theirs):
                    theirs, ours = parameters(theirs), parameters(ours)
                self.assertEqual(ours, theirs)
        for ours, kind in ((self.harness.client, chatroom.Entities), (self.harness.aio, chatroom.aio.Entities)):
            self.assertIsInstance(ours, kind)
            self.assertEqual(parameters(ours.events), parameters(kind("1").events))

    def test_a_started_call_is_both_a_future_and_a_started(self):
        call = self.harness.start(Desk, "ann").wait(DAY)
        for error in (chatroom.UncertainError, futures.TimeoutError):
            self.assertRaises(error, call.result, 0)
        self.harness.advance(DAY)
        self.assertEqual([call.result(), self.harness.result(Desk, "ann", call.id)], ["awake"] * 2)

    def test_time_passes_while_a_client_waits(self):
        self.assertEqual(self.harness.client.get(Desk, "ann").wait(0.03), "awake")
        self.harness.timeout = 0.02
        self.assertRaises(chatroom.UncertainError, self.harness.client.get(Desk, "ann").wait, 1)
        self.assertEqual(self.harness.date, NOON + timedelta(seconds=0.05))

    def test_a_clients_error_has_the_exception_as_its_cause(self):
        SCRIPT.append(lambda _: 1 / 0)
        with self.assertRaises(chatroom.FailedError) as raised:
            self.harness.client.get(Desk, "ann").run()
        self.assertIsInstance(raised.exception.__cause__, ZeroDivisionError)

    def test_asyncio_tasks_wait_for_each_other(self):
        async def use():
            async with self.harness.aio as client:
                desk = client.get(Desk, "ann")
                events = await client.events(Desk, "ann", None)
                return await asyncio.gather(desk.wait(DAY), events.__anext__(), desk.add(), desk.wake())

        self.assertEqual(asyncio.run(use()), ["awake", chatroom.EntityEvent(1, 1), 1, None])

    def test_threads_with_their_own_loops_share_it(self):
        # The handler lets other threads run in its middle.
        SCRIPT.append(lambda _: asyncio.sleep(0.001))

        async def use():
            await self.harness.aio.get(Desk, "ann").run()
            return self.harness.get(Desk, "ann").add()

        with futures.ThreadPoolExecutor(8) as pool:
            self.assertEqual(sorted(pool.map(lambda _: asyncio.run(use()), range(40))), list(range(1, 41)))

    def test_a_task_may_be_a_client(self):
        self.assertEqual(self.work(lambda _: self.harness.client.get(Desk, "ann").add()), 1)
        self.assertEqual(self.work(lambda _: self.harness.aio.get(Desk, "ann").add()), 2)
