"""The package `chatroom.testing`, in a real worker, with the test in the role of the simulator."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path

from tests.support import ROOT
from tests.support.entities import TIMEOUT

DATE = 2_000_000_000_000
HEAD = """\
import chatroom
from chatroom import testing

@chatroom.entity
class Thing:
    count: int = 0

    @chatroom.internal
    def hidden(self, ctx): ...

    def act(self, ctx, amount: int = 1):
        return act()
"""


class Worker:
    """Runs `HEAD` followed by `source`, which may define the function `act`."""

    def __init__(self, test, source):
        folder = tempfile.TemporaryDirectory()
        test.addCleanup(folder.cleanup)
        Path(folder.name, "app.py").write_text(HEAD + textwrap.dedent(source))
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.settimeout(TIMEOUT)
            self.lines = ours.makefile("rw", encoding="utf-8")
            self.process = subprocess.Popen(
                [sys.executable, "-m", "chatroom._worker", "app.py"],
                cwd=folder.name, stdin=theirs, stderr=subprocess.PIPE, text=True,
                env=dict(os.environ, CHATROOM_WORKER="test", CHATROOM_WORKER_PROTOCOL="2",
                         PYTHONPATH=str(ROOT / "python")))
        test.addCleanup(self.close)
        self.manifest, self.hello = self.lines.readline(), self.lines.readline()

    def close(self):
        self.lines.close()
        with self.process:
            self.process.kill()

    def ask(self, *fields):
        print(*fields, sep="\t", file=self.lines, flush=True)
        return self.lines.readline().removesuffix("\n").split("\t")

    def act(self, key="ann", code="ok"):
        answer = self.ask("task", 1, "Thing", key, "id", 5000, 0, "client", "act", "{}")
        assert answer[:4] == ["done", "1", "return", code], answer
        return json.loads(answer[4]) if code == "ok" else answer[4]

    def attempt(self, function, timeout=3_600_000):
        """Returns the events of a job's attempt, and its result."""
        task = ["task", 1, f"task-{function}", function, "id", 5000, 0, "task", function, "{}", "", "", "", "", ""]
        events, answer = [], self.ask(*task, DATE, 1, 1, 1, timeout, "ann")
        while answer[0] == "emit":
            events.append(json.loads(answer[2]))
            answer = self.lines.readline().removesuffix("\n").split("\t")
        return events, answer[3:]

    def rest(self, **world):
        return self.ask("rest", json.dumps({"entities": {}, "events": {}, "calls": [], **world}))

    def calls(self, seed, count):
        return json.loads(self.ask("workload", seed, count)[1])


class Tasks(unittest.TestCase):
    def test_hours_take_no_time_and_an_attempt_without_an_end_times_out(self):
        worker = Worker(self, """
            import asyncio, time

            @chatroom.task
            async def wait(task):
                for hour in range(3):
                    task.emit(hour)
                    await asyncio.sleep(3000)

            @chatroom.task
            def poll(task):
                while not task.cancelled:
                    time.sleep(60)
        """)
        self.assertEqual(worker.attempt("wait", timeout=10**7), ([0, 1, 2], ["ok", "null"]))
        self.assertEqual(worker.attempt("wait"), ([0, 1], ["timeout", "no result within 3600000 ms"]))
        self.assertEqual(worker.attempt("poll")[1][0], "timeout")
        self.assertEqual(worker.rest()[0], "holds")

    def test_a_mock_replaces_a_task_and_only_a_bug_in_it_is_a_violation(self):
        worker = Worker(self, """
            @chatroom.task
            def charge(task) -> int:
                return 1

            @testing.mock("app.charge")
            class Bank:
                errors = [ConnectionError("down"), NameError("typo")]

                async def __call__(self, task):
                    raise self.errors.pop(0)

            Thing.act = lambda self, ctx, amount: ctx.start(charge)()
        """)
        self.assertEqual(worker.act(), "id.1")
        self.assertEqual(worker.attempt("charge"), ([], ["failed", "ConnectionError: down"]))
        self.assertEqual(worker.rest()[0], "holds")
        worker.attempt("charge")
        self.assertRegex(" ".join(worker.rest()), "^violated no-exception the task charge of 'ann': NameError: typo")

    def test_the_clock_follows_the_date_of_the_simulation(self):
        worker = Worker(self, """
            from datetime import datetime, timezone
            Thing.act = lambda self, ctx, amount: (datetime.now(timezone.utc) - ctx.date).total_seconds()
        """)
        for date in (DATE, DATE + 10**10, ""):
            answer = worker.ask("task", 1, "Thing", date or "a", "id", 5000, 0, "client", "act", "{}", *[""] * 5, date)
            self.assertTrue(0 <= float(answer[4]) < 3, answer)

    def test_a_workload_gives_callers_and_invariants_see_maps(self):
        worker = Worker(self, """
            @chatroom.entity
            class Shelf:
                books: chatroom.Map[int] = chatroom.Map()

            testing.workload(lambda client: client.get(Thing, "a", caller="eve").act())

            @testing.invariant(Shelf)
            def is_light(shelf):
                return sum(shelf.books.values(start="b")) < 5

            @testing.at_rest
            def is_eves(world):
                return [call.caller for call in world.calls(Thing)] == ["eve"]
        """)
        (call,) = worker.calls(1, 1)
        self.assertEqual(worker.rest(calls=[{**call, "code": "ok"}])[0], "holds")
        for books, verdict in [({"a": 9, "b": 4}, "holds"), ({"b": 4, "c": 1}, "violated")]:
            self.assertEqual(worker.ask("check", "Shelf", "a", json.dumps({"books": books}))[0], verdict)


class Isolation(unittest.TestCase):
    def test_chance_and_time_depend_on_the_seed_and_the_attempt_but_not_on_other_calls(self):
        worker = Worker(self, """
            import random, secrets, uuid
            from datetime import datetime
            from time import monotonic_ns, time

            def act():
                return [random.random(), random.Random().random(), str(uuid.uuid4()), secrets.token_hex(),
                        time(), monotonic_ns(), str(datetime.now())]
            """)
        worker.ask("reset", 1)
        first, repeated = worker.act(), worker.act()
        worker.ask("reset", 2)
        for values in zip(first, repeated, worker.act()):
            self.assertEqual(len(set(values)), 3, values)
        worker.ask("reset", 1)
        worker.act("bob")
        self.assertEqual([worker.act(), worker.act()], [first, repeated])

    def test_sleeps_and_timeouts_take_simulated_time(self):
        worker = Worker(self, """
            import asyncio, time

            async def act():
                began = time.time()
                await asyncio.to_thread(time.sleep, 1000)
                try:
                    await asyncio.wait_for(asyncio.sleep(9000), 2000)
                except asyncio.TimeoutError:
                    return round(time.time() - began)
            """)
        worker.ask("timeout", 3_600_000)
        self.assertEqual(worker.act(), 3000)

    def test_a_network_call_is_blocked_and_reported_even_if_the_handler_catches_exceptions(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)
            for connect in ("socket.create_connection", "socket.socket().connect"):
                worker = Worker(self, f"""
                    import contextlib, socket

                    def act():
                        with contextlib.suppress(Exception):
                            {connect}({listener.getsockname()})
                    """)
                worker.act(code="failed")
                self.assertRegex(" ".join(worker.rest()), r"violated no-network .*127.0.0.1.*mock.*\(app.py:18\)$")
                self.assertRaises(BlockingIOError, listener.accept)

    def test_a_type_without_io_violates_no_io_even_if_its_handler_catches_the_exception(self):
        worker = Worker(self, """
            import contextlib, logging, socket, time, zoneinfo

            def charge(): ...

            @testing.mock("app.charge")
            def fake(): ...

            @chatroom.entity(io=False)
            class Pure:
                def act(self, ctx, how: str):
                    with contextlib.suppress(BaseException):
                        eval(how)
            """)
        self.assertIn('"Pure":{"upgrades_to":null,"io":false', worker.manifest)
        deeds = {
            "charge()": "calls the mock of app.charge",
            "time.sleep(1)": "sleeps",
            "open('app.py').close()": "opens the file 'app.py'",
            "socket.getaddrinfo('127.0.0.1', 1)": "uses the network for '127.0.0.1'",
            "logging.error(zoneinfo.ZoneInfo('Asia/Tokyo')), time.time(), __import__('colorsys')": None,
        }
        for how, deed in deeds.items():
            answer = worker.ask("task", 1, "Pure", "ann", "id", 5000, 0, "client", "act", json.dumps({"how": how}))
            self.assertEqual(answer[:4], ["done", "1", "return", "ok"])
            expected = rf"^violated no-io Pure\('ann'\).act {deed}, .*@chatroom.task.*\(app.py:25\)$"
            self.assertRegex(" ".join(worker.rest()), expected if deed else "^holds")

    def test_each_run_has_new_mocks(self):
        worker = Worker(self, """
            act = None

            @testing.mock("app.act")
            class Service:
                calls = 0

                def __call__(self):
                    self.calls += 1
                    return self.calls

            @testing.at_rest
            def once(world):
                return world.mock(Service).calls == 1
            """)
        self.assertEqual([worker.act(), worker.act(), worker.rest()], [1, 2, ["violated", "once", "it returned False"]])
        worker.ask("reset", 1)
        self.assertEqual([worker.act(), worker.rest()[0]], [1, "holds"])


class Invariants(unittest.TestCase):
    def test_an_assertion_is_shown_with_its_values(self):
        worker = Worker(self, """
            @testing.invariant(Thing)
            def small(thing, key):
                assert thing.count < len(key)
            """)
        self.assertEqual(worker.ask("check", "Thing", "ann", '{"count":2}'), ["holds"])
        reason = "assert thing.count < len(key), where thing.count = 3, key = 'ann' (app.py:16)"
        self.assertEqual(worker.ask("check", "Thing", "ann", '{"count":3}'), ["violated", "small", reason])

    def test_an_effect_of_a_task_that_outlives_its_handler_fails_the_run(self):
        worker = Worker(self, """
            import asyncio

            async def leave(self, ctx, amount):
                asyncio.get_running_loop().call_later(60, ctx.publish, "late")

            Thing.act = leave
            """)
        worker.act()
        self.assertRegex(" ".join(worker.rest()), "violated no-exception .* `event` came after its handler had ended")

    def test_what_may_be_shared_or_stubbed_on_purpose_is_a_warning(self):
        worker = Worker(self, """
            import collections

            @chatroom.entity
            class Meter:
                times = collections.deque()

                def tick(self, ctx, label: str):
                    self.times.append(ctx.now)
                    ctx.send(interface(), "ann").act()

            def interface():
                @chatroom.entity
                class Thing:
                    def act(self, ctx): ...

                return Thing
            """)
        for _ in range(2):
            self.assertEqual(worker.ask("task", 1, "Meter", "a", "id", 0, 0, "client", "tick", '{"label":"x"}')[3], "ok")
        verdict, report = worker.rest()
        send, change = json.loads(report)["warnings"]
        self.assertEqual((verdict, worker.ask("reset", 1)), ("holds", ["ready"]))
        self.assertIn("a send to app.interface.<locals>.Thing reaches app.Thing", send)
        self.assertIn("Meter.times has changed", change)

    def test_a_deque_of_arguments_or_an_unrelated_namesake_is_refused(self):
        for mistake, message in [
            ("self.texts.append(text)", "Board.texts has changed"),
            ("ctx.send(namesake(), text).act()", "reaches app.Thing"),
        ]:
            worker = Worker(self, f"""
                import collections

                @chatroom.entity
                class Board:
                    texts = collections.deque()

                    def pin(self, ctx, text: str):
                        {mistake}

                def namesake():
                    @chatroom.entity
                    class Thing:
                        colour: str = ""

                        def act(self, ctx): ...

                    return Thing
                """)
            worker.ask("task", 1, "Board", "a", "id", 0, 0, "client", "pin", '{"text":"hello"}')
            self.assertRegex(" ".join(worker.rest()), f"violated .*{message}")
            self.assertEqual(worker.ask("reset", 1), [""])
            self.assertIn(message, worker.process.stderr.read())

    def test_an_exception_fails_only_its_own_run(self):
        worker = Worker(self, "def act(): raise KeyError(7)")
        worker.act(code="failed")
        self.assertEqual(worker.rest(), ["violated", "no-exception", "Thing('ann').act: KeyError: 7 (app.py:13)"])
        worker.ask("reset", 1)
        self.assertEqual(worker.rest()[0], "holds")

    def test_the_world_has_states_events_and_calls(self):
        worker = Worker(self, """
            @testing.at_rest
            def show(world):
                calls = [(call.arguments, call.ok, call.value, call.error) for call in world.calls(Thing, "act")]
                assert False, (world.states(Thing)["ann"].count, world.events(Thing, "ann"), calls)
            """)
        call = {"type": "Thing", "key": "ann", "handler": "act", "arguments": {}}
        verdict = worker.rest(entities={"Thing": {"ann": {"count": 4}}}, events={"Thing": {"ann": [5]}},
                              calls=[dict(call, code="ok", value=6), dict(call, code="refused", reason="no")])
        self.assertIn("(4, [5], [({'amount': 1}, True, 6, ''), ({'amount': 1}, False, None, 'no')])", verdict[2])


class Workloads(unittest.TestCase):
    def test_generated_calls_fit_every_kind_of_annotation(self):
        worker = Worker(self, """
            import dataclasses, enum
            from typing import Annotated, Literal, NewType, Optional, Union

            Colour = enum.Enum("Colour", "RED GREEN")

            @dataclasses.dataclass
            class Tree:
                size: int
                parent: "Optional[Tree]"

                def __post_init__(self):
                    assert self.size > 0

            @chatroom.entity
            class Other:
                def take(self, ctx, name: NewType("Name", str), tree: Tree, table: dict[Colour, set[float]], anything,
                         pair: tuple[bool, Literal["a", 1]], rest: Annotated[Union[list, tuple[int, ...], None], ""]):
                    pass
            """)
        calls = worker.calls(1, 400)
        self.assertEqual(worker.calls(1, 400), calls)
        self.assertNotEqual(worker.calls(2, 400), calls)
        self.assertEqual({call["handler"] for call in calls}, {"act", "take"})
        self.assertLess({"", *(call["key"] for call in calls)}, {call["arguments"].get("name") for call in calls})
        for call in calls:
            if call["handler"] == "take":
                answer = worker.ask("task", 1, "Other", "k", "i", 0, 0, "client", "take", json.dumps(call["arguments"]))
                self.assertEqual(answer[3], "ok", answer)

    def test_a_workload_replaces_generated_calls(self):
        worker = Worker(self, "testing.workload(lambda client: client.get(Thing, 'k').act(7))")
        call = {"type": "Thing", "key": "k", "handler": "act", "arguments": {"amount": 7}}
        self.assertEqual(worker.calls(1, 3), [call] * 3)


class Mistakes(unittest.TestCase):
    def test_each_is_explained(self):
        for source, message in {
            "@testing.invariant\ndef small(thing): ...": "@invariant of small: expected an entity class",
            "@testing.at_rest\nasync def late(world): ...": "late: expected a function without `async`",
            "@testing.at_rest\ndef blind(): ...": "blind has 0 parameters: expected (world)",
            "@testing.mock('app.typo')\ndef fake(): ...": "@mock('app.typo'): expected the name of something",
            "@testing.workload\ndef idle(client): ...": "the workload idle makes no call",
            "testing.workload(lambda client: client.get(Thing, 'k').hidden())": "Thing.hidden is internal",
            "testing.workload(lambda client: client.get(Thing, 'k').act('x'))": "amount: expected an integer",
            "testing.simulate('missing.py')": "expected it in a test function",
        }.items():
            with self.subTest(source):
                worker = Worker(self, source)
                if worker.hello:
                    self.assertEqual(worker.ask("workload", 1, 1), [""])
                self.assertIn(message, worker.process.communicate(timeout=TIMEOUT)[1])
