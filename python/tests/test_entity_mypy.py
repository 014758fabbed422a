"""The mypy plugin finds wrong calls of entities, and accepts right ones."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MYPY = shutil.which("mypy", path=os.pathsep.join([str(ROOT / "target/python/bin"), *os.get_exec_path()]))
# A comment is the error that its line must get.
SOURCE = """
import chatroom, chatroom.aio, decimal
from bank import Account

@chatroom.task(attempts=2)
async def wind(task: chatroom.Task, turns: int) -> None: ...

@chatroom.entity(version=2)
class Clock:
    alarms: chatroom.Map[int] = chatroom.Map()

    @chatroom.query
    def first(self, ctx: chatroom.Context) -> int:
        return next(self.alarms.keys(limit=1))  # return-value

    price: decimal.Decimal = decimal.Decimal(0)

    async def tick(self, ctx: chatroom.Context, step: int = 1) -> int:
        ctx.after(1).tick(step=2)
        ctx.after(1).tick("2")  # arg-type
        ctx.at(ctx.date).tick("2")  # arg-type
        ctx.every("@daily").tock()  # attr-defined
        ctx.start(wind)(turns=2).upper()
        ctx.start(wind, name="wind")("2")  # arg-type
        ctx.send(Account, "ann").withdraw()  # call-arg
        ctx.send("Other", "ann").anything(x=1)
        return step

async def use(client: chatroom.Entities, aio: chatroom.aio.Entities) -> int:
    client.get(Account, "ann").deposit("5")  # arg-type
    client.get(Account, "ann").deposti(5)  # attr-defined
    text: str = client.get(Account, "ann").get()  # assignment
    text = await aio.get(Clock, "c").tick()  # assignment
    client.start(Clock, "c", caller="ann").tick("2")  # arg-type
    text = client.start(Clock, "c").tick().result()  # assignment
    text = await (await aio.start(Clock, "c").tick()).result()  # assignment
    client.find(Clock, price__gte=5, price__in=[decimal.Decimal(1)]).order_by("price").page()
    client.find("Other", anything=1)
    client.find(Clock, prize=5)  # call-arg
    aio.find(Clock, price__lt="5")  # arg-type
    other = client.get("Other", "ann")
    other.anything(x=text)
    return client.get(Clock, "c").tick() + await aio.get(Account, "ann").deposit(5)
"""


@unittest.skipUnless(MYPY, "mypy is not installed")
class Plugin(unittest.TestCase):
    def test_exactly_the_wrong_calls_are_reported(self):
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "use.py").write_text(SOURCE)
            Path(folder, "mypy.ini").write_text("[mypy]\nstrict = True\nplugins = chatroom.mypy\n")
            for example in ("bank/bank.py", "limiter/limiter.py"):
                shutil.copy(ROOT / "examples" / example, folder)
            environment = {**os.environ, "PYTHONPATH": str(ROOT / "python")}
            run = subprocess.run([MYPY, "."], cwd=folder, env=environment, capture_output=True, text=True, check=False)
        lines = enumerate(SOURCE.split("\n"), 1)
        expected = [(f"use.py:{number}", line.partition("# ")[2]) for number, line in lines if "#" in line]
        self.assertEqual(re.findall(r"(\S+): error: .*\[(\S+)\]\n", run.stdout), expected, run.stdout + run.stderr)
