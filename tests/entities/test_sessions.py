"""Under `chatroom test`, an `async def` workload gets the results of its calls, and sleeps in simulated time."""

import os
import re
import subprocess
import tempfile
import textwrap
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, ROOT, program
from tests.support.entities import TIMEOUT

# A voucher is valid for three days. Nobody can guess its code, so only a session can redeem one.
SHOP = """\
import asyncio, datetime, secrets, time
import chatroom
from chatroom import Refused, testing

DAY = 24 * 3600

@chatroom.entity(index=["status"])
class Voucher:
    status: str = "new"
    code: str = ""

    def issue(self, ctx) -> str:
        if self.status != "new":
            raise Refused("issued")
        self.status, self.code = "valid", secrets.token_hex(8)
        ctx.after(2 * DAY).remind()
        return self.code

    @chatroom.internal
    def remind(self, ctx) -> None:
        ctx.after(DAY).expire()

    @chatroom.internal
    def expire(self, ctx) -> None:
        if self.status == "valid":
            self.status = "expired"

    def redeem(self, ctx, code: str) -> datetime.datetime:
        if code != self.code or self.status != "valid":
            raise Refused(self.status)
        self.status = "redeemed"
        return ctx.date
"""
LATE = """
@testing.workload
async def latecomer(client):
    voucher = client.get(Voucher, secrets.token_hex(4))
    code = await voucher.issue()
    await client.sleep(datetime.timedelta(days=3, minutes=1))
    redeemed = await voucher.redeem(code)
    assert not redeemed
"""
ACCEPTS_EXPIRED = ('self.status != "valid":\n            raise', 'self.status in ("new", "redeemed"):\n            raise')


class Sessions(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def write(self, tests, *patches, file="shop.py"):
        source = SHOP + textwrap.dedent(tests)
        for old, new in patches:
            self.assertEqual(source.count(old), 1, old)
            source = source.replace(old, new)
        (self.folder / file).parent.mkdir(exist_ok=True)
        (self.folder / file).write_text(source)

    def simulate(self, *options, status):
        environment = dict(ENVIRONMENT, COLUMNS="1000", PYTHONPATH=os.fspath(ROOT / "python"))
        # Few of the workloads redeem a voucher.
        options += ("--accept=handler-never-succeeds",)
        done = subprocess.run([program(), "test", "shop.py", *options], cwd=self.folder, env=environment, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=5 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def saved_plan(self):
        (plan,) = self.folder.glob("sim-failures/*.plan")
        return plan

    def test_a_bug_that_needs_a_result_and_three_days_is_found_shrunk_and_replayed(self):
        self.write(LATE, ACCEPTS_EXPIRED)
        report = self.simulate("--seeds=3", status=1)
        self.assertRegex(report, r"(?s)violates latecomer: assert not redeemed.*issue.*remind.*expire.*redeem")
        plan = self.saved_plan()
        self.assertEqual(len(re.findall(r'"session\\tlatecomer\\t\d+\\t3"', plan.read_text())), 1)
        self.assertEqual(plan.read_text().count(" say "), 1)
        self.assertIn("violates latecomer", self.simulate("--replay", plan, status=1))
        # A session does not wake after the horizon.
        near = self.folder / "near.plan"
        near.write_text(plan.read_text().replace("note protocol", "note horizon 86400\nnote protocol"))
        self.assertIn(" 1 call", self.simulate("--replay", near, status=0))
        # The replay uses the codes that the application makes now.
        self.write(LATE, ACCEPTS_EXPIRED, ("token_hex(8)", "token_hex(9)"))
        self.simulate("--replay", plan, status=1)
        self.write(LATE)
        self.assertIn("2 calls (1 ", self.simulate("--replay", plan, status=0))
        self.write(LATE, ("def latecomer", "def renamed"))
        self.assertIn('"latecomer": expected the name of', self.simulate("--replay", plan, status=2))

    def test_a_sleep_ends_after_the_earlier_timers_and_a_refusal_ends_a_session(self):
        self.write(LATE)
        self.simulate("--seeds=6", status=0)

    def test_asyncio_the_clock_and_find_work_beside_a_plain_workload(self):
        self.write("""
            @testing.workload
            def plain(client):
                client.get(Voucher, "shared").issue()

            @testing.workload
            async def racer(client):
                keys = sorted(secrets.token_hex(4) for _ in range(2))
                first, second = (client.get(Voucher, key, caller="ann") for key in keys)
                code, _ = await asyncio.gather(first.issue(), second.issue())
                results = await asyncio.gather(first.redeem(code), first.redeem(code), return_exceptions=True)
                assert sorted(type(result).__name__ for result in results) == ["Refused", "datetime"]
                before = time.time()
                await asyncio.sleep(4 * DAY)
                assert time.time() - before >= 4 * DAY - 1
                found = client.find(Voucher, status__in=["redeemed", "expired"])
                page = await asyncio.wait_for(found.page(1), DAY)
                everything = [key async for key in found]
                assert len(page.keys) == 1 and page.next and set(keys) <= set(everything)
                await client.get(Voucher, "shared", caller="done").issue()

            @testing.at_rest
            def each_session_ends(world):
                callers = [call.caller for call in world.calls(Voucher)]
                assert callers.count("ann") == 4 * callers.count("done") > 0
        """)
        self.simulate("--seeds=3", status=0)

    def test_an_endless_session_is_stopped_with_an_error(self):
        self.write("""
            @testing.workload
            async def endless(client):
                try:
                    while True:
                        await client.sleep(0.01)
                finally:
                    await client.generate()
        """)
        output = self.simulate("--seeds=2", status=1)
        self.assertIn("endless was stopped after 100 steps", output)
        self.assertNotIn("Exception", output)

    def test_wrong_arguments_are_no_refusal(self):
        self.write(LATE, ("voucher.issue()", "voucher.issue(1)"))
        self.assertRegex(self.simulate("--seeds=1", status=1), "violates latecomer: .*InvalidError")

    def test_a_plain_workload_waits(self):
        self.write("""
            @testing.workload
            def patient(client):
                voucher = client.get(Voucher, secrets.token_hex(4))
                voucher.issue()
                client.wait(datetime.timedelta(days=4))
                voucher.redeem("")

            @testing.at_rest
            def all_come_late(world):
                assert {call.error for call in world.calls(Voucher, "redeem")} == {"expired"}
        """)
        self.simulate("--seeds=2", status=0)

    def test_a_session_across_a_deploy_may_get_results_that_it_does_not_expect(self):
        tests = """
            @testing.workload
            async def customer(client):
                code = await client.get(Voucher, secrets.token_hex(4)).issue()
                await client.sleep(DAY)
                [key async for key in client.find(Voucher, status="valid")]
                assert len(code) == len(await client.get(Voucher, secrets.token_hex(4)).issue()) == 16
        """
        self.write(tests, file="old/shop.py")
        self.write(tests, ("token_hex(8)", "token_hex(9)"), ("== 16", "== 18"))
        self.simulate("--old=old/shop.py", "--rollback", "--seeds=5", "--accept=workload-across-versions", status=0)
        # Once only the new code runs, its own sessions count.
        self.write(tests, ("token_hex(8)", "token_hex(9)"))
        self.assertIn("violates customer", self.simulate("--old=old/shop.py", "--seeds=5", status=1))
