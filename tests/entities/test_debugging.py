"""Debugging with `chatroom test`: the application's output, the debugger, and reports without internal marks."""

import contextlib
import os
import pty
import select
import shutil
import subprocess
import sys

from test_report import ACT, Command
from tests.support import ROOT
from tests.support.entities import TIMEOUT

NOISY = """
def act(self, ctx, luck: int):
    print("out", luck)
    logging.error("err %d", luck)
    print("open", end="")
    assert luck
"""
LUCK = """
import logging, random
print("loading")
testing.workload(lambda client: client.get(Thing, "ann").act(random.randrange(%d, 9)))
"""
STOPPING = """
def act(self, ctx):
    self.count += 4100
    print("before")
    %s
    raise ValueError("wrong total")
"""


class Output(Command):
    def test_a_pass_is_quiet_unless_capturing_is_off(self):
        self.write(NOISY, LUCK % 1)
        self.assertRegex(self.shell("chatroom test app.py --seeds 2"), "^no violation")
        self.assertRegex(self.shell("chatroom test app.py --seeds 2 -s 2>/dev/null"), r"^loading\nout \d\nopenout")

    def test_a_failure_shows_the_output_of_the_shrunk_run_alone(self):
        self.write(NOISY, LUCK % 0)
        report, _ = self.fail_and_replay("chatroom test app.py")
        self.assertRegex(report, r"^seed \d+ violates")
        self.assertEqual(report.partition("output of this run:\n")[2], "  out 0\n  ERROR:root:err 0\n  open\n")

    def test_a_crash_or_a_hang_shows_its_last_words(self):
        self.write("def act(self, ctx): raise KeyError")
        hint = self.shell("chatroom test app.py --hang-after 2s", 1).partition("replay: ")[2]
        for ending in ("os._exit(1)", "os.read(os.pipe()[0], 1)"):
            self.write(f"def act(self, ctx): print('last words'); {ending}")
            self.assertIn("output of this run:\n  last words\n", self.shell(hint, 1))

    def test_a_report_has_no_marks(self):
        self.write("""
            def act(self, ctx, rows: list[Row]) -> list[Row]:
                ctx.publish(rows)
                ctx.send(Thing, "bob").wait(rows)
                return rows
            def wait(self, ctx, rows: list[Row]): raise chatroom.Retry("later")
            """, 'testing.workload(lambda client: client.get(Thing, "ann").act([Row(size=1)]))')
        app = self.folder / "app.py"
        row = "import pydantic\nclass Row(pydantic.BaseModel):\n    size: int\n    colour: str = 'red'\n"
        app.write_text(row + app.read_text())
        report = self.shell("COLUMNS=300 chatroom test app.py", 1)
        self.assertIn('act(rows=[{"size":1,"colour":"red"}])', report)
        self.assertNotRegex(report, r'\$typed|" +:')
        self.assertRegex(next(self.folder.glob("sim-failures/*")).read_text(), r'" +:.*\$typed')

    def test_submodules_load_on_first_use(self):
        check = "import chatroom, sys; assert 'asyncio' not in sys.modules; chatroom.aio.Store; chatroom.testing.mock"
        self.shell(f'{sys.executable} -c "{check}; assert not hasattr(chatroom, \'other\')"')


class Debugger(Command):
    def replay(self, hint, commands, status):
        """Types each command at a prompt, and returns what the terminal has shown."""
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        with subprocess.Popen(["bash", "-c", f"exec {hint}"], cwd=self.folder, env=self.environment,
                              stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True) as process:
            os.close(theirs)
            shown, typed = b"", 0
            try:
                with contextlib.suppress(OSError):
                    while select.select([ours], [], [], TIMEOUT)[0] and (more := os.read(ours, 4096)):
                        shown += more
                        if shown.count(b"(Pdb) ") > typed:
                            os.write(ours, commands[typed].encode() + b"\n")
                            typed += 1
                self.assertEqual((process.wait(TIMEOUT), typed), (status, len(commands)), shown)
            finally:
                process.kill()
        return shown.decode()

    def test_a_breakpoint_stops_only_in_a_replay_on_a_terminal(self):
        for stop in ("breakpoint()", "import pdb; pdb.set_trace()"):
            with self.subTest(stop):
                self.write(STOPPING % stop)
                report, hint = self.fail_and_replay("chatroom test app.py --seeds 1")
                self.assertRegex(" ".join(report.split()), "only in a replay: run .*--replay FILE` on a terminal")
                shown = self.replay(hint, ["p self.count + 42", "c"], 1)
                self.assertRegex(shown, r"(?s)before.*act\(\).*4142.*violates no-exception.*wrong total")
        self.assertIn("ended in the debugger", self.replay(hint, ["q"], 2))
        self.assertIn("wrong total", self.shell(f"sed -i 's/import pdb.*/breakpoint()/' app.py; PYTHONBREAKPOINT=0 {hint}", 1))

    def test_waiting_at_the_prompt_is_no_hang(self):
        self.write(STOPPING % "breakpoint()")
        hint = self.shell("chatroom test app.py --seeds 1 --hang-after 2s", 1).partition("replay: ")[2]
        wait = "!__import__('select').select([], [], [], 0.8)"
        self.assertIn("wrong total", self.replay(hint, [wait, wait, wait, "c"], 1))

    def test_a_confined_rehearsal_stops_in_one_run_and_not_in_the_survey(self):
        shutil.copytree(ROOT / "tests/released/2b7bf95/entities-backup", self.folder, dirs_exist_ok=True)
        shutil.copy(self.folder / "post.py", self.folder / "before.py")
        tests = """if True:
            from chatroom import testing
            from post import Box
            testing.workload(lambda client: client.get(Box, 'ann').add(1))
            @testing.invariant(Box)
            def is_poor(box):
                if box.coins == 83:
                    pass
                    assert False
            """
        (self.folder / "test_post.py").write_text(tests)
        command = "chatroom test post.py --old before.py --from post.backup --jobs 1"
        hint = self.shell(f"{command} --seeds 1", 1).partition("replay: ")[2].strip()
        (self.folder / "test_post.py").write_text(tests.replace("pass", "breakpoint()"))
        shown = self.replay(f"{hint} --from post.backup", ["p box.coins * 2", "c"], 1)
        self.assertRegex(shown, "(?s)166.*violates is_poor: assert False")

    def test_a_breakpoint_at_import_is_explained(self):
        self.write("def act(self, ctx): ...", ACT + "breakpoint()")
        self.assertIn("a breakpoint can't stop an import", self.shell("chatroom test app.py", 2))
