"""What the runs, the versions and the mocks of `chatroom test` share in one process. The test plays the simulator."""

import json
import unittest

from test_python_rehearsal import Worker, app, tests

DATE = 1_893_456_000_000


class Libraries(unittest.TestCase):
    def test_each_version_keeps_its_own_settings(self):
        def version(mark):
            return app(f"""
                import csv, json, library
                csv.register_dialect("export", delimiter="{mark}")
                library.mark = library.options.mark = library.Options.usual = "{mark}"
                def act():
                    marks = [library.mark, library.options.mark, library.Options.usual]
                    return csv.get_dialect("export").delimiter + "".join(marks)
                """)

        files = {"new/app.py": version(";"), "old/app.py": version(",")}
        files["site-packages/library.py"] = "class Options: ...\noptions = Options()"
        worker = Worker(self, files, old="old/app.py", path=["site-packages"])
        self.assertEqual(worker.alternate(), [",,,,", ";;;;"] * 2)

    def test_a_package_that_refuses_a_second_import_of_the_application_is_copied(self):
        source = app("""
            import metrics
            metrics.register("calls")
            def act():
                import metrics.registry
                metrics.registry.NAMES["calls"] += 1
                return metrics.registry.NAMES["calls"]
            """)
        files = {"app.py": source, "site-packages/metrics/__init__.py": "from .registry import register"}
        files["site-packages/metrics/registry.py"] = """
            NAMES = {}
            def register(name):
                assert name not in NAMES
                NAMES[name] = 0
            """
        self.assertEqual(Worker(self, files, old="app.py", path=["site-packages"]).alternate(), [1, 1, 2, 2])


class Mocks(unittest.TestCase):
    def test_what_holds_a_real_thing_gets_the_mock_or_is_named(self):
        worker = Worker(self, {
            "app.py": app("""
                import functools
                @functools.lru_cache
                def rate(): return "real"
                class Client:
                    def charge(self): ...
                class Base: ...
                class Sub(Base): ...
                client, RATES = Client(), {"usual": rate}
                charge, TABLE = client.charge, {"pay": [client]}
                def pay(through=client): ...
                def act(): return RATES["usual"]()
                rate()
                """),
            "test_app.py": tests("""
                testing.mock("app.rate")(lambda: "mock")
                @testing.mock("app.client")
                @testing.mock("app.Base")
                class Fake: ...
                """),
        })
        self.assertEqual(worker.act(), "mock")
        named = {warning.partition(" holds the real ")[0] for warning in worker.summary()["warnings"]}
        self.assertEqual(named, {"app.Sub", "app.charge", "app.TABLE", "app.pay"})


class Sessions(unittest.TestCase):
    def setUp(self):
        self.worker = Worker(self, {"app.py": app(""), "test_app.py": tests("""
            TURN = asyncio.Lock()

            async def fail():
                raise ValueError("in the background")

            @testing.workload
            async def blocked(client):
                await asyncio.Event().wait()

            @testing.workload
            async def careless(client):
                asyncio.create_task(fail())
                await client.sleep(1)

            @testing.workload
            async def careful(client):
                task = asyncio.create_task(fail())
                await client.sleep(1)
                await asyncio.gather(task, return_exceptions=True)

            @testing.workload
            async def polite(client):
                async with TURN:
                    time.sleep(100)
                    before = time.monotonic()
                    await client.sleep(1)
                    assert time.monotonic() > before
            """)})

    def begin(self, name):
        kind, steps = self.worker.ask("session", name, 1, DATE)
        self.assertEqual(kind, "steps")
        return [step["step"] for step in json.loads(steps)]

    def resume(self, step):
        return " ".join(self.worker.ask("resume", step, DATE + 1000, "ok", ""))

    def test_one_that_nothing_can_wake_is_named(self):
        self.begin("blocked")
        self.assertRegex(self.worker.summary()["warnings"][0], "^the workload blocked waits")

    def test_the_failure_of_a_task_counts_unless_it_is_awaited(self):
        self.assertEqual(self.resume(*self.begin("careful")), "steps []")
        self.assertRegex(self.resume(*self.begin("careless")), "^violated careless .*in the background")

    def test_a_lock_serves_all_runs_and_the_clock_does_not_go_back(self):
        for seed in range(2):
            self.worker.ask("reset", seed)
            self.assertEqual([self.begin("polite"), self.begin("polite"), self.begin("polite")], [[0], [], []])
            self.assertEqual(self.resume(0), 'steps [{"step":1,"wait":1000}]')
            self.assertEqual(self.worker.summary()["warnings"], [])


class Time(unittest.TestCase):
    def test_programs_and_threads_get_real_time(self):
        worker = Worker(self, {"app.py": app("""
            import concurrent.futures, subprocess, threading
            threading.Thread(target=threading.Event().wait, daemon=True).start()
            NAP = ["sleep", "0.02"]

            def poll():
                program = subprocess.Popen(NAP)
                while program.poll() is None:
                    time.sleep(1)

            async def supervise():
                program = await asyncio.create_subprocess_exec(*NAP)
                while program.returncode is None:
                    await asyncio.sleep(1)

            WAYS = [
                lambda: subprocess.run(NAP, timeout=60).check_returncode(),
                poll,
                supervise,
                lambda: asyncio.run(asyncio.sleep(20)),
                lambda: concurrent.futures.ThreadPoolExecutor().submit(asyncio.run, asyncio.sleep(0.02)).result(),
            ]
            def act(): return WAYS.pop()()
            """)})
        self.assertEqual([worker.act() for _ in range(5)], [None] * 5)

    def test_each_clock_is_simulated(self):
        worker = Worker(self, {"app.py": app("""
            def act():
                time.sleep(20)
                return [
                    time.asctime()[:16] == time.ctime()[:16],
                    round(time.clock_gettime(time.CLOCK_REALTIME) - time.time()),
                    round(time.clock_gettime_ns(time.CLOCK_MONOTONIC) / 1e9 - time.monotonic()),
                ]
            """)})
        self.assertEqual(worker.act(), [True, 0, 0])
