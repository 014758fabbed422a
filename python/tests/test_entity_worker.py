"""The worker process, with the test as its supervisor."""

import json
import os
import py_compile
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

TIMEOUT = 90
APPLICATION = """
import asyncio, os, sys, threading, time, chatroom

released, blocked = threading.Event(), threading.Event()
crowd = threading.Barrier(300)
computing = set()

@chatroom.entity
class T:
    n: int = 0

    def add(self, ctx, by: int = 1) -> int:
        self.n += by
        return self.n

    def echo(self, ctx, value):
        return value

    def spin(self, ctx):
        while True:
            pass

    def compute(self, ctx) -> int:
        computing.add(ctx.key)
        end = time.thread_time() + 0.01
        while time.thread_time() < end:
            sum(range(500))
        computing.remove(ctx.key)
        return len(computing)

    def meet(self, ctx):
        crowd.wait()

    async def meet_async(self, ctx):
        await asyncio.to_thread(crowd.wait)

    async def block(self, ctx):
        blocked.set()
        released.wait()

    def await_block(self, ctx):
        blocked.wait()

    def release(self, ctx):
        released.set()

    def boom(self, ctx):
        raise ValueError("two\\nlines")

    def leave(self, ctx):
        sys.exit(3)

    def fork(self, ctx, how: str) -> int:
        if child := os.fork():
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        return eval(how)

    async def fork_async(self, ctx, how: str) -> int:
        return self.fork(ctx, how)

    def process(self, ctx, status: int) -> int:
        import multiprocessing
        threading.current_thread()  # As each line of `logging` does.
        child = multiprocessing.get_context("fork").Process(target=sys.exit, args=[status])
        child.start()
        child.join()
        return child.exitcode

    async def process_async(self, ctx, status: int) -> int:
        return self.process(ctx, status)

    async def process_in_executor(self, ctx, status: int) -> int:
        return await asyncio.to_thread(self.process, ctx, status)

    def hold(self, ctx):
        gate.read(1)

    async def cancelled(self, ctx):
        raise asyncio.CancelledError

    @chatroom.internal
    def hidden(self, ctx): ...

    def back(self, ctx, result: chatroom.Result[int]): ...
"""
UNRULY = """
import asyncio, dataclasses, sys, chatroom

def broken(base):
    return type("Broken", (base,), {"__str__": lambda self: 404})()

def throw(error):
    raise error

class Fields(Exception):
    def __getattr__(self, name):
        raise KeyError(name)

@dataclasses.dataclass
class Leaves:
    def __post_init__(self):
        sys.exit(4)

@chatroom.entity
class T:
    def run(self, ctx, how: str):
        eval(how)

    async def child(self, ctx, how: str):
        async def run():
            eval(how)
        await asyncio.gather(run())

    def take(self, ctx, value: Leaves): ...
"""
WORKING = """
import asyncio, atexit, sys, threading, time, chatroom

crowd = threading.Barrier(200)
lock = threading.Lock()
atexit.register(print, "the end", file=sys.stderr)

@chatroom.task
async def sleep(task):
    try:
        task.emit("asleep")
        await asyncio.to_thread(task.emit, "from a thread")
        await asyncio.sleep(3600)
    finally:
        print("stopped", task.cancelled, file=sys.stderr)

@chatroom.task
def poll(task):
    task.emit("polling")
    while not task.cancelled:
        time.sleep(0.001)
    task.emit("too late")

@chatroom.task
def meet(task):
    crowd.wait()

@chatroom.task
async def linger(task):
    await asyncio.to_thread(lambda: (task.emit("in a thread"), time.sleep(3600)))

@chatroom.entity(version=2, upgrade=lambda state, version: {"items": {"a": state["a"]}})
class T:
    items: chatroom.Map[int] = chatroom.Map()

    def get(self, ctx):
        try:
            return self.items["a"]
        except Exception:
            return "caught"

    async def get_async(self, ctx):
        return self.get(ctx)

    def spin(self, ctx):
        while True:
            pass

    def total(self, ctx, keys: list[str]):
        return sum(self.items.get(key, 0) for key in keys)

    def total_locked(self, ctx, keys: list[str]):
        with lock:
            return self.total(ctx, keys)

    async def total_in_thread(self, ctx, keys: list[str]):
        return await asyncio.to_thread(self.total, ctx, keys)

    def modules(self, ctx):
        return [name for name in sys.modules if "telemetry" in name]
"""


def attempt(function, number=1):
    return f"task\t{number}\ttask-{function}\t{function}\tid\t0\t0\ttask\t{function}\t{{}}" + "\t" * 7 + "1\t1\t1\t9\tk"


def task(handler, arguments="{}", state="", origin="client", number=1, result=""):
    fields = ["task", number, "T", f"k{number}", f"id{number}", 0, 0, origin, handler, arguments, state, result]
    return "\t".join(map(str, fields)).rstrip("\t")


class Worker(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def start(self, source=APPLICATION, hello="hello 1 T", options=(), protocol=(("CHATROOM_WORKER_PROTOCOL", "2"),)):
        file, self.log = self.folder / "app.py", self.folder / "log"
        file.write_text(source)
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(TIMEOUT)
        self.lines = self.socket.makefile(encoding="utf-8")
        with theirs, self.log.open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, *options, "-m", "chatroom._worker", file],
                stdin=theirs,
                stderr=log,
                cwd=Path(__file__).resolve().parents[1],
                env={**os.environ, "CHATROOM_WORKER": "serve", **dict(protocol)},
            )
        for cleanup in (self.socket.close, self.lines.close, self.process.wait, self.process.kill):
            self.addCleanup(cleanup)
        if hello:
            self.assertEqual(self.greet(), hello)
        elif hello is not None:
            self.assertEqual(self.ask(), hello)

    def greet(self, *lines):
        """Sends any lines, and returns the message that follows the manifest."""
        self.assertEqual(self.ask(*lines)[:10], "manifest {")
        return self.ask()

    def ask(self, *lines):
        """Sends any lines, and returns the next answer with spaces for tabs."""
        if lines:
            self.socket.sendall("\n".join([*lines, ""]).encode())
        return self.lines.readline().rstrip("\n").replace("\t", " ")

    def test_a_batch_ends_after_the_call_that_has_used_up_its_time(self):
        self.start("""
import time, chatroom

@chatroom.entity(io=False)
class T:
    n: int = 0

    def add(self, ctx, seconds: float = 0) -> int:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            pass
        self.n += 1
        return self.n
""")
        then = "\t" * 7 + "then\tid2\t0\tclient\tadd"
        first = 'done 1 return ok 1 state {"n":1}'
        self.assertEqual(self.ask(task("add", '{"seconds":0.011}') + then), first)
        # A busy machine may stop any one batch.
        answers = {self.ask(task("add") + then) for _ in range(100)}
        self.assertEqual(answers - {first}, {first + ' then id2 return ok 2 state {"n":2}'})

    def test_answers(self):
        self.start()
        long = '"' + "é\u2028" * 50_000 + '"'
        for line, answer in [
            (task("add", state='{"n":1,"new":2}'), 'done 1 return ok 2 state {"n":2,"new":2}'),
            (task("echo", f'{{"value":{long}}}'), f"done 1 return ok {long}"),
            (task("add", '{"by":"1"}'), "done 1 return invalid by: expected an integer, got '1'"),
            (task("add", '{"b\\ty":1}'), "done 1 return invalid b y: unknown field, expected by"),
            (task("add", "[]"), "done 1 return invalid arguments: expected an object"),
            (task("add", "[" * 100_000), "done 1 return invalid arguments: expected JSON"),
            (task("echo", '{"value":' + "[" * 64 + "]" * 64 + "}"), "done 1 return invalid arguments: expected at"),
            (task("hidden"), "done 1 return not-found"),
            (task("back"), "done 1 return not-found"),
            (task("__init__"), "done 1 return not-found"),
            (task("hidden", origin="timer"), "done 1 return ok null"),
            (task("back", origin="callback", result="ok\t1"), "done 1 return ok null"),
            (task("back", origin="callback", result="ok\t[]"), "again 1 result: expected an integer"),
            (task("add").replace("\tT\t", "\tOther\t"), "again 1 type: expected T, got 'Other'"),
            (task("newer", origin="entity"), "again 1 T has no handler 'newer'"),
            (task("add", '{"newer":1}', origin="entity"), "again 1 newer: unknown field"),
            (task("add", state='{"n":""}'), "again 1 the state is unreadable: T.n"),
            (task("add", state='{"$version":2}'), "again 1 the state is unreadable"),
            (task("leave"), "done 1 return failed SystemExit: 3"),
            (task("cancelled"), "done 1 return failed CancelledError"),
        ]:
            self.assertEqual(self.ask(line)[: len(answer)], answer)

    def test_a_broken_exception_or_an_exit_ends_only_its_call(self):
        self.start(UNRULY)
        for handler, how, answer in [
            ("run", "throw(broken(Exception))", "done 1 return failed Broken: <its __str__ failed>"),
            ("run", "throw(broken(chatroom.Refused))", "done 1 return refused <its __str__ failed>"),
            ("run", "throw(broken(chatroom.Retry))", "again 1 <its __str__ failed>"),
            ("run", "throw(Fields())", "done 1 return failed Fields"),
            ("child", "sys.exit(2)", "done 1 return failed SystemExit: 2"),
            ("child", "throw(KeyboardInterrupt())", "done 1 return failed KeyboardInterrupt"),
            ("child", "asyncio.get_running_loop().stop()", "done 1 return ok null"),
            ("run", "(sys.stderr.close(), 1 / 0)", "done 1 return failed ZeroDivisionError: division by zero"),
            ("run", "(setattr(sys, 'stderr', None), [][0])", "done 1 return failed AttributeError"),
        ]:
            for name in {handler, "child"}:
                # An exception is logged once for each call.
                line = task(name, f'{{"how":"{how}"}}').replace("id1", name)
                self.assertEqual(self.ask(line)[: len(answer)], answer)
        self.assertEqual(self.ask(task("take", '{"value":{}}')), "done 1 return failed SystemExit: 4")
        self.assertIn("Fields", self.log.read_text())

    def test_saved_packages_outlast_any_change_of_their_files(self):
        def write(name, text):
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

        for name in ("gone/deep/a.py", "hidden/b.py", "emptied/__init__.py"):
            write(name, "N = 1")
        imports = "from gone.deep.a import N; from hidden.b import N; from emptied import N"
        self.start(imports + APPLICATION, None, ["-Xchatroom_code=send"])
        code = self.lines.readline().rstrip("\n")
        shutil.rmtree(self.folder / "gone")
        write("hidden/__init__.py", "def (")
        (self.folder / "emptied/__init__.py").unlink()
        self.start("def (", None, ["-Xchatroom_code=receive"])
        self.assertEqual(self.greet(code), "hello 1 T")

    def test_an_exception_is_logged_once(self):
        self.start()
        for _ in range(2):
            self.assertEqual(self.ask(task("boom")), "done 1 return failed ValueError: two lines")
        self.assertRegex(self.log.read_text(), r"^error in T.boom, key 'k1', call id1:\nTraceback.*\n.*app.py.*in boom")
        self.assertEqual(self.log.read_text().count("Traceback"), 1)

    def test_an_endless_loop_holds_up_neither_its_batch_nor_the_exit(self):
        self.start()
        first = self.ask(task("release"), task("spin", number=2), task("release", number=3), "ping")
        self.assertEqual({first, self.ask(), self.ask()}, {"done 1 return ok null", "done 3 return ok null", "pong"})
        self.socket.shutdown(socket.SHUT_RDWR)
        self.assertEqual(self.process.wait(TIMEOUT), 0)

    def test_a_burst_of_computing_calls_gets_few_threads(self):
        self.start()
        answers = [self.ask(*(task("compute", number=n) for n in range(200)))] + [self.ask() for _ in range(199)]
        self.assertLess(max(int(answer.split()[-1]) for answer in answers), 40)

    def test_a_backlog_of_endless_loops_does_not_withhold_the_pong(self):
        self.start()
        self.assertEqual(self.ask(*(task("spin", number=n) for n in range(1000)), "ping"), "pong")

    def test_hundreds_of_slow_calls_run_at_once(self):
        self.start()
        for handler in ("meet", "meet_async"):
            answers = [self.ask(*(task(handler, number=n) for n in range(300)))] + [self.ask() for _ in range(299)]
            self.assertCountEqual(answers, [f"done {n} return ok null" for n in range(300)])

    def test_a_blocked_event_loop_withholds_the_pong(self):
        self.start()
        self.assertEqual(self.ask(task("block"), task("await_block", number=2)), "done 2 return ok null")
        self.assertEqual(self.ask("ping", task("await_block", number=3)), "done 3 return ok null")
        self.assertIn("pong", [self.ask(task("release", number=4)), self.ask(), self.ask()])

    def test_a_forked_child_ends_with_its_handler(self):
        self.start()
        for handler in ("fork", "fork_async"):
            for how, status in [("9", 0), ("sys.exit()", 0), ("sys.exit(5)", 5), ("sys.exit('no')", 1), ("1 / 0", 1)]:
                self.assertEqual(self.ask(task(handler, f'{{"how":"{how}"}}')), f"done 1 return ok {status}")

    def test_a_child_of_multiprocessing_has_its_own_exit_code(self):
        self.start()
        for handler in ("process", "process_async", "process_in_executor"):
            for status in (0, 5):
                with self.subTest(handler):
                    self.assertEqual(self.ask(task(handler, f'{{"status":{status}}}')), f"done 1 return ok {status}")

    def test_the_worker_ends_as_a_program_does(self):
        self.start(APPLICATION + "import atexit; atexit.register(print, 'the end', file=sys.stderr)")
        self.assertEqual(self.ask(task("cancelled"))[:6], "done 1")
        self.socket.shutdown(socket.SHUT_RDWR)
        self.assertEqual(self.process.wait(TIMEOUT), 0)
        self.assertTrue(self.log.read_text().endswith("the end\n"))

    def test_tasks_are_declined_before_stacks_exhaust_the_memory(self):
        os.mkfifo(self.folder / "gate")
        limit = "import resource; resource.setrlimit(resource.RLIMIT_DATA, (300 << 20, 300 << 20))"
        self.start(f"{APPLICATION}\n{limit}\ngate = open({str(self.folder / 'gate')!r}, 'r+b', buffering=0)")
        answers = [self.ask(*(task("hold", number=n) for n in range(200)))]
        while not answers[-1].startswith("again 199 "):
            answers.append(self.ask())
        self.assertEqual({answer.split()[-1] for answer in answers}, {"full"})
        held = 200 - len(answers)
        (self.folder / "gate").write_bytes(bytes(held))
        self.assertEqual({self.ask().split(maxsplit=2)[2] for _ in range(held)}, {"return ok null"})

    def test_modules_come_from_their_source_or_from_the_supervisor(self):
        module = self.folder / "step.py"
        module.write_text("BY = 1")
        os.utime(module, (0, 0))
        py_compile.compile(module, invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
        module.write_text("BY = 2")
        os.utime(module, (0, 0))
        self.start("import step" + APPLICATION.replace("int = 1", "int = step.BY"), None, ["-Xchatroom_code=send"])
        code = self.lines.readline().rstrip("\n")
        self.assertEqual([self.greet(), self.ask(task("add"))], ["hello 1 T", 'done 1 return ok 2 state {"n":2}'])
        module.unlink()
        self.start("def (", None, ["-Xchatroom_code=receive"])
        self.assertEqual([self.greet(code), self.ask(task("add"))], ["hello 1 T", 'done 1 return ok 2 state {"n":2}'])

    def test_a_cancelled_background_task_stops(self):
        self.start(WORKING)
        self.assertEqual([self.ask(attempt("sleep")), self.ask()], ['emit 1 "asleep"', 'emit 1 "from a thread"'])
        self.assertEqual(self.ask(attempt("poll", 2)), 'emit 2 "polling"')
        for number in (2, 1):
            self.assertRegex(self.ask("cancel\t9", f"cancel\t{number}"), f"^done {number} return cancelled")
        # This one may not even begin.
        answer = self.ask(attempt("sleep", 3), "cancel\t3")
        while answer.startswith("emit"):
            answer = self.ask()
        self.assertRegex(answer, "^done 3 return cancelled")
        self.assertRegex(self.log.read_text(), r"\A(stopped True\n)+\Z")

    def test_hundreds_of_background_tasks_run_at_once(self):
        self.start(WORKING)
        answers = [self.ask(*(attempt("meet", number) for number in range(200)))] + [self.ask() for _ in range(199)]
        self.assertCountEqual(answers, [f"done {number} return ok null" for number in range(200)])

    def test_the_thread_of_a_background_task_does_not_hold_up_the_exit(self):
        self.start(WORKING)
        self.assertEqual(self.ask(attempt("linger")), 'emit 1 "in a thread"')
        self.socket.shutdown(socket.SHUT_RDWR)
        self.assertEqual(self.process.wait(TIMEOUT), 0)
        self.assertEqual(self.log.read_text(), "the end\n")

    def test_reads_are_answered_in_any_order(self):
        self.start(WORKING)
        reads = [self.ask(*(task("get", number=n) for n in range(30)))] + [self.ask() for _ in range(29)]
        self.assertCountEqual(reads, [f"read {n} items items [a [a asc 1" for n in range(30)])
        self.assertEqual(self.ask(task("modules", number=30)), "done 30 return ok []")
        for n in reversed(range(1, 30)):
            self.assertEqual(self.ask(f"data\t{n}\tok\t1\ta\t{n}"), f"done {n} return ok {n}")
        self.assertEqual(self.ask("data\t0\tunavailable\tgone"), "again 0 can't read items: unavailable: gone")

    def test_each_call_gets_its_own_items_on_any_thread(self):
        self.start(WORKING)
        chance = random.Random(1)
        stored = [f"{n:03}" for n in range(0, 900, 3)]
        for handlers in (["total"], ["total", "total_locked", "total_in_thread"]):
            tasks = []
            answers = set()
            for number in range(50):
                keys = [f"{chance.randrange(900):03}" for _ in range(chance.choice([0, 1, 1, 3, 25]))]
                tasks.append(task(chance.choice(handlers), json.dumps({"keys": keys}), number=number))
                answers.add(f"done {number} return ok {sum(number + int(key) for key in keys if key in stored)}")
            lines = tasks
            while answers:
                line = self.ask(*lines)
                lines = []
                if not line.startswith("read"):
                    answers.remove(line)
                    continue
                _, number, _, _, low, high, direction, limit = line.split(" ")
                found = [key for key in stored if low[1:] <= key <= (high[1:] or "999")]
                page = sorted(found, reverse=direction == "desc")[: int(limit)]
                items = "".join(f"\t{key}\t{int(number) + int(key)}" for key in page)
                lines = [f"data\t{number}\tok\t{len(found)}{items}"]

    def test_an_open_read_holds_up_neither_the_pong_nor_the_exit(self):
        self.start(WORKING)
        self.assertEqual(self.ask(task("get"))[:6], "read 1")
        self.assertEqual(self.ask("ping"), "pong")
        self.assertEqual(self.ask(task("get", number=2))[:6], "read 2")
        self.socket.shutdown(socket.SHUT_RDWR)
        self.assertEqual(self.process.wait(TIMEOUT), 0)
        self.assertEqual(self.log.read_text(), "the end\n")

    def test_an_answer_to_a_read_overtakes_a_backlog(self):
        self.start(WORKING)
        self.assertEqual(self.ask(task("get"))[:6], "read 1")
        backlog = [task("spin", number=n) for n in range(2, 1000)]
        self.assertEqual(self.ask(*backlog, "data\t1\tok\t1\ta\t7"), "done 1 return ok 7")

    def test_the_event_loop_waits_only_briefly_for_a_read(self):
        self.start(WORKING)
        self.assertEqual(self.ask(task("get_async"))[:6], "read 1")
        self.assertRegex(self.ask(), "^again 1 .*no answer within")
        self.assertEqual(self.ask("data\t1\tok\t0", "ping"), "pong")
        answer = ""
        # On a busy machine, the answer may come too late again.
        while answer != "done 2 return ok 7":
            self.assertEqual(self.ask(task("get_async", number=2))[:6], "read 2")
            answer = self.ask("data\t2\tok\t1\ta\t7")
            self.assertRegex(answer, "^done 2 return ok 7$|^again 2 .*no answer within")

    def test_an_upgrade_only_stores_the_state(self):
        self.start(WORKING)
        answer = self.ask(task("$upgrade", state='{"a":1}'))
        self.assertEqual(answer, 'done 1 return ok null put items a 1 state {"$version":2}')
        self.assertRegex(self.ask(task("$upgrade", state="{}")), "^again 1 the state is unreadable: KeyError")

    def test_a_supervisor_that_takes_no_manifest_is_refused(self):
        self.start(hello="", protocol=())
        self.assertEqual(self.process.wait(TIMEOUT), 1)
        self.assertEqual(self.log.read_text(), "the program `chatroom` is too old for this application: upgrade it\n")

    def test_tasks_and_the_hook_count_in_any_module_but_not_twice(self):
        both = "import chatroom\n@chatroom.task\ndef work(task): ...\n@chatroom.authorize\ndef hook(request): ...\n"
        (self.folder / "other.py").write_text(both)
        self.start("import other" + APPLICATION, None)
        self.assertRegex(self.ask(), r'"tasks":\{"work":\{[^}]+\}\},"authorizes":true')
        for second, message in [("hook", "are both the task work"), ("work", "both have @chatroom.authorize")]:
            self.start("import other\n" + both.replace(second, "spare") + APPLICATION, "")
            self.assertEqual(self.process.wait(TIMEOUT), 1)
            self.assertRegex(self.log.read_text(), message)

    def test_a_file_that_does_not_load_is_explained(self):
        for source, message in [
            ("", "has no entity type"),
            ("def", "SyntaxError"),
            ("import chatroom\n@chatroom.entity\nclass T:\n    n: int", "T.n: expected a default"),
        ]:
            self.start(source, hello="")
            self.assertEqual(self.process.wait(TIMEOUT), 1)
            self.assertIn(message, self.log.read_text())
            self.assertNotIn("_entities", self.log.read_text())
