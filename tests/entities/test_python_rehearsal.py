"""Python's test worker with two versions, a start, deadlines and failing mocks. The test plays the simulator."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path

from test_declarations import Project
from tests.support import ROOT
from tests.support.entities import TIMEOUT

HEAD = """\
import asyncio, dataclasses, enum, time, chatroom
from chatroom import testing
"""
THING = """
@chatroom.entity
class Thing:
    count: int = 0

    def act(self, ctx, amount: int = 1):
        return act()
"""


def app(source):
    """Returns an application whose handler calls the function `act`."""
    return HEAD + THING + textwrap.dedent(source)


def tests(source):
    return HEAD + textwrap.dedent(source)


class Worker:
    """Runs the first of some files, and perhaps another as its old version."""

    def __init__(self, test, files, old=None, path=()):
        folder = tempfile.TemporaryDirectory()
        test.addCleanup(folder.cleanup)
        for name, source in files.items():
            Path(folder.name, name).parent.mkdir(parents=True, exist_ok=True)
            Path(folder.name, name).write_text(textwrap.dedent(source))
        search = [ROOT / "python", *(Path(folder.name, name) for name in path)]
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.settimeout(TIMEOUT)
            self.reader, self.writer = (ours.makefile(mode, encoding="utf-8") for mode in "rw")
            self.process = subprocess.Popen(
                [sys.executable, "-m", "chatroom._worker", next(iter(files))], cwd=folder.name, stdin=theirs,
                env=dict(os.environ, CHATROOM_WORKER="test", CHATROOM_WORKER_PROTOCOL="2",
                         PYTHONPATH=os.pathsep.join(map(str, search))))
        test.addCleanup(self.close)
        test.assertEqual([self.read()[0], self.read()[0]], ["manifest", "hello"])
        if old:
            self.old_manifest = json.loads(self.ask("old", old)[1])
            test.assertEqual(self.read()[0], "hello")

    def close(self):
        self.reader.close()
        self.writer.close()
        with self.process:
            self.process.kill()

    def read(self):
        return self.reader.readline().removesuffix("\n").split("\t")

    def tell(self, *fields):
        print(*fields, sep="\t", file=self.writer, flush=True)
        return self

    def ask(self, *fields):
        return self.tell(*fields).read()

    def use(self, version):
        return self.tell("use", version)

    def run(self, handler="act", origin="client"):
        return self.ask("task", 1, "Thing", "ann", "id", 5000, 0, origin, handler, "{}")

    def act(self):
        answer = self.run()
        assert answer[:4] == ["done", "1", "return", "ok"], answer
        return json.loads(answer[4])

    def alternate(self):
        """Returns the results of the old, the new, the old and the new version."""
        return [self.use(version).act() for version in ("old", "new", "old", "new")]

    def rest(self, **world):
        return self.ask("rest", json.dumps({"entities": {}, "events": {}, "calls": [], **world}))

    def summary(self, **world):
        answer = self.rest(**world)
        assert answer[0] == "holds", answer
        return json.loads(answer[1])


class Versions(unittest.TestCase):
    def test_each_has_its_own_modules_and_settings(self):
        def version(name, rounding):
            return {
                f"{name}/src/shop/app.py": app(f"""
                    import decimal, os, typing
                    import shop.early
                    decimal.DefaultContext.rounding = decimal.{rounding}
                    os.environ.setdefault("SHOP", "{name}")

                    @dataclasses.dataclass
                    class Item: ...

                    @chatroom.task
                    def only_{name}(task, item: typing.Optional["Item"]): ...

                    def act():
                        import shop.late, loose.module
                        item = typing.get_type_hints(only_{name})["item"].__args__[0]
                        rounded = decimal.Decimal("2.5").quantize(1)
                        names = [shop.early.NAME, shop.late.NAME, loose.module.NAME, os.environ["SHOP"]]
                        return [*set(names), int(rounded), item is Item]
                    """),
                f"{name}/src/shop/__init__.py": "",
                **{f"{name}/src/{file}.py": f"NAME = '{name}'" for file in ("shop/early", "shop/late", "loose/module")},
            }

        files = {**version("new", "ROUND_UP"), **version("old", "ROUND_DOWN")}
        worker = Worker(self, files, old="old/src/shop/app.py", path=["new/src"])
        self.assertEqual(list(worker.old_manifest["tasks"]), ["only_old"])
        self.assertEqual(worker.alternate(), [["old", 2, True], ["new", 3, True]] * 2)
        self.assertEqual(worker.use("old").summary()["handlers"], ["Thing.act", "task only_old"])
        worker.ask("reset", 1)
        self.assertEqual(worker.act()[0], "new")

    def test_two_files_in_one_folder_or_the_same_file_share_only_the_mocks(self):
        source = app("""
            import neighbour
            def post(): return "real"
            def act():
                neighbour.CALLS.append(1)
                return [len(neighbour.CALLS), post(), neighbour.mail()]
            """)
        files = {"app.py": source, "before.py": source, "neighbour.py": "CALLS = []\ndef mail(): return 'real'"}
        files["test_app.py"] = tests("""
            @testing.mock("app.post")
            @testing.mock("neighbour.mail")
            class Service:
                count = 0
                def __call__(self):
                    self.count += 1
                    return self.count
            """)
        for old in ("before.py", "app.py"):
            worker = Worker(self, files, old=old)
            self.assertEqual(worker.alternate(), [[1, 1, 2], [1, 3, 4], [2, 5, 6], [2, 7, 8]])
            worker.ask("reset", 1)
            self.assertEqual(worker.use("old").act()[1:], [1, 2])

    def test_a_field_that_this_deploy_may_have_renamed_gets_one_warning_at_any_depth(self):
        source = app("""
            @dataclasses.dataclass
            class Terms:
                price: int = 0

            @chatroom.entity
            class Loan:
                terms: list[Terms] = dataclasses.field(default_factory=list)
                offers: chatroom.Map[Terms] = chatroom.Map()
            """)
        worker = Worker(self, {"app.py": source.replace("price", "cost"), "old.py": source}, old="old.py")

        def check(**state):
            verdict, *warnings = worker.ask("check", "Loan", "k", json.dumps(state))
            self.assertEqual(verdict, "holds")
            return "".join(warnings)

        for harmless in [{"price": 5, "cost": 5}, {"price": 0}, {}, {"given_up_long_ago": 5}]:
            self.assertEqual(check(terms=[harmless]), "")
        self.assertRegex(check(terms=[{"price": 5}]), "data in Terms.price, .* lacks Terms.cost: .* write an `upgrade`")
        self.assertEqual(check(terms=[{"price": 6}]), "")
        worker.ask("reset", 1)
        self.assertRegex(check(offers={"a": {"price": 5}}), "Terms.price, .* Terms.cost: .* the map's version")

    def test_each_has_its_own_invariants_and_workloads_or_else_the_new_workloads(self):
        def declarations(amount):
            return tests(f"""
                from app import Thing
                testing.workload(lambda client: client.get(Thing, "k").act({amount}))
                testing.invariant(Thing)(lambda thing: thing.count == {amount})
                """)

        files = {"new/app.py": app(""), "new/test_app.py": declarations(2), "old/app.py": app("")}
        for extra, amount, verdict in [({}, 2, "holds"), ({"old/tests/test_app.py": declarations(1)}, 1, "violated")]:
            worker = Worker(self, {**files, **extra}, old="old/app.py").use("old")
            self.assertEqual(json.loads(worker.ask("workload", 1, 1)[1])[0]["arguments"], {"amount": amount})
            self.assertEqual(worker.ask("check", "Thing", "k", '{"count":3}')[0], verdict)
            self.assertEqual(worker.use("new").ask("check", "Thing", "k", '{"count":1}')[0], "violated")

    def test_only_old_code_may_leave_a_call_to_the_other_and_an_exception_is_told_once(self):
        worker = Worker(self, {"app.py": app("")}, old="app.py")
        self.assertEqual([worker.use("old").run("newer", "timer")[0], worker.rest()[0]], ["again", "holds"])
        self.assertEqual([worker.use("new").run("older", "timer")[0], worker.rest()[1]], ["again", "no-exception"])
        self.assertEqual(worker.rest()[0], "holds")


GATEWAY = """
class Reason(enum.Enum):
    FUNDS = 1

class Declined(OSError):
    def __init__(self, *, reason):
        super().__init__(13, "declined")
        self.reason = reason

@dataclasses.dataclass(frozen=True)
class Receipt:
    reasons: list[Reason]
    FIELD: list = dataclasses.field(default_factory=list)

class Gateway:
    async def charge(self, reason: Reason) -> Receipt: ...

gateway = Gateway()
USUAL = None

class Form:
    def __init__(self):
        self.reason = None

async def act():
    form = Form()
    assert gateway.fill(form) is form
    assert form.reason is gateway.usual is USUAL is Reason.FUNDS
    receipt = await gateway.charge(Reason.FUNDS)
    assert receipt == Receipt([Reason.FUNDS]), receipt
    assert list(gateway.session().reasons()) == [Reason.FUNDS]
    try:
        await gateway.charge(None)
    except Declined as error:
        assert (error.reason, error.errno, str(error)) == (Reason.FUNDS, 13, "[Errno 13] declined")
        return receipt
"""
GATEWAY_TESTS = """
import app

testing.mock("app.USUAL")(app.Reason.FUNDS)

class Outage(app.Declined): ...

class Session:
    def reasons(self):
        yield app.Reason.FUNDS

@testing.mock("app.gateway")
class Fake:
    def __init__(self):
        self.seen = []
        self.usual = app.Reason.FUNDS

    def fill(self, form):
        form.reason = self.usual
        return form

    def session(self):
        return Session()

    async def charge(self, reason):
        if reason is not app.Reason.FUNDS:
            raise Outage(reason=app.Reason.FUNDS)
        self.seen.append(reason)
        return app.Receipt([reason])

@testing.at_rest
def four(world):
    return world.mock(Fake).seen == [app.Reason.FUNDS] * 4
"""


def poster(parameters, arguments, name="post"):
    return app(f"def {name}({parameters}): return 'real'\ndef act(): return {name}({arguments})")


def post_tests(label, parameters, target="app.post", name="Service"):
    return tests(f"""
        @testing.mock("{target}")
        class {name}:
            count = 0
            def __call__(self, {parameters}):
                self.count += 1
                return "{label}"

        @testing.at_rest
        def never(world):
            return world.mock({name}).count == 0
        """)


class SharedMocks(unittest.TestCase):
    def test_each_side_gets_its_own_classes(self):
        files = {f"{name}/app.py": app(GATEWAY.replace("FIELD", name)) for name in ("new", "old")}
        files.update({f"{name}/test_app.py": tests(GATEWAY_TESTS) for name in ("new", "old")})
        worker = Worker(self, files, old="old/app.py")
        self.assertEqual(worker.alternate(), [{"reasons": [1], "old": []}, {"reasons": [1], "new": []}] * 2)
        for version in ("old", "new"):
            self.assertEqual(worker.use(version).summary()["invariants"], [["four", 1]])

    def test_the_new_mock_serves_old_code_where_it_fits(self):
        old = {"old/app.py": poster("a: int", "1"), "old/test_app.py": post_tests("old", "a")}
        moved = app("from mail import post\ndef act(): return post(1)")
        for case, source, declarations, is_shared in [
            ("a default", poster("a: int, b", "1, 2"), post_tests("new", "a, b=0"), True),
            ("moved", moved, post_tests("new", "a", "mail.post", "Mail"), True),
            ("renamed", poster("a", "1", "send"), post_tests("new", "a", "app.send"), True),
            ("both renamed", poster("a", "1", "send"), post_tests("new", "a", "app.send", "Mail"), False),
            ("a parameter", poster("a, b", "1, 2"), post_tests("new", "a, b"), False),
            ("a type", poster("a: str", "'1'"), post_tests("new", "a"), False),
        ]:
            with self.subTest(case):
                new = {"new/app.py": source, "new/test_app.py": declarations, "new/mail.py": "def post(a): ..."}
                worker = Worker(self, {**new, **old}, old="old/app.py")
                self.assertEqual(worker.alternate(), ["new" if is_shared else "old", "new"] * 2)
                if not is_shared:
                    self.assertRegex(worker.summary()["set_aside"][0], "never .* set aside.* own mock of app.post")
                    worker.ask("reset", 1)
                    worker.act()
                self.assertEqual(worker.rest()[:2], ["violated", "never"])

    def test_old_code_without_tests_never_runs_what_the_new_tests_mock(self):
        files = {
            "new/app.py": app("def mail(): ...\ndef post(b): ...\ndef act(): return post(1)"),
            "new/test_app.py": tests("for name in ('mail', 'post'): testing.mock(f'app.{name}')(lambda _: 'mock')"),
            "old/app.py": poster("a", "1"),
        }
        worker = Worker(self, files, old="old/app.py")
        self.assertEqual(worker.alternate(), ["mock"] * 4)
        self.assertIn("app.post has changed its signature", worker.summary()["warnings"][0])

    def test_a_mock_that_only_the_old_tests_have_is_gone_for_new_code(self):
        source = app("import html, math\ndef act(): return [html.escape('a'), math.floor(1)]")
        mocks = tests("for name in ('html.escape', 'math.floor'): testing.mock(name)(lambda _: 0)")
        worker = Worker(self, {"new/app.py": source, "old/app.py": source, "old/test_app.py": mocks}, old="old/app.py")
        self.assertEqual(worker.alternate(), [[0, 0], ["a", 1]] * 2)


UPGRADED = HEAD + """
def rate(): ...

def upgrade(state, version):
    return {"cents": state["euros"] * rate()}

@chatroom.entity(version=2, upgrade=upgrade)
class Thing:
    cents: int = 0

    def act(self, ctx, amount: int = 1): ...

@chatroom.entity
class Other: ...

@testing.mock("app.rate")
class Rates:
    asked = 0

    def __call__(self):
        self.asked += 1
        return 100
"""
START = {"entities": {"Thing": {"a": {"euros": 2}}}, "events": {"Thing": {"a": [7]}}}


class Checks(unittest.TestCase):
    def test_pipelined_states_are_read_without_a_trace(self):
        worker = Worker(self, {"app.py": UPGRADED + "testing.at_rest(lambda world: world.mock(Rates).asked == 0)"})
        states = {'{"euros":1}': "", "{}": "KeyError", '{"$version":3}': "up to 2", '{"$version":2,"cents":""}': "int"}
        worker.tell("\n".join([f"check\tThing\tk\t{state}" for state in states] * 50))
        for problem in [*states.values()] * 50:
            self.assertRegex(" ".join(worker.read()), f"^violated servable .*{problem}" if problem else "^holds$")
        self.assertEqual(worker.ask("check", "Gone", "k", "{}"), ["holds"])
        self.assertEqual(worker.summary()["mocks"], [["app.rate", 0, 0]])

    def test_the_start_has_states_stored_data_and_events(self):
        worker = Worker(self, {"app.py": UPGRADED + textwrap.dedent("""
            @testing.at_rest
            def show(world):
                cents = [thing.cents for thing in world.start.states(Thing).values()]
                assert False, (cents, world.start.stored(Thing), world.start.events(Thing, "a"))
            """)})
        self.assertIn("([200], {'a': {'euros': 2}}, [7])", worker.rest(start=START)[2])
        self.assertIn("([], {}, [])", worker.rest()[2])

    def test_an_invariant_is_set_aside_only_if_it_could_not_know_better(self):
        worker = Worker(self, {"app.py": UPGRADED + textwrap.dedent("""
            @testing.at_rest
            def false(world):
                eval(world.stored(Other)["code"]["text"])
                return False
            """)})
        call = {"type": "Thing", "key": "a", "handler": "gone", "arguments": {}, "code": "ok"}
        both = {"own_mocks": True}
        for code, world, is_set_aside in [
            ("world.calls(Thing)", {"start": START}, True),
            ("world.events(Thing, 'a')", {"start": START}, True),
            ("world.mock(Rates)", {"start": START}, True),
            ("world.mock(Rates)", {"start": {"entities": {"Thing": {}}}}, False),
            ("world.calls(Thing), world.start", {"start": START}, False),
            ("world.states(Thing)", {"start": START, "entities": START["entities"]}, False),
            ("world.states(Thing)", {"start": START, "sample": True}, True),
            ("world.states(Other)", {"start": START, "sample": True}, False),
            ("world.mock(Rates)", both, True),
            ("world.calls(Thing)", both, False),
            ("world.calls(Thing, 'act')", {**both, "calls": [call]}, True),
            ("world.calls(Other)", {**both, "calls": [call]}, False),
            ("world.calls(Thing)", {**both, "calls": [{**call, "code": "refused"}]}, False),
            ("world.calls(Thing)", {"calls": [call]}, False),
        ]:
            with self.subTest(code=code, world=world):
                world["entities"] = {**world.get("entities", {}), "Other": {"code": {"text": code}}}
                worker.ask("reset", 1)
                if is_set_aside:
                    summary = worker.summary(**world)
                    self.assertEqual(summary["invariants"], [["false", 0]])
                    self.assertIn("false failed and was set aside", summary["set_aside"][0])
                else:
                    self.assertEqual(worker.rest(**world)[:2], ["violated", "false"])

    def test_programs_start_until_the_simulator_forbids_it(self):
        worker = Worker(self, {"app.py": app("""
            import os, subprocess
            STARTS = [lambda: os.system("true"), lambda: subprocess.call(["true"])] * 2
            def act(): return STARTS.pop()()
            """)})
        self.assertEqual([worker.act(), worker.act(), worker.ask("isolate")], [0, 0, ["ready"]])
        for _ in range(2):
            worker.run()
            self.assertRegex(" ".join(worker.rest()), "^violated no-network .*'true'")

    def test_asking_for_the_platform_starts_no_program(self):
        worker = Worker(self, {"app.py": app("""
            import platform
            def act(): return bool(platform.platform() and platform.architecture())
            """)})
        worker.ask("isolate")
        self.assertIs(worker.act(), True)

    def test_a_new_interpreter_counts_as_a_program(self):
        worker = Worker(self, {"app.py": app("""
            import multiprocessing
            def act(): multiprocessing.get_context("spawn").Process(target=int).start()
            """)})
        worker.ask("isolate")
        worker.run()
        self.assertRegex(" ".join(worker.rest()), "^violated no-network .*python")


class Deadlines(unittest.TestCase):
    def test_a_handler_is_given_up_when_servers_would(self):
        cases = {
            "def act(): time.sleep(29)": None,
            "def act(): time.sleep(20); time.sleep(20)": "call timeout of 30 s",
            "def act():\n while True: time.sleep(1)": "call timeout",
            "def act(): slow()": "call timeout",
            "def act(): asyncio.run(asyncio.sleep(29))": None,
            "def act(): asyncio.run(asyncio.sleep(31))": "call timeout",
            "async def act(): await asyncio.sleep(3600)": "call timeout",
            "async def act(): await asyncio.Event().wait()": "call timeout",
            "async def act(): await asyncio.to_thread(slow)": "call timeout",
            "async def act(): await asyncio.gather(*(asyncio.to_thread(time.sleep, 20) for _ in 'abc'))": None,
            "async def act(): await asyncio.wait([asyncio.create_task(asyncio.to_thread(slow))], timeout=5)": None,
            "async def act(): asyncio.create_task(asyncio.sleep(3600))": None,
            "async def act(): time.sleep(2); await asyncio.sleep(0); time.sleep(2)": None,
            "async def act(): await remote()": None,
            "async def act(): time.sleep(4)": "blocks the event loop",
        }
        worker = Worker(self, {"app.py": app("""
            def slow(): ...
            testing.mock("app.slow")(lambda: time.sleep(60))
            async def remote(): ...
            @testing.mock("app.remote")
            async def fake(): time.sleep(10)
            @testing.invariant(Thing)
            def define(thing, key):
                exec(bytes.fromhex(key), globals())
            """)})
        for source, reason in cases.items():
            with self.subTest(source):
                worker.ask("reset", 0)
                worker.ask("check", "Thing", source.encode().hex(), "{}")
                for _ in range(6):
                    self.assertRegex(" ".join(worker.run()), f"^again .*{reason}" if reason else "^done 1 return ok")
                self.assertEqual(worker.rest()[0], "holds")

    def test_a_late_handler_is_killed_or_goes_on_and_the_timeout_can_be_set(self):
        worker = Worker(self, {"app.py": app("""
            def post(): ...
            testing.mock("app.post")(lambda: None)

            def act():
                post()
                try:
                    time.sleep(40)
                finally:
                    post()
            """)})
        for _ in range(20):
            self.assertEqual(worker.run()[0], "again")
        self.assertIn(worker.summary()["mocks"][0][1], range(21, 40))
        self.assertEqual([worker.ask("timeout", 41_000), worker.act()], [["ready"], None])

    def test_a_task_that_ignores_its_timeout_is_stopped(self):
        worker = Worker(self, {"app.py": app("@chatroom.task\ndef poll(task):\n while True: time.sleep(60)")})
        task = ["task", 1, "task-poll", "poll", "id", 5000, 0, "task", "poll", "{}", *[""] * 6, 1, 1, 1, 90_000, "ann"]
        self.assertEqual([worker.ask(*task)[3], worker.rest()[0]], ["timeout", "holds"])


class FailingMocks(unittest.TestCase):
    def test_the_seed_makes_them_fail_before_or_after_their_effect(self):
        for mock, call in [
            ("def fake(): LOG.append(1)", "service()"),
            ("class Fake:\n async def pay(self): self.log()\n def log(self): LOG.append(1)", "await service.pay()"),
            ("class Fake:\n def __init__(self): self.cards = Cards()", "service.cards.add()"),
        ]:
            with self.subTest(mock):
                worker = Worker(self, {
                    "app.py": app(f"""
                        service, LOG = None, []
                        async def act():
                            LOG.clear()
                            try:
                                {call}
                            except TimeoutError:
                                return f"failed {{len(LOG)}}"
                            return f"ok {{len(LOG)}}"
                        """),
                    "test_app.py": tests("from app import LOG\nclass Cards:\n def add(self): LOG.append(1)\n")
                    + f"@testing.mock('app.service', fails=TimeoutError)\n{mock}",
                })
                first, second = ([worker.ask("reset", 1)] and [worker.act() for _ in range(60)] for _ in "ab")
                self.assertEqual(first, second)
                self.assertEqual(set(first), {"ok 1", "failed 0", "failed 1"})
                self.assertEqual(worker.summary()["mocks"], [["app.service", 60, 60 - first.count("ok 1")]])

    def test_the_summary_counts_those_that_do_not_say_that_they_never_fail(self):
        worker = Worker(self, {"app.py": app("""
            plain = idle = safe = raising = None
            for name in ("plain", "idle"):
                testing.mock(f"app.{name}")(lambda: 1)
            testing.mock("app.safe", fails=False)(lambda: 1)
            testing.mock("app.raising")(lambda: 1 / 0)

            def act():
                try:
                    return plain() + safe() + raising()
                except ZeroDivisionError:
                    return None
            """)})
        for _ in range(20):
            worker.act()
        self.assertEqual(worker.summary()["mocks"], [["app.plain", 20, 0], ["app.idle", 0, 0], ["app.raising", 20, 20]])


class Simulate(Project):
    def test_it_passes_on_the_options_of_a_deploy_and_the_hint_finds_the_modules(self):
        said = self.run_in({
            "app.py": app("import helper\ndef act(): time.sleep(helper.SECONDS)"),
            "before.py": app("def act(): ..."),
            "lib/helper.py": "SECONDS = 10",
            "check.py": """
                import datetime, sys
                sys.path.append("lib")
                import app
                from chatroom import testing
                options = dict(seeds=range(3, 5), jobs=1)
                print(testing.simulate("app.py", old="before.py", rollback=True, **options))
                testing.simulate("app.py", call_timeout=datetime.timedelta(seconds=5), **options)
                """,
        }, sys.executable, "check.py", status=1)
        self.assertRegex(said, r"(?s)no violation in 2 seeds.*old code.*Violation: seed 3 violates stuck")
        self.assertRegex(said, r"PYTHONPATH=\S*lib .*--call-timeout")

    def test_a_long_reason_stays_in_one_piece(self):
        check = "from chatroom import testing; testing.simulate('app.py', jobs=1)"
        said = self.run_in({"app.py": app("def act(): assert False, 25 * 'word '")}, sys.executable, "-c", check, status=1)
        self.assertIn(24 * "word ", said)

    def test_a_backup_that_is_missing_is_named(self):
        check = "from chatroom import testing; testing.simulate('app.py', backup='-lost', horizon=60)"
        said = self.run_in({"app.py": app("")}, sys.executable, "-c", check, status=1)
        self.assertRegex(said, r"(?s)status 2:.*-lost")
