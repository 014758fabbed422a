"""`chatroom run` on real processes: its servers, reloads, faulty handlers, and a grid with TLS."""

import http.client
import os
import signal
import socket
import ssl
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from tests.support import MASTERS, ROOT, Servers
from tests.support.entities import HTTP_PORT, TIMEOUT, App, children, until

import chatroom

CODE = """
import asyncio, ctypes, os, pathlib, subprocess, time
import chatroom

@chatroom.entity
class Counter:
    count: int = 0

    def add(self, ctx) -> int:
        self.count += 1
        return self.count

    def version(self, ctx) -> str:
        return "first"

    def echo(self, ctx, text: str) -> str:
        return text

    async def slow(self, ctx) -> str:
        pathlib.Path(f"began-{ctx.key}").touch()
        while not os.path.exists("released"):
            await asyncio.sleep(0.1)
        self.count += 1
        return "first"

    def throw(self, ctx) -> None:
        raise ValueError("on purpose")

    def crash(self, ctx) -> None:
        os._exit(7)

    def loop(self, ctx) -> None:
        while not os.path.exists("mended"):
            time.sleep(0.01)

    def hold_interpreter(self, ctx) -> None:
        pathlib.Path("began-holding").touch()
        if not os.path.exists("mended"):
            ctypes.PyDLL(None).sleep(1000)

    async def hold_event_loop(self, ctx) -> None:
        self.loop(ctx)

    def spawn(self, ctx) -> int:
        return subprocess.Popen(["sleep", "1000"]).pid

    def session(self, ctx) -> list[int]:
        return [os.getpid(), os.getsid(0)]

    def orphan(self, ctx) -> int:
        return int(subprocess.check_output("true & echo $!", shell=True))

    def exists(self, ctx, pid: int) -> bool:
        return os.path.exists(f"/proc/{pid}")
"""
SECOND = CODE.replace('"first"', '"later"')
EXTRA = """
@chatroom.entity
class Extra:
    count: int = 0

    def add(self, ctx) -> int:
        ctx.send(Counter, ctx.key).add()
        self.count += 1
        return self.count
"""


def is_running(pid):
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except OSError:
        return False


class Case(unittest.TestCase):
    def start(self, *options, **more):
        self.app = App(self, CODE, *options, **more)
        self.connect(self.app.addresses)
        return self.app

    def connect(self, addresses, tls=None):
        self.threads = ThreadPoolExecutor(64)
        self.addCleanup(self.threads.shutdown)
        self.client = chatroom.Entities(addresses, timeout=TIMEOUT, tls=tls)
        self.addCleanup(self.client.close)

    def counter(self, key="a"):
        return self.client.get("Counter", key)

    def begin_slow_calls(self, count):
        calls = [self.threads.submit(self.counter(f"slow{number}").slow) for number in range(count)]
        until(lambda: len(list(self.app.folder.glob("began-slow*"))) == count, "the slow calls run")
        return calls

    def release(self, calls):
        (self.app.folder / "released").touch()
        self.assertEqual({call.result() for call in calls}, {"first"})

    def succeeds(self, *words):
        result = self.app.chatroom(*words)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def fails(self, status, text, *words):
        result = self.app.chatroom("run", *words)
        self.assertIn(text, result.stderr)
        self.assertEqual(result.returncode, status)


class Processes(Case):
    def test_killed_servers_and_workers_are_restarted(self):
        app = self.start("--runtime", "smol", servers=3)
        self.assertEqual(self.counter().add(), 1)
        for pid in [*app.servers().values(), *app.workers()]:
            os.kill(pid, signal.SIGKILL)
        self.assertEqual(self.counter().add(), 2)
        until(lambda: len(app.servers()) == 3, "all servers run")

    def test_a_stop_finishes_running_calls(self):
        app = self.start(http=True)
        call = self.threads.submit(app.post, "/Counter/a/slow")
        until((app.folder / "began-a").exists, "the call runs")
        processes = children(app.process.pid)
        app.process.send_signal(signal.SIGINT)
        app.wait_for("stopping")
        (app.folder / "released").touch()
        self.assertEqual(call.result(), (200, "first"))
        self.assertEqual(app.process.wait(TIMEOUT), 0)
        self.assertFalse(any(map(is_running, processes)))
        app.options += ["--port", "10100", "--base-port", "3100"]
        app.start()
        self.connect(f"{app.host}:10100")
        self.assertEqual(self.counter().add(), 2)

    def test_sigkill_leaves_no_process_even_if_that_hangs(self):
        app = self.start()
        spawned = self.counter().spawn()
        connection = socket.create_connection((app.host, MASTERS))
        self.addCleanup(connection.close)
        connection.sendall(b"@grid entities\ncall\t1\tCounter\ta\thold_interpreter\t{}\tclient\t1\t1\n")
        until((app.folder / "began-holding").exists, "the worker hangs")
        os.kill(app.servers()[0], signal.SIGSTOP)
        processes = [*children(app.process.pid), spawned]
        app.process.kill()
        until(lambda: not any(map(is_running, processes)), "all children have ended")

    def test_a_worker_has_a_session_that_ends_with_it(self):
        self.start()
        worker, session = self.counter().session()
        self.assertEqual(worker, session)
        spawned = self.counter().spawn()
        os.kill(worker, signal.SIGKILL)
        until(lambda: not is_running(spawned), "the worker's child has ended")

    def test_process_1_reaps_orphans_and_passes_signals_on(self):
        unshare = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]
        if subprocess.run([*unshare, "true"], check=False).returncode:
            self.skipTest("needs a namespace for processes")
        app = self.start(prefix=unshare)
        orphan = self.counter().orphan()
        until(lambda: not self.counter().exists(pid=orphan), "the orphan is gone")
        [first] = children(app.process.pid)
        os.kill(first, signal.SIGHUP)
        app.wait_for("a new worker serves")
        os.kill(first, signal.SIGTERM)
        self.assertEqual(app.process.wait(TIMEOUT), 0)

    def test_mistakes_are_explained(self):
        app = self.start()
        (app.folder / "broken.py").write_text("def (")
        self.fails(1, "SyntaxError", "broken.py", "--host", app.host)
        self.assertFalse((app.folder / "broken.state").exists())
        self.fails(2, "missing.py: No such file", "missing.py")
        self.fails(2, "log: expected a file whose name ends in .py", "log")
        self.fails(2, "--servers 3: expected 1", "app.py", "--state", "state", "--servers", "3")
        self.fails(2, "there is no server 1", "app.py", "--grid", app.grid, "--id", "1")
        self.fails(1, "another `chatroom run` uses this folder", "app.py", "--state", "state")
        self.fails(1, f"cannot listen on {app.addresses[0]}", "app.py", "--host", app.host)

    def test_a_backup_is_restored_with_its_pending_calls(self):
        app = self.start()
        self.assertEqual(self.counter("slow0").add(), 1)
        calls = self.begin_slow_calls(1)
        self.succeeds("backup", "backup")
        self.release(calls)
        restored = self.start(servers=3)
        (restored.folder / "released").touch()
        self.succeeds("restore", app.folder / "backup")
        self.assertEqual(self.counter("slow0").add(), 3)


class Reloads(Case):
    def test_broken_code_keeps_the_worker_and_good_code_drains_it(self):
        app = self.start("--call-timeout", "10m")
        calls = self.begin_slow_calls(1)
        app.write("def (")
        app.wait_for("the previous worker keeps running")
        self.assertEqual(self.counter().version(), "first")
        (app.folder / "module.py").write_text("NAME = 'later'")
        app.write("import module" + CODE.replace('"first"', "module.NAME"))
        until(lambda: self.counter().version() == "later", "the new code runs")
        (app.folder / "module.py").write_text("NAME = 'third'")
        until(lambda: self.counter().version() == "third", "the new module runs")
        self.release(calls)
        until(lambda: len(app.workers()) == 1, "the old workers have ended")

    def test_a_handlers_process_outlives_a_reload_but_not_the_supervisor(self):
        app = self.start("--no-reload")
        worker, _ = self.counter().session()
        spawned = self.counter().spawn()
        app.process.send_signal(signal.SIGHUP)
        until(lambda: not Path(f"/proc/{worker}").exists(), "the supervisor has reaped the old worker")
        self.assertEqual(self.counter().add(), 1)
        self.assertTrue(is_running(spawned))
        app.process.kill()
        until(lambda: not is_running(spawned), "the worker's child has ended")

    def test_a_crashed_worker_is_replaced_although_the_code_on_disk_is_broken(self):
        script = f'#!/bin/sh\nPYTHONPATH={ROOT}/python exec {sys.executable} -m chatroom._worker app.py\n'
        for name in ["app.py", "executable"]:
            with self.subTest(name):
                app = self.app = App(self, CODE, start=False)
                app.file = app.folder / name
                if name == "executable":
                    app.file.write_text(script)
                    app.file.chmod(0o755)
                app.start()
                self.connect(app.addresses)
                worker, _ = self.counter().session()
                app.file.unlink()
                app.file.write_text("def (")
                app.wait_for("the previous worker keeps running")
                os.kill(worker, signal.SIGKILL)
                self.assertEqual(self.counter().version(), "first")

    def test_several_workers_share_the_calls_and_run_one_version(self):
        app = self.start("--workers", "2", "--no-reload", "--concurrency", "1", "--call-timeout", "10m")

        def ask_both():
            """Returns the version in each worker. Neither has room for both calls, which wait for each other."""
            for file in [*app.folder.glob("began-*"), *app.folder.glob("released")]:
                file.unlink()
            calls = self.begin_slow_calls(2)
            (app.folder / "released").touch()
            return [call.result() for call in calls]

        self.assertEqual(ask_both(), ["first", "first"])
        app.write(SECOND)
        os.kill(app.workers()[0], signal.SIGKILL)
        self.assertEqual(ask_both(), ["first", "first"])
        app.process.send_signal(signal.SIGHUP)
        app.wait_for("a new worker serves")
        self.assertEqual(ask_both(), ["later", "later"])
        until(lambda: len(app.workers()) == 2, "the old workers have ended")
        self.assertEqual(self.counter("slow0").add(), 4)

    def test_sighup_during_the_start_is_harmless(self):
        app = App(self, CODE, start=False)
        python = app.folder / "bin/python3"
        python.parent.mkdir()
        python.write_text(f'#!/bin/sh\n[ "$1" = -c ] && kill -HUP $PPID\nexec {sys.executable} "$@"\n')
        python.chmod(0o755)
        (app.folder / "pyvenv.cfg").touch()
        app.environment["VIRTUAL_ENV"] = str(app.folder)
        app.start()
        self.assertEqual(app.stop(), 0)

    def test_types_come_and_go_without_loss(self):
        app = self.start()
        app.grid.write_text(app.grid.read_text().replace("shards = 1", "shards = 2"), encoding="utf-16")
        self.succeeds("grid", "apply", app.grid)
        app.write(CODE + EXTRA)
        app.wait_for("added Extra")
        self.assertEqual(self.client.get("Extra", "a").add(), 1)
        app.stop()
        app.write(CODE)
        app.start()
        app.wait_for("the code has no type Extra")
        app.write(CODE + EXTRA)
        self.assertEqual(self.client.get("Extra", "a").add(), 2)
        self.assertIn("shards = 2", app.grid.read_text())
        self.assertIn("nothing to do", self.succeeds("grid", "plan", app.grid))

    def test_a_new_type_does_not_undo_another_file(self):
        app = self.start("--no-reload")
        routes = 'shards = 1\nroutes.tally = ["Counter"]'
        (app.folder / "other.toml").write_text(app.grid.read_text().replace("shards = 1", routes))
        self.succeeds("grid", "apply", "other.toml")
        app.write(CODE + EXTRA)
        app.process.send_signal(signal.SIGHUP)
        app.wait_for("the grid lacks Extra")
        self.assertIn("nothing to do", self.succeeds("grid", "plan", "other.toml"))
        (app.folder / "draft").write_text(app.grid.read_text().replace("shards = 1", routes, 1))
        (app.folder / "draft").replace(app.grid)
        app.wait_for("added Extra")


class Isolation(Case):
    def assert_stuck(self, *keys):
        lines = self.succeeds("entity", "keys", "Counter", "--stuck").splitlines()
        self.assertEqual([line.split()[0] for line in lines], list(keys))

    def repair(self, verb, key):
        until(lambda: "parked" in self.succeeds("entity", "show", "Counter", key), "the key is parked")
        self.assert_stuck(key)
        self.succeeds("entity", verb, "Counter", key)

    def test_an_exception_and_a_crash_fail_no_slow_call(self):
        app = self.start("--call-timeout", "5m")
        calls = self.begin_slow_calls(40)
        self.assertRaises(chatroom.FailedError, self.counter().throw)
        crash = self.threads.submit(self.counter("bad").crash)
        app.wait_for("calls to run again")
        self.assertEqual(self.counter().add(), 1)
        self.release(calls)
        app.wait_for(f"chatroom entity retry --server {app.addresses[0]} Counter bad")
        self.assertEqual({self.counter(f"slow{number}").add() for number in range(40)}, {2})
        self.assertNotIn("Counter slow", app.log())
        app.write(SECOND.replace("os._exit(7)", "pass"))
        until(lambda: self.counter().version() == "later", "the fix runs")
        self.repair("retry", "bad")
        self.assertIsNone(crash.result())

    def test_an_endless_handler_holds_up_only_its_key_and_only_while_it_hangs(self):
        app = self.start("--call-timeout", "1s")
        (app.folder / "released").touch()
        for handler in ["loop", "hold_interpreter", "hold_event_loop"]:
            with self.subTest(handler):
                endless = self.threads.submit(getattr(self.counter(handler), handler))
                count, other = 0, self.counter(f"beside-{handler}")
                while app.log().count(f"in {handler}, the worker did not finish") < 3:
                    other.slow()
                    count += 2
                    self.assertEqual(other.add(), count)
                    self.assertFalse(wait([endless], timeout=0.1).done)
                self.assertIn("retrying", self.succeeds("entity", "show", "Counter", handler))
                (app.folder / "mended").touch()
                self.assertIsNone(endless.result())
                (app.folder / "mended").unlink()
        until(lambda: len(app.workers()) == 1, "no handler loops any more")

    def test_calls_wait_at_the_limit_of_concurrency(self):
        self.start("--concurrency", "2", "--call-timeout", "5m")
        calls = self.begin_slow_calls(2)
        third = self.threads.submit(self.counter().exists, pid=1)
        until(lambda: "busy" in self.succeeds("entity", "show", "Counter", "a"), "the third call is accepted")
        self.assertFalse(third.done())
        self.release(calls)
        self.assertTrue(third.result())


class SeparateServers(Case):
    def test_a_grid_with_tls_outlives_deploys_and_restarts(self):
        grid = Servers(1)
        self.addCleanup(grid.close)
        grid.write(tail='[agent.Counter]\ntype = "entity"\n', tls=True)
        files = {}
        for role in ["admin", "write"]:
            grid.cert("client", "test", role)
            names = [f"test-client-{role}.pem", f"test-client-{role}.key", "test-ca.pem"]
            files[role] = [grid.folder / name for name in names]

        def credentials(role):
            return [f"--tls-{name}={path}" for name, path in zip(["cert", "key", "ca"], files[role])]

        app = self.app = App(self, CODE, start=False)
        app.options = ["--grid", grid.file, "--id", "0", "--http", f"{app.host}:{HTTP_PORT}"]
        self.fails(2, "the grid requires TLS", app.file, *app.options)
        self.fails(2, "expected an admin", app.file, *app.options, *credentials("write"))
        app.options += credentials("admin")
        grid.start(0, "--state", ".", "--log", "error")
        app.start()
        self.connect(grid.addresses, chatroom.Tls(*files["write"]))
        self.assertEqual(self.counter().add(), 1)
        text = "é" * 30_000
        self.assertEqual(set(self.threads.map(lambda key: self.counter(key).echo(text=text), "abcdefgh")), {text})

        grid.kill(0)
        grid.start(0, "--state", ".", "--log", "error")
        self.assertEqual(self.counter().add(), 2)
        self.assertEqual(app.stop(), 0)
        waiting = self.threads.submit(self.counter().version)
        app.write(SECOND)
        app.start()
        self.assertEqual(waiting.result(), "later")

        context = ssl.create_default_context(cafile=files["write"][2])
        context.check_hostname, context.verify_flags = False, ssl.VERIFY_DEFAULT
        context.load_cert_chain(*files["write"][:2])
        https = http.client.HTTPSConnection(app.host, HTTP_PORT, context=context, timeout=TIMEOUT)
        self.addCleanup(https.close)
        https.request("POST", "/Counter/a/add", "{}", {"Content-Type": "application/json"})
        self.assertEqual(https.getresponse().read().strip(), b"3")
