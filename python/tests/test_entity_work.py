"""Tasks, sends, dates and the hook in a `Harness`, beyond the cases that the SDK in Rust passes too."""

import asyncio
import functools
import unittest
from dataclasses import field
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from unittest.mock import ANY

import chatroom
from chatroom._entities import schedule, wire

SCHEDULES = Path(__file__).resolve().parents[2] / "protocols/entities/manifest/tests/schedules.txt"
NEW_YEAR = datetime(2030, 1, 1, tzinfo=timezone.utc)


@chatroom.task(attempts=3, timeout=timedelta(minutes=1), backoff=2, concurrency=2)
async def charge(task, amount: Decimal, failures: int = 0) -> Decimal:
    await asyncio.sleep(0)
    task.emit(task.attempt)
    if task.attempt <= failures:
        raise ConnectionError("no route")
    return 2 * amount


@chatroom.task
def mistype(task) -> int:
    task.emit("done")
    return "seven"


@chatroom.entity
class Desk:
    results: list[str] = field(default_factory=list)
    # What `act` does.
    _action = None

    def act(self, ctx):
        return self._action(ctx)

    def note(self, ctx, text: str = "") -> None:
        self.results.append(text or f"{ctx.caller} {ctx.date:%d %H:%M}")

    def ended(self, ctx, result: chatroom.Result) -> None:
        self.results.append(f"{result.code}: {result.value if result.ok else result.error}")


class Work(unittest.TestCase):
    def setUp(self):
        self.harness = chatroom.Harness(Desk, date=NEW_YEAR)

    def act(self, action, key="a", caller=""):
        Desk._action = action
        return self.harness.start(Desk, key, caller=caller).act()

    def start(self, failures=0, **options):
        reply = self.act(lambda desk, ctx: ctx.start(charge, then=desk.ended, **options)(Decimal(1), failures))
        return reply.result(0)

    def results(self, key="a"):
        state = self.harness.state(Desk, key)
        return state.results if state else []


class Tasks(Work):
    def test_the_pause_doubles(self):
        self.start(failures=2)
        for seconds, attempts in [(1.999, [1]), (0.001, [1, 2]), (3.999, [1, 2]), (0.001, [1, 2, 3])]:
            self.harness.advance(seconds)
            self.assertEqual(self.harness.events(Desk, "a"), attempts)
        self.assertEqual(self.results(), ["ok: 2"])

    def test_a_wrong_result_does_not_repeat_the_work(self):
        with self.assertRaisesRegex(ValueError, "the result of mistype"):
            self.act(lambda desk, ctx: ctx.start(mistype, then=desk.ended)())
        self.harness.advance(60)
        self.assertEqual(self.harness.events(Desk, "a"), ["done"])
        self.assertRegex(self.results()[0], "^failed: the task has had its effect: .*the result of mistype")

    def test_only_a_task_without_a_callback_that_fails_is_a_dead_letter(self):
        self.start(failures=3)
        self.act(lambda desk, ctx: ctx.start(charge)(Decimal(1), 3))
        self.act(lambda desk, ctx: (ctx.start(charge, name="n")(Decimal(1), 3), ctx.cancel("n")))
        with self.assertLogs("chatroom", "WARNING"):
            self.harness.advance(60)
        error = "attempt 3 of 3 may have had its effect: ConnectionError: no route"
        self.assertEqual(self.results(), [f"failed: {error}"])
        letter = chatroom.DeadLetter("Desk", "a", "charge", ANY, "task", "failed", error)
        self.assertEqual(self.harness.dead_letters, [letter])

    def test_held_attempts_keep_to_the_concurrency_and_a_pause_takes_no_share(self):
        self.harness.hold(charge)
        ids = [self.start() for _ in range(4)]
        first, second = self.harness.held(charge)
        self.assertEqual((first.id, first.key, first.arguments), (ids[0], "a", {"amount": Decimal(1), "failures": 0}))
        first.fail("busy")
        second.refuse("no")
        self.assertEqual([attempt.id for attempt in self.harness.held(charge)], ids[2:])
        self.assertRaisesRegex(ValueError, "has ended", first.reply)
        self.harness.held(charge)[0].reply("7")
        self.harness.advance(2)
        self.assertEqual([(each.id, each.attempt) for each in self.harness.held(charge)], [(ids[3], 1), (ids[0], 2)])
        self.harness.release(charge)
        self.assertEqual(self.results(), ["refused: no", "ok: 7", "ok: 2", "ok: 2"])

    def test_after_its_pause_a_task_goes_to_the_back(self):
        self.harness.hold(charge)
        ids = [self.start() for _ in range(4)]
        self.harness.held(charge)[0].fail("busy")
        self.harness.advance(2)
        self.harness.held(charge)[0].reply()
        self.assertEqual([attempt.id for attempt in self.harness.held(charge)], ids[2:])

    def test_each_held_attempt_times_out(self):
        self.harness.hold(charge)
        self.start()
        self.harness.advance(185.999)
        self.assertEqual(self.results(), [])
        self.harness.advance(0.001)
        self.assertRegex(self.results()[0], "^timeout: attempt 3 of 3 may have had its effect")

    def test_a_cancelled_task_says_how_far_it_got_and_frees_its_share(self):
        self.harness.hold(charge)
        for name in "xyz":
            self.start(name=name)
        self.act(lambda desk, ctx: (ctx.cancel("z"), ctx.cancel("x"), ctx.cancel("x")))
        self.assertEqual(len(self.harness.held(charge)), 1)
        begun = "cancelled: cancelled after it had begun, so it may have had its effect"
        self.assertEqual(self.results(), ["cancelled: cancelled before it began", begun])

    def test_a_result_that_waits_in_the_mailbox_is_cancelled_too(self):
        self.harness.hold(charge)
        self.start(name="x")

        def cancel_later(desk, ctx):
            if self.harness.held(charge):
                raise chatroom.Retry
            ctx.cancel("x")

        self.act(cancel_later)
        self.harness.held(charge)[0].reply("2")
        self.harness.advance(1)
        self.assertEqual(self.results(), ["cancelled: cancelled after it had ended with ok"])

    def test_a_retry_is_no_attempt_and_a_bug_reaches_the_test(self):
        errors = [chatroom.Retry(), chatroom.Retry(), NameError("typo")]

        @chatroom.task(attempts=1)
        def stumble(task):
            task.emit(task.attempt)
            raise errors.pop(0)

        self.act(lambda desk, ctx: ctx.start(stumble, then=desk.ended)())
        self.assertRaisesRegex(NameError, "typo", self.harness.advance, 1)
        self.assertEqual(self.harness.events(Desk, "a"), [1, 1, 1])

    def test_a_start_that_lacks_its_empty_arguments_fails_the_call(self):
        @chatroom.task
        def sweep(task, depth: int = 1) -> int:
            return depth

        with self.assertRaisesRegex(TypeError, r"ctx.start\(sweep\) has started nothing.*ctx.start\(sweep\)\(\)"):
            self.act(lambda desk, ctx: ctx.start(sweep, then=desk.ended) and None)
        self.act(lambda desk, ctx: ctx.start(sweep, then=desk.ended)())
        # A function that needs arguments may be started for each of no items.
        self.act(lambda desk, ctx: list(map(ctx.start(charge), [])))
        self.assertEqual(self.results(), ["ok: 1"])

    def test_an_event_after_the_end_raises(self):
        kept = []

        @chatroom.task
        def leak(task):
            kept.append(task)

        self.act(lambda desk, ctx: ctx.start(leak)())
        self.assertRaisesRegex(RuntimeError, "leak emitted an event after its end", kept[0].emit, 1)

    def test_a_wrong_definition_is_explained(self):
        def plain(task): ...
        def nameless(amount): ...
        def typed(task, value: object, file: open): ...
        def streams(task):
            yield

        for message, define in {
            "plain: attempts: expected an integer from 1 .* got 0": lambda: chatroom.task(attempts=0)(plain),
            "plain: concurrency: .* to 4096, got 5000": lambda: chatroom.task(concurrency=5000)(plain),
            "plain: timeout: expected 0.001 to .* got 0": lambda: chatroom.task(timeout=0)(plain),
            "plain: backoff: .* got '1s'": lambda: chatroom.task(backoff="1s")(plain),
            r"nameless: expected the parameters \(task": lambda: chatroom.task(nameless),
            r"typed\(file\)": lambda: chatroom.task(typed),
            "streams: .* task.emit": lambda: chatroom.task(streams),
            "<lambda>: expected a name": lambda: chatroom.task(lambda task: None),
            "on 3: expected a function": lambda: chatroom.task(3),
        }.items():
            with self.subTest(message):
                self.assertRaisesRegex((TypeError, ValueError), message, define)

    def test_a_mistake_fails_its_call(self):
        naive = NEW_YEAR.replace(tzinfo=None)
        wrapped = functools.wraps(charge)(lambda task: None)

        def namesake():
            @chatroom.task
            def charge(task): ...

            return charge

        self.start()
        for message, mistake in {
            "print: expected a function whose first decorator": lambda desk, ctx: ctx.start(print),
            "charge: expected a function whose first decorator": lambda desk, ctx: ctx.start(wrapped),
            "are both the task charge": lambda desk, ctx: ctx.start(namesake()),
            "charge.amount: missing": lambda desk, ctx: ctx.start(charge)(),
            "ctx.start: delay: expected 0 to .* got -1": lambda desk, ctx: ctx.start(charge, delay=-1),
            "ctx.send: name: expected a string": lambda desk, ctx: ctx.send(Desk, "b", name=""),
            "timeout=5 without `then`": lambda desk, ctx: ctx.send(Desk, "b", timeout=5),
            r"ctx.at: .* time zone.* got datetime.datetime\(2030": lambda desk, ctx: ctx.at(naive),
            r"ctx.at: .* got datetime.date\(": lambda desk, ctx: ctx.at(NEW_YEAR.date()),
            r"ctx.every: .*'0 25 \* \* \*': the hour '25' .* 0 to 23": lambda desk, ctx: ctx.every("0 25 * * *"),
            "ctx.every: .*'60000': it has 1 fields": lambda desk, ctx: ctx.every("60000"),
            "ctx.every: .* time zone.* got '../x'": lambda desk, ctx: ctx.every(60, "../x"),
            "ctx.events: last: .* got -1": lambda desk, ctx: ctx.events(last=-1),
        }.items():
            with self.subTest(message):
                self.assertRaisesRegex((TypeError, ValueError), message, self.act, mistake)


class Sends(Work):
    def test_a_result_after_the_timeout_is_dropped(self):
        self.act(lambda desk, ctx: ctx.send("Other", "b", timeout=5, then=desk.ended).get())
        self.harness.advance(5)
        self.harness.sent[0].reply(1)
        self.assertEqual([result.split(":")[0] for result in self.results()], ["timeout"])

    def test_what_a_call_sets_off_has_its_caller(self):
        def spread(desk, ctx):
            ctx.send(Desk, "a", delay=timedelta(hours=1)).note()
            ctx.after(timedelta(hours=2)).note()
            ctx.at(ctx.date + timedelta(hours=3)).note()

        self.act(spread, caller="eve")
        self.harness.advance(timedelta(days=1))
        self.assertEqual(self.results(), ["eve 01 01:00", "eve 01 02:00", "eve 01 03:00"])
        self.assertEqual(self.harness.date, NEW_YEAR + timedelta(days=1))


class Dates(Work):
    def test_a_schedule_has_its_handlers_name(self):
        for rule in ("0 8 * * *", "0 9 * * *"):
            self.act(lambda desk, ctx, rule=rule: ctx.every(rule, "Asia/Kolkata").note())
        self.harness.advance(timedelta(days=2))
        self.act(lambda desk, ctx: ctx.cancel("note"))
        self.harness.advance(timedelta(days=2))
        self.assertEqual(self.results(), [" 01 03:30", " 02 03:30"])

    def test_a_call_must_name_its_different_schedules_of_one_handler(self):
        def schedules(*specs):
            return lambda desk, ctx: [ctx.every(rule, name=name).note(text) for rule, name, text in specs]

        for second in [("0 17 * * *", None, "a"), ("0 9 * * *", None, "b")]:
            with self.assertRaisesRegex(ValueError, "ctx.every: expected a `name` for a second schedule of note"):
                self.act(schedules(("0 9 * * *", None, "a"), second))
        self.act(schedules(("0 9 * * *", None, "a"), ("0 9 * * *", None, "a"), ("0 17 * * *", "late", "b")))
        self.harness.advance(timedelta(days=1))
        self.assertEqual(self.results(), ["a", "b"])

    def test_runs_that_a_blocked_key_has_missed_fire_once(self):
        def block(desk, ctx):
            if ctx.date < NEW_YEAR + timedelta(minutes=10, seconds=20):
                raise chatroom.Retry

        self.act(lambda desk, ctx: ctx.every(60).note())
        self.act(block)
        self.harness.advance(11 * 60)
        # The first run has waited in the mailbox. The second stands for all that were missed meanwhile.
        self.assertEqual(self.results(), [" 01 00:01", " 01 00:02", " 01 00:11"])

    def test_the_dates_are_the_supervisors(self):
        def milliseconds(text):
            return wire.dump_date(datetime.fromisoformat(text), "date")

        lines = [line for line in SCHEDULES.read_text().splitlines() if line and not line.startswith("#")]
        self.assertTrue(lines)
        for line in lines:
            rule, zone, since, after, dates = (field.strip() for field in line.split("|"))
            next_date = functools.partial(schedule.next_date, rule, zone, milliseconds(since or after))
            with self.subTest(line):
                if dates == "error":
                    self.assertRaises(ValueError, next_date, milliseconds(after))
                    continue
                expected = [milliseconds(date) for date in dates.split()]
                self.assertEqual([next_date(date) for date in [milliseconds(after), *expected[:-1]]], expected)


class Hook(unittest.TestCase):
    def test_a_harness_asks_it(self):
        async def authorize(request):
            user = request.cookies.get("user") or request.headers["X-User"]
            if request.where.get("owner", user) != user:
                raise chatroom.Refused("not yours")
            return user

        ask = chatroom.Harness(Desk, authorize=authorize).authorize
        self.assertEqual(ask("call", Desk, "a", "note", headers={"x-USER": "ann"}), "ann")
        self.assertEqual(ask("events", "Desk", "a", headers={"Cookie": 'odd; j={"a": 1}; user="bob"; user=c'}), "bob")
        with self.assertRaisesRegex(chatroom.Refused, "not yours"):
            ask("find", Desk, where={"owner": "bob"}, headers={"X-User": "ann"})
        self.assertRaises(KeyError, ask, "call", Desk, "a", "note")
        self.assertRaisesRegex(TypeError, "without a hook", chatroom.Harness(Desk).authorize, "call", Desk)

    def test_the_hook_gets_a_body_and_may_ask_for_a_retry(self):
        def authorize(request):
            if not request.body:
                raise chatroom.Retry("later")
            return f"{request.body.decode()} {request.arguments['a']}"

        ask = chatroom.Harness(Desk, authorize=authorize).authorize
        self.assertEqual(ask("call", Desk, body=b'{ "a": 1 }'), '{ "a": 1 } 1')
        self.assertEqual(ask("call", Desk, arguments={"a": 1}), '{"a":1} 1')
        self.assertRaisesRegex(chatroom.Retry, "^later$", ask, "events", Desk)

    def test_the_body_counts_neither_for_the_limit_nor_for_equality(self):
        arguments = {"text": '"' * 130_000}
        expected = chatroom.Request("call", "Desk", arguments=arguments)
        harness = chatroom.Harness(Desk, authorize=lambda request: str(request == expected))
        self.assertEqual(harness.authorize("call", Desk, arguments=arguments), "True")
