"""`chatroom test`: its built-in properties, its handling of time, and its reports."""

import subprocess
import tempfile
import textwrap
import unittest
from pathlib import Path

from support import ENVIRONMENT, PROGRAM, TIMEOUT

HEAD = """\
import os
import chatroom
from chatroom import testing

testing.workload(lambda client: client.get(Thing, "ann").act())

@chatroom.entity
class Thing:
    count: int = 0
    padding: str = 60 * "x"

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
        done = subprocess.run([PROGRAM, "test", "app.py", *options], cwd=self.folder, env=ENVIRONMENT, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=3 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def call_once(self, status, end):
        call = r'at 0 say 0/0 "call\tThing\tann\tact\t{}"'
        (self.folder / "one.plan").write_text(f"chatroom-plan 1\nseed 1\nhosts 1\nend {end}\n{call}\n")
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
        self.assertIn("2 calls", self.expect(0, *replay))
        self.write("def renamed(self, ctx): ...")
        self.assertIn('the test calls Thing("ann").act()', self.expect(2, *replay))

    def test_seeds_are_a_count_or_a_range(self):
        self.write("def act(self, ctx): self.count += 1")
        self.assertEqual(self.expect(0, "--seeds", "2"), self.expect(0, "--seeds", "0..2", "--hang-after", "1m"))
        self.write("def act(self, ctx): raise KeyError(7)")
        report = self.expect(1, "--seeds", "5..7")
        self.assertIn("seed 5 violates", report)
        self.assertEqual(self.expect(1, "--first-seed", "5", "--seeds", "2"), report)
        self.assertIn("both name the first seed", self.expect(2, "--first-seed", "5", "--seeds", "5..7"))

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


if __name__ == "__main__":
    unittest.main()
