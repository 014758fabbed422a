"""`chatroom test`: its built-in properties, its handling of time, and its reports."""

import subprocess
import tempfile
import textwrap
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, program
from tests.support.entities import TIMEOUT, without_progress

HEAD = """\
import datetime
import os
import chatroom
from chatroom import testing

testing.workload(lambda client: client.get(Thing, "ann").act())

@chatroom.entity
class Thing:
    count: int = 0
    padding: str = 60 * "x"

"""
TASK = """
@chatroom.task(attempts=2)
def work(task):
    task.emit(task.attempt)
"""
GRID = """\
name = "shop"
server = [{ id = 0, listen = "127.0.0.1:3000", clients = "127.0.0.1:10000" }]

[agent.Thing]
type = "entity"
routes.prices = "store"

[agent.store]
type = "kv"
"""


class Simulator(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def write(self, handlers, rest=""):
        handlers = textwrap.indent(textwrap.dedent(handlers), "    ")
        (self.folder / "app.py").write_text(f"{HEAD}{handlers}\n{rest}\n")

    def expect(self, status, *options):
        done = subprocess.run([program(), "test", "app.py", *options], cwd=self.folder, env=ENVIRONMENT, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=3 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return without_progress(done.stdout)

    def call_once(self, status, end=10**9, fault=None):
        directives = [r"call\tThing\tann\tact\t{}"]
        if fault:
            directives.append(rf"{fault}\ttask-work\tann\twork")
        lines = "".join(f'at 0 say 0/0 "{directive}"\n' for directive in directives)
        phases = f"warm-up 0\ntrouble 0\nheal 0\nend {end}\n"
        (self.folder / "one.plan").write_text(f"chatroom-plan 1\nseed 1\nhosts 1\n{phases}{lines}")
        return self.expect(status, "--replay", "one.plan")

    def test_a_failure_is_shrunk_repeatable_and_replayed_until_it_is_fixed(self):
        invariant = "@testing.invariant(Thing)\ndef small(thing): assert thing.count < 2"
        self.write("def act(self, ctx): self.count += 1", invariant)
        report = self.expect(1)
        self.assertEqual(self.expect(1), report)
        verdict, first, second, command = report.splitlines()
        self.assertIn("seed 0 violates small", verdict)
        self.assertIn('Thing("ann").act() -> state {"count":2,…}', second)
        replay = command.split()[-2:]
        self.assertEqual(self.expect(1, *replay).splitlines(), [verdict, first, second])
        self.write("def act(self, ctx): self.count = 1", invariant)
        self.assertIn("2 calls", self.expect(0, *replay, "--deny-warnings"))
        self.write("def act(self, ctx): self.count += 1")
        self.assertIn("saved for the invariant small", self.expect(1, *replay, "--deny-warnings"))
        self.write("def renamed(self, ctx): ...")
        self.assertIn('the test calls Thing("ann").act()', self.expect(2, *replay))

    def test_a_failure_does_not_shrink_to_a_poll_that_only_needs_more_rounds(self):
        handlers = """
            def act(self, ctx): self.count = 1; ctx.after(60, name="poll").poll(70)
            def abort(self, ctx): ctx.cancel("poll")
            def tick(self, ctx): ctx.after(7 * 24 * 3600, name="tick").tick()
            def poll(self, ctx, left: int):
                self.count = min(left, 1)
                if left:
                    ctx.after(60, name="poll").poll(left - 1)
            """
        invariant = "testing.at_rest(lambda world: not any(thing.count for thing in world.states(Thing).values()))"
        for endless in ("", 'client.get(Thing, "bob").tick(), '):
            self.write(handlers, invariant)
            file = self.folder / "app.py"
            calls = f'({endless}client.get(Thing, "ann").act(), client.get(Thing, "ann").abort())'
            file.write_text(file.read_text().replace('client.get(Thing, "ann").act()', calls))
            self.assertIn("abort()", self.expect(1, "--seeds", "3", "--jobs", "1"))

    def test_seeds_are_a_count_or_a_range(self):
        self.write("def act(self, ctx): self.count += 1")
        self.assertEqual(self.expect(0, "--seeds", "2"), self.expect(0, "--seeds", "0..2", "--hang-after", "1m"))
        self.write("def act(self, ctx): raise KeyError(7)")
        self.assertIn("seed 5 violates", self.expect(1, "--seeds", "5..7"))

    def test_built_in_properties(self):
        for name, body in {
            "no-exception": "raise KeyError(7)",
            "no-crash": "os._exit(3)",
            "stuck": "raise chatroom.Retry('down')",
            "progress": "ctx.defer()",
            "routes": "ctx.ask('prices', 'get tea')",
            "no-hang": "os.read(os.pipe()[0], 1)",
        }.items():
            with self.subTest(name):
                self.write(f"def act(self, ctx): {body}")
                report = self.expect(1, "--hang-after", "2" if name == "no-hang" else "60")
                self.assertIn(f"violates {name}:", report)
                self.assertEqual(report.count(" client "), 1, report)

    def test_endless_sends_are_reported(self):
        self.write("def act(self, ctx): ctx.send(Thing, 'ann').act()")
        self.assertRegex(self.call_once(1, end=10**9), r"(?s)violates comes-to-rest.*more lines")

    def test_periodic_timers_end(self):
        for seconds in (0.01, 86400):
            with self.subTest(seconds):
                self.write(f"def act(self, ctx): self.count += 1; ctx.after({seconds}, name='tick').act()",
                           "testing.at_rest(lambda world: world.states(Thing)['ann'].count > 50)")
                self.expect(0, "--seeds", "1")

    def test_a_finite_chain_runs_to_its_end_however_many_years_it_takes(self):
        month = "datetime.timedelta(days=30)"
        handlers = """
            def act(self, ctx): self.pay(ctx, {rounds})
            def pay(self, ctx, left: int):
                self.count += 1
                ctx.cancel("next") if left == 1 else {again}
            """
        paid = "testing.at_rest(lambda world: sum(thing.count for thing in world.states(Thing).values()) == {})"
        for rounds, again in [
            (360, f"ctx.after({month}).pay(left - 1)"),
            (70, f"ctx.at(ctx.date + {month}).pay(left - 1)"),
            (130, f"ctx.send(Thing, str(left % 2), delay={month}).pay(left - 1)"),
            (12, "ctx.every('0 9 1 * *', name='next').pay(1 if self.count == 11 else 2)"),
        ]:
            with self.subTest(again):
                self.write(handlers.format(rounds=rounds, again=again), paid.format(rounds))
                self.call_once(0)

    def test_a_long_chain_that_ends_wrongly_is_told_to_its_end(self):
        self.write("""
            def act(self, ctx):
                self.count += 1
                if self.count < 520: ctx.after(86400, name="next").act()
            """, "testing.at_rest(lambda world: world.states(Thing)['ann'].count == 521)")
        report = self.call_once(1)
        self.assertIn('"count":520', report)
        self.assertNotIn("endless", report)

    def test_a_late_fault_in_a_chain_is_found_although_its_first_rounds_pass(self):
        self.write("""
            def act(self, ctx):
                if not self.count: self.pay(ctx, 1)
            @chatroom.internal
            def pay(self, ctx, month: int):
                self.count += 2 if month == 60 else 1
                if month < 72: ctx.after(30 * 86400).pay(month + 1)
            """, "@testing.invariant(Thing)\ndef fair(thing): assert thing.count <= 72")
        self.assertIn("timers that seemed endless were dropped", self.expect(0, "--seeds", "1..2"))
        self.assertIn("violates fair", self.expect(1, "--seeds", "1"))
        self.assertIn("violates fair", self.expect(1, "--replay", "sim-failures/app-seed-0.plan"))

    def test_a_reply_may_wait_for_days(self):
        self.write("""
            def act(self, ctx):
                self.count += 1
                ctx.after(3 * 86400).answer(ctx.defer())

            def answer(self, ctx, caller: str):
                ctx.reply(caller, None)
            """, "testing.at_rest(lambda world: world.states(Thing)['ann'].count == len(world.calls(Thing, 'act')))")
        self.expect(0, "--seeds", "2")

    def test_a_timer_overtakes_a_slow_handler(self):
        self.write("""
            def act(self, ctx):
                ctx.after(1800, name="timeout").expire()
                ctx.send(Thing, "bob", then=self.worked).work()

            def work(self, ctx): ...
            def worked(self, ctx, result: chatroom.Result[None]): ctx.cancel("timeout")
            def expire(self, ctx): raise TimeoutError
            """)
        self.assertRegex(self.expect(1), r'(?s)Thing\("bob"\).work\(\) is slow.* timer ')

    def test_attempts_meet_the_faults_of_a_plan(self):
        for fault, story in {
            None: r'task +attempt 1 of work\(\) for "ann" -> emits 1; null\n.*worked\(\) with null',
            "repeat": r"attempt 1 .* is lost with its supervisor.*attempt 2 .* with null",
            "crash": r"attempt 2 of work\(\) for .ann. crashes its worker.* with failed",
            "timeout": r"attempt 2 of work\(\) for .ann. times out\n +12\d\d\.\d+s +callback .* with timeout",
        }.items():
            with self.subTest(fault):
                self.write("""
                    def act(self, ctx): ctx.start(work, then=self.worked)()
                    def worked(self, ctx, result: chatroom.Result[None]): ...
                    """, TASK + "testing.at_rest(lambda world: False)")
                self.assertRegex(self.call_once(1, fault=fault), "(?s)" + story)

    def test_a_task_that_has_failed_may_have_had_its_effect(self):
        self.write("""
            def act(self, ctx): ctx.start(work, then=self.worked)()
            def worked(self, ctx, result: chatroom.Result[None]): self.count += not result.ok
            """, TASK + "testing.invariant(Thing)(lambda thing: thing.count == 0)")
        report = self.expect(1)
        self.assertEqual(report.count(" client "), 1, report)
        self.assertEqual(self.expect(1, *report.split()[-2:]), report.partition("replay: ")[0])

    def test_a_timer_cancels_a_slow_task(self):
        self.write("""
            def act(self, ctx):
                ctx.start(work, name="work", then=self.worked)()
                ctx.after(0.1).expire()

            def expire(self, ctx): ctx.cancel("work")
            def worked(self, ctx, result: chatroom.Result[None]): assert result.ok
            """, TASK)
        story = r"(?s)is slow.*emits 1.*cancels work\(\).* cancel +attempt 1 .* with cancelled"
        self.assertRegex(self.call_once(1, fault="slow"), story)

    def test_a_date_is_reached_days_ahead(self):
        self.write("""
            def act(self, ctx): ctx.at(ctx.date + datetime.timedelta(days=3)).expire()
            def expire(self, ctx): raise TimeoutError
            """)
        story = r"(?s)plans expire for 2030-01-04T00:00:0.*3d 00:00 +date +Thing.* for 2030-01-04T00:00:0"
        self.assertRegex(self.call_once(1), story)

    def test_a_schedule_fires_a_few_times_or_until_its_reply(self):
        handlers = """
            def act(self, ctx):
                ctx.every("0 9 * * *", zone="Europe/Berlin").tick()
                %s

            def tick(self, ctx):
                assert (ctx.date.day, ctx.date.hour) == (self.count + 1, 8)
                self.count += 1
                if self.count == 5:
                    ctx.reply(self.padding, None)
            """
        for waits, count in [("", 3), ("self.padding = ctx.defer()", 5)]:
            with self.subTest(count):
                self.write(handlers % waits, f"testing.at_rest(lambda w: w.states(Thing)['ann'].count == {count})")
                self.call_once(0)

    def test_a_task_that_keeps_starting_itself_later_ends(self):
        self.write("""
            def act(self, ctx): ctx.start(work, delay=3600, then=self.worked)()
            def worked(self, ctx, result: chatroom.Result[None]): self.act(ctx)
            """, TASK + "testing.at_rest(lambda world: world.events(Thing, 'ann') == 50 * [1])")
        self.call_once(0)

    def test_handlers_queries_and_invariants_see_maps(self):
        self.write("""
            items: chatroom.Map[str] = chatroom.Map()

            def act(self, ctx):
                assert len(self.items) == len(ctx.events()) == self.count
                self.items[str(self.count)] = ctx.caller
                self.count += 1
                ctx.publish(self.count)

            @chatroom.query
            def look(self, ctx): assert len(self.items) == len(ctx.events()) == self.count
            """, textwrap.dedent("""
            testing.workload(lambda client: client.get(Thing, "ann").look())
            testing.workload(lambda client: client.get(Thing, "ann", caller="una").act())
            testing.invariant(Thing)(lambda thing: len(thing.items) == thing.count)
            testing.at_rest(lambda world: "una" in world.states(Thing)["ann"].items.values())
            """))
        self.expect(0, "--seeds", "3")

    def test_entities_ask_the_agents_of_a_grid_file(self):
        self.write("""
            def act(self, ctx): ctx.ask("prices", "cas tea - 5", then=self.stored)
            def stored(self, ctx, result: chatroom.Result[str]): self.count += result.value == "ok"
            """, "testing.at_rest(lambda world: world.states(Thing)['ann'].count == 1)")
        (self.folder / "grid.toml").write_text(GRID)
        self.expect(0, "--seeds", "2", "--grid", "grid.toml")

    def test_unusable_input_is_no_violation(self):
        self.assertIn("cannot test app.py", self.expect(2))
        self.write("def act(")
        self.assertIn("SyntaxError", self.expect(2))
        self.write("def act(self, ctx): ...")
        self.assertIn("chatroom-plan", self.expect(2, "--replay", "app.py"))
        self.assertIn("before the entities are at rest", self.call_once(2, end=1))
