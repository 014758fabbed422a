"""The command line of `chatroom test`, and what it prints: revisions, jobs, summaries, stories and hints."""

import os
import pty
import re
import shutil
import signal
import struct
import subprocess
import tempfile
import termios
import textwrap
import unittest
from fcntl import ioctl
from pathlib import Path

from tests.support import ENVIRONMENT, ROOT, program
from tests.support.disks import MIB, SmallDisks
from tests.support.entities import TIMEOUT, until, without_progress

HEAD = """\
import os
import chatroom
from chatroom import testing

@chatroom.entity
class Thing:
    count: int = 0
    note: str = ""

"""
ACT = '\ntesting.workload(lambda client: client.get(Thing, "ann").act())\n'
REMINDER = """
def act(self, ctx): ctx.after(3600).remind()
def remind(self, ctx): self.count += 1
"""


class Command(unittest.TestCase):
    def setUp(self):
        top = tempfile.TemporaryDirectory()
        self.addCleanup(top.cleanup)
        self.folder, self.temporary = Path(top.name, "work"), Path(top.name, "temporary")
        self.folder.mkdir()
        self.temporary.mkdir()
        self.environment = dict(ENVIRONMENT, TMPDIR=str(self.temporary), PYTHONPATH=str(ROOT / "python"),
                                PATH=os.pathsep.join([str(program().parent), *os.get_exec_path()]))
        self.environment.pop("COLUMNS", None)

    def write(self, handlers, rest=ACT, name="app.py"):
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        handlers = textwrap.indent(textwrap.dedent(handlers), "    ")
        (self.folder / name).write_text(f"{HEAD}{handlers}\n{textwrap.dedent(rest)}\n")

    def shell(self, command, status=0):
        done = subprocess.run(["bash", "-c", command], cwd=self.folder, env=self.environment, text=True, check=False,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=3 * TIMEOUT)
        self.assertEqual(done.returncode, status, done.stdout)
        self.assertEqual(list(self.temporary.iterdir()), [])
        return without_progress(done.stdout)

    def fail_and_replay(self, command):
        """Returns the report of a failure and its hint, which must give that report again."""
        report, _, hint = self.shell(command, 1).partition("replay: ")
        self.assertEqual(self.shell(hint, 1), report)
        return report, hint

    def commit(self):
        self.shell("git init -q && git add -A && git -c user.name=a -c user.email=a@b.c commit -q -m 'the first'")
        return self.shell("git rev-parse HEAD").strip()


class Old(Command):
    def test_a_revision_is_run_with_what_it_imports_and_leaves_no_trace(self):
        imports = """
            import sys
            sys.path.append(os.path.dirname(__file__) + "/../common")
            import generated, settings
            """
        self.write(REMINDER, textwrap.dedent(imports) + ACT, "shop/app.py")
        self.shell("""mkdir common; echo generated.py >.gitignore; touch common/generated.py common/a.json
                      echo 'open(__file__.replace("settings.py", "a.json")).close()' >common/settings.py""")
        commit = self.commit()
        self.shell("git rm -q common/settings.py common/a.json")
        self.write("def act(self, ctx): ...", name="shop/app.py")
        index = (self.folder / ".git/index").read_bytes()
        report, hint = self.fail_and_replay("chatroom test shop/app.py --jobs 1 --old ':/the first'")
        self.assertRegex(report, r'(?s)client +old Thing\("ann"\).act.* deploy .* new Thing\("ann"\).remind')
        self.assertIn(f" --old {commit} ", hint)
        self.assertEqual((self.folder / ".git/index").read_bytes(), index)
        self.assertIn("expected --old", self.shell(hint.replace(f"--old {commit}", ""), 2))

    def test_a_revision_leaves_room_on_the_temporary_disk(self) -> None:
        disks = SmallDisks(self, self.folder.parent, "disk")
        disks.leave_free(3 * MIB)
        self.environment["TMPDIR"] = str(self.folder.parent / "disk")
        self.write(REMINDER)
        (self.folder / "data").write_bytes(bytes(2 * MIB))
        for script in "true", "git rm -q --cached data; echo data >.gitignore":
            self.shell(script)
            self.commit()
            said = self.shell(f"{' '.join(disks.prefix)} chatroom test work/app.py --old HEAD --seeds 1", 2)
            self.assertIn("which a server may need", said)

    def test_a_revision_gets_copies_of_the_files_that_git_ignores(self):
        reads = """
            for name in ("../.env", "secrets/key", "local/deep/rates.json", "linked"):
                with open(os.path.join(os.path.dirname(__file__), name), "r+") as file:
                    assert file.read() == "real\\n"
                    if not __file__.startswith(os.getcwd()):
                        file.write("changed")
            """
        self.write(REMINDER, textwrap.dedent(reads) + ACT, "shop/app.py")
        self.shell("""printf '%s\\n' .env key local/ linked '*.log' >.gitignore; mkdir -p shop/secrets shop/local/deep
                      echo real | tee .env shop/secrets/key shop/local/deep/rates.json ../far; ln -s ../../far shop/linked""")
        self.commit()
        self.shell("sed -i 's/+= 1/+= 2/' shop/app.py")
        # Without a private copy, the old code could otherwise not write to its checkout.
        self.assertIn("the old code had", self.shell("chatroom test shop/app.py --old HEAD --seeds 2 --share .."))
        self.assertEqual(self.shell("cat .env shop/secrets/key shop/local/deep/rates.json ../far"), 4 * "real\n")
        # A log that grows meanwhile is no change of the code.
        self.write(REMINDER, ACT + "with open('app.log', 'a') as log: log.write('loaded')", "shop/app.py")
        self.shell("touch app.log")
        self.commit()
        self.assertIn("the same code", self.shell("chatroom test shop/app.py --old HEAD --seeds 1 --share .", 1))

    def test_a_file_may_have_moved_and_is_named_as_in_git(self):
        self.write(REMINDER, "raise KeyError(7)", "before.py")
        commit = self.commit()
        self.write(REMINDER)
        self.assertIn("--old REVISION:PATH", self.shell("chatroom test app.py --old HEAD", 2))
        said = self.shell("chatroom test app.py --old HEAD:before.py", 2)
        self.assertIn(f'File "{commit[:8]}:before.py"', said)
        self.assertNotIn(str(self.temporary), said)
        self.assertIn("no such file, and no such revision", self.shell("chatroom test app.py --old typo", 2))

    def test_a_folder_wins_over_a_revision(self):
        self.write(REMINDER)
        self.commit()
        self.write(REMINDER.replace("+= 1", "+= print('from the folder') or 1"), name="HEAD/app.py")
        self.write(REMINDER + "def extra(self, ctx): ...")
        said = self.shell("chatroom test app.py --old HEAD --rollback --seeds 3 --jobs 1 -s --accept handler-never-succeeds")
        self.assertIn("from the folder", said)
        self.assertRegex(said, r"the old code had [1-9]\d* of these runs, and the new code [1-9]")
        self.assertIn("accepted: handler-never-succeeds:Thing.extra\n", said)

    def test_the_same_code_excuses_nothing(self):
        self.write(REMINDER)
        self.commit()
        for old, label, status in [("HEAD", "error: not judged", 1), ("app.py", "note", 0)]:
            said = self.shell(f"chatroom test app.py --old {old} --seeds 1", status)
            self.assertIn(f"{label}: --old names the same code", said)
            self.assertNotIn('accept("same-code")', said)
        self.assertNotIn("old code", self.shell("chatroom test app.py --old HEAD --seeds 2", 1))
        self.write(REMINDER + "# changed")
        self.assertNotIn("the same code", self.shell("chatroom test app.py --old HEAD --seeds 1"))

    def test_an_executable_has_no_revisions(self):
        self.assertIn("build the old revision", self.shell("chatroom test /bin/sh --old HEAD", 2))


class Backup(Command):
    def test_the_summary_says_how_much_has_run_and_a_failure_needs_no_backup(self):
        shutil.copytree(ROOT / "tests/released/2b7bf95/entities-backup", self.folder, dirs_exist_ok=True)
        tests = self.folder / "test_post.py"
        tests.write_text("from chatroom import testing\nfrom post import Box\n"
                         "testing.workload(lambda client: client.get(Box, 'ann').add(1))\n")
        command = "chatroom test post.py --from post.backup --seeds 1 --horizon 2d"
        gaps = "handler-never-succeeds", "not-checked-at-rest", "entities-left-out", "shapes-left-out"
        said = self.shell(" --accept ".join([command, *gaps]))
        self.assertRegex(said, r"surveyed the backup's 1\d\d entities with [1-9]\d* pieces of pending work\n"
                               r"  sampled [1-9]\d* entities with .*, and ran them 2d ahead")
        tests.write_text(tests.read_text() + "testing.invariant(Box)(lambda box: box.coins != 83)")
        report, _, hint = self.shell(command, 1).partition("replay: ")
        self.assertIn('backup  Box("k82") has state {"coins":83,', report)
        self.assertEqual([plan.stat().st_mode & 0o077 for plan in self.folder.glob("sim-failures/*")], [0])
        (self.folder / "post.backup").unlink()
        self.assertIn('Box("k82")', self.shell(hint, 1))
        self.assertIn("is not a backup", self.shell("chatroom test post.py --from post.py", 2))

    def test_the_calls_of_a_session_are_tried_on_real_entities(self):
        shutil.copytree(ROOT / "tests/released/2b7bf95/entities-backup", self.folder, dirs_exist_ok=True)
        (self.folder / "test_post.py").write_text(textwrap.dedent("""
            from chatroom import testing
            from post import Box
            testing.invariant(Box)(lambda box: box.coins not in range(7002, 7100))
            @testing.workload
            async def saver(client):
                await client.get(Box, "mine").add(7000)
            """))
        report, _ = self.fail_and_replay("chatroom test post.py --from post.backup --seeds 1 --horizon 1m")
        self.assertRegex(report, r'(?s)backup +Box\("(?!mine).*add\(\w+=7000\)')

    def test_a_horizon_needs_a_backup_and_has_a_limit(self):
        self.assertIn("--from", self.shell("chatroom test app.py --horizon 2d", 2))
        self.assertIn("at most 3650d", self.shell("chatroom test app.py --from app.backup --horizon 3651d", 2))


class Jobs(Command):
    def test_the_output_does_not_depend_on_their_number(self):
        handlers = "def act(self, ctx, luck: int): print(ctx.id); assert luck"
        rest = """
            import random
            print("loading")
            testing.workload(lambda client: client.get(Thing, "ann").act(random.randrange(%d, 30)))
            """
        for status, least in [(0, 1), (1, 0)]:
            self.write(handlers, rest % least)
            alone = self.shell("chatroom test app.py -s --seeds 4 --jobs 1", status)
            self.assertEqual(self.shell("chatroom test app.py -s --seeds 4 --jobs 3", status), alone)
            self.assertEqual(alone.count("loading"), 1)
        self.write(handlers, "raise KeyError(7)")
        self.assertEqual(self.shell("chatroom test app.py --jobs 3", 2).count("KeyError: 7"), 1)

    def test_by_default_one_process_runs_all_seeds_so_that_they_may_share_files(self):
        self.write("def act(self, ctx): ...", ACT + "open(f'{os.getpid()}.pid', 'w').close()")
        self.shell("chatroom test app.py --seeds 4 --share .")
        self.assertEqual(len(list(self.folder.glob("*.pid"))), 1)

    def test_long_work_shows_progress_and_a_signal_leaves_nothing_behind(self):
        self.write("def act(self, ctx): open(f'{os.getpid()}.pid', 'w').close(); os.read(os.pipe()[0], 1)")
        self.commit()
        command = [program(), "test", "app.py", "--old", "HEAD", "--jobs", "9", "--seeds", "2", "--hang-after", "1h"]
        command += ["--share", "."]
        with subprocess.Popen(command, cwd=self.folder, env=self.environment, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            try:
                until(lambda: len(list(self.folder.glob("*.pid"))) == 2, "both workers hang")
                self.assertTrue(any(line.startswith("progress: running seeds, 0 of 2") for line in process.stderr))
            finally:
                process.terminate()
            self.assertEqual(process.communicate(timeout=TIMEOUT)[0], "")
        self.assertEqual(process.returncode, -signal.SIGTERM)
        self.assertEqual(list(self.temporary.iterdir()), [])
        for file in self.folder.glob("*.pid"):
            # A worker's fork dies after its parent, and a container may never reap it.
            until(lambda pid=file.stem: not Path(f"/proc/{pid}/cwd").exists(), "the worker has ended")


class Report(Command):
    def test_a_failing_seed_is_named_before_it_is_shrunk(self):
        self.write("def act(self, ctx): 1 / 0")
        command = [program(), "test", "app.py", "--seeds", "3..5"]
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, text=True, capture_output=True, check=False)
        self.assertIn("progress: shrinking seed 3, which failed no-exception\n", done.stderr)

    def test_a_handler_that_is_always_late_fails_once_the_call_timeout_is_known(self):
        self.write("def act(self, ctx): time.sleep(45)", ACT + "import time")
        test = "chatroom test app.py --seeds 4"
        self.assertIn("warning: Thing.act keeps sleeping past the default call timeout", self.shell(test))
        self.assertNotIn("call timeout", self.shell(f"{test} --call-timeout 1m"))
        self.assertIn("violates stuck", self.shell(f"{test} --call-timeout 30s", 1))
        self.write("def act(self, ctx): ...", name="before.py")
        self.assertIn("violates stuck", self.shell(f"{test} --old before.py", 1))

    def test_a_handler_that_sleeps_for_ever_is_stuck_at_any_call_timeout(self):
        self.write("def act(self, ctx): [time.sleep(1) for _ in iter(int, 1)]", ACT + "import time")
        self.assertIn("violates stuck", self.shell("chatroom test app.py --seeds 1", 1))
        self.write("def act(self, ctx): [time.sleep(0.1) for _ in range(600)]", ACT + "import time")
        self.assertIn("keeps sleeping", self.shell("chatroom test app.py --seeds 1"))

    def test_a_refusal_in_the_only_seed_gives_its_reason(self):
        self.write("""
            texts = __import__("collections").deque()
            def act(self, ctx, text: str): self.texts.append(text)
            """, "")
        said = self.shell("chatroom test app.py --seeds 1", 2)
        self.assertRegex(said, "Thing.texts has changed.*\n.*the worker has ended the test")

    def test_the_summary_says_what_was_not_tested(self):
        self.write("""
            def act(self, ctx): pay(); ctx.start(work)()
            def deny(self, ctx): raise chatroom.Refused("no")
            @chatroom.internal
            def idle(self, ctx): mail()
            """, """
            def pay(): ...
            def mail(): ...
            @chatroom.task(attempts=1)
            def work(task): raise TimeoutError
            @chatroom.task
            def rest(task): ...
            testing.mock("app.pay")(lambda: None)
            testing.mock("app.mail")(lambda: None)
            testing.workload(lambda client: (client.get(Thing, "ann").act(), client.get(Thing, "bob").deny()))
            testing.at_rest(lambda world: True)
            """)
        accept = "--accept handler-never-succeeds --accept task-never-succeeds"
        said, _, warning = self.shell(f"COLUMNS=200 chatroom test app.py --seeds 2 {accept}").partition("warning: ")
        self.assertRegex(warning, "^the task work failed although no mock did: TimeoutError")
        first, *facts = said.splitlines()
        calls, refused = re.match(r"no violation in 2 seeds: (\d+) calls \((\d+) refused\)", first).groups()
        self.assertEqual(int(calls), 2 * int(refused))
        self.assertEqual(facts, [
            "  mocks that were never called: app.mail",
            "  mocks that never failed: app.pay (declare fails=TimeoutError, or fails=False)",
            "  1 invariant evaluated (2 times)",
            ("  accepted: handler-never-succeeds:Thing.deny, handler-never-succeeds:Thing.idle, "
             "task-never-succeeds:rest, task-never-succeeds:work"),
        ])

    def test_a_mock_that_may_fail_and_a_replay_get_no_advice_that_does_not_apply(self):
        rest = 'def pay(): ...\ntesting.mock("app.pay", fails=TimeoutError)(lambda: None)' + ACT
        # A mock fails only for a handler.
        rest += "testing.at_rest(lambda world: pay())"
        self.write("def act(self, ctx): assert False\ndef idle(self, ctx): ...", rest)
        hint = self.shell("chatroom test app.py --jobs 1", 1).partition("replay: ")[2]
        self.write("def act(self, ctx): ...\ndef idle(self, ctx): ...", rest)
        self.assertNotIn("never", self.shell(hint))
        self.write("def act(self, ctx):\n    try: pay()\n    except TimeoutError: ...", rest)
        self.assertNotIn("declare", self.shell("chatroom test app.py --seeds 1"))

    def test_polling_is_folded_and_long_values_give_way_to_the_result(self):
        self.write("""
            def act(self, ctx, text: str): self.note = text; ctx.after(60).poll(text)
            def poll(self, ctx, text: str):
                self.count += 1
                assert self.count < 20, 30 * "many "
                ctx.after(60).poll(text)
            """, 'testing.workload(lambda client: client.get(Thing, 36 * "k").act(300 * "t"))')
        report = self.shell("chatroom test app.py --jobs 1", 1)
        self.assertLessEqual(max(map(len, report.splitlines())), 100, report)
        self.assertLess(report.count("\n"), 15, report)
        self.assertEqual(report.partition(" client ")[0].count("many"), 30)
        self.assertRegex(report, r'Thing\("k+…k+"\).poll\(.*\) -> state {"count":1,…}\n.*… 17 more lines: poll\n')

    def test_a_run_that_breaks_a_habit_is_not_folded_and_none_is_out_of_reach(self):
        self.write("""
            def act(self, ctx): self.note or ctx.after(60).step(1); self.note = "begun"
            def step(self, ctx, n: int):
                self.count += n != 17
                if n < 30: ctx.after(60).step(n + 1)
            """, ACT + "testing.at_rest(lambda world: all(it.count == 30 for it in world.states(Thing).values()))")
        report, hint = self.fail_and_replay("chatroom test app.py --jobs 1")
        self.assertEqual(re.findall(r"step\(n=(\d+)", report), ["1", "17", "30"])
        self.assertIn("--full", report)
        whole = self.shell(f"{hint.strip()} --full", 1)
        self.assertEqual(re.findall(r"step\(n=(\d+)", whole), [str(n) for n in range(1, 31)])
        self.assertNotRegex(whole, "more lines|--full")

    def test_the_first_line_says_which_call_waits_and_why(self):
        for body, why in [("raise chatroom.Retry('the bank is down')", "the bank is down"), ("ctx.defer()", "deferred")]:
            self.write(f"def act(self, ctx, text: str): {body}",
                       'testing.workload(lambda client: client.get(Thing, "ann").act(300 * "t"))')
            self.assertRegex(self.shell("chatroom test app.py --jobs 1", 1), rf'^seed 0 violates \w+: Thing\("ann"\).act.*{why}')

    def test_lines_fit_a_terminal(self):
        self.write("def act(self, ctx): raise KeyError(30 * 'word ')")
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        self.addCleanup(os.close, theirs)
        ioctl(ours, termios.TIOCSWINSZ, struct.pack("4H", 24, 70, 0, 0))
        subprocess.run([program(), "test", "app.py", "--seeds=1"], cwd=self.folder, env=self.environment, stdout=theirs,
                       stderr=subprocess.DEVNULL, start_new_session=True, timeout=3 * TIMEOUT, check=False)
        said = b""
        os.write(theirs, b"replay: ")
        while b"replay: " not in said:
            said += os.read(ours, 4096)
        self.assertIn(max(map(len, said.partition(b"replay: ")[0].decode().splitlines())), range(65, 71), said)


class Hints(Command):
    def test_a_hint_has_all_that_the_replay_needs(self):
        self.write("def act(self, ctx): __import__('time').sleep(5)", "", "-my app's/app.py")
        (self.folder / "-more.py").write_text("from app import Thing, testing" + ACT)
        options = "--seeds 1 --tests=-more.py --call-timeout 1500ms --hang-after 1m --failures '$HOME'"
        report, hint = self.fail_and_replay(f'''chatroom test {options} -- "-my app's/app.py"''')
        self.assertIn("violates stuck", report)
        self.assertIn(" --hang-after 60s ", hint)

    def test_the_simulator_quotes_its_plans_too(self):
        said = self.shell("chatroom sim sweep --broken twice --seeds 20 --failures='-a b'", 1)
        self.assertIn(" violates ", self.shell(re.search("^replay: (.*)", said, re.MULTILINE)[1], 1))
