"""How a worker finds an application's modules."""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path

TIMEOUT = 90
TILL = """
import chatroom

@chatroom.entity
class Till:
    def get(self, ctx):
        return [__name__, price()]
"""


class Loading(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(textwrap.dedent(text))

    def start(self, file, *options, cwd=".", mode="serve"):
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(TIMEOUT)
        self.lines = self.socket.makefile(encoding="utf-8")
        with theirs, (self.folder / "log").open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, *options, "-m", "chatroom._worker", file],
                stdin=theirs,
                stderr=log,
                cwd=self.folder / cwd,
                env={**os.environ, "CHATROOM_WORKER": mode, "CHATROOM_WORKER_PROTOCOL": "2",
                     "PYTHONPATH": str(Path(__file__).resolve().parents[1])},
            )
        for cleanup in (self.socket.close, self.lines.close, self.process.wait, self.process.kill):
            self.addCleanup(cleanup)

    def ask(self, *lines):
        self.socket.sendall("".join(f"{line}\n" for line in lines).encode())
        return self.lines.readline().rstrip("\n")

    def get(self, *first):
        """Waits for the worker, and returns what its handler returns."""
        self.assertRegex(self.ask(*first), "^manifest\t", (self.folder / "log").read_text())
        self.assertEqual(self.ask(), "hello\t1\tTill")
        answer = self.ask("task\t1\tTill\tk\tid\t0\t0\tclient\tget\t{}").split("\t")
        self.assertEqual(answer[:4], ["done", "1", "return", "ok"], answer)
        return json.loads(answer[4])

    def failure(self):
        self.assertEqual(self.process.wait(TIMEOUT), 1)
        return (self.folder / "log").read_text()

    def test_a_neighbour_that_imports_the_application_by_its_full_name_gets_the_same_classes(self):
        main = "from shop import parts\nclass Coin: ...\ndef price(): return parts.coin() is Coin" + TILL
        for package, parts in [
            ("", "def coin():\n import shop.main\n return shop.main.Coin"),
            ("", "from shop.main import Coin\ndef coin(): return Coin"),
            ("from .main import Coin", "import shop\ndef coin(): return shop.Coin"),
            ("from .main import Coin", "def coin():\n import main\n return main.Coin"),
        ]:
            with self.subTest(parts):
                self.write({"shop/__init__.py": package, "shop/parts.py": parts, "shop/main.py": main})
                self.start("shop/main.py")
                self.assertTrue(self.get()[1])

    def test_a_file_with_relative_imports_is_part_of_its_package_from_any_folder(self):
        self.write({
            "shop/__init__.py": "from .web.main import Till",
            "shop/calendar.py": "def price(): return 3",
            "shop/web/main.py": "from ..calendar import price\nfrom calendar import isleap" + TILL,
        })
        for cwd, file in [(".", "shop/web/main.py"), ("shop/web", "main.py")]:
            self.start(file, cwd=cwd)
            self.assertEqual(self.get(), ["shop.web.main", 3])

    def test_another_file_in_a_package_is_run_as_a_script(self):
        self.write({
            "shop/__init__.py": "",
            "shop/prices.py": "def price(): return 3",
            "shop/main.py": "import shop.prices\nfrom prices import price" + TILL,
        })
        self.start("main.py", cwd="shop")
        self.assertEqual(self.get(), ["main", 3])

    def test_a_successor_needs_no_file_of_the_package(self):
        self.write({
            "firm/__init__.py": "",
            "firm/shop/__init__.py": "",
            "firm/shop/prices.py": "def price(): return 3",
            "firm/shop/main.py": "from .prices import price" + TILL,
        })
        self.start("firm/shop/main.py", "-Xchatroom_code=send")
        code = self.ask()
        shutil.rmtree(self.folder / "firm")
        self.start("firm/shop/main.py", "-Xchatroom_code=receive")
        self.assertEqual(self.get(code), ["firm.shop.main", 3])

    def test_the_tests_of_a_package_mock_by_the_full_name(self):
        self.write({
            "shop/prices.py": "def price(): return 3",
            "shop/main.py": "from .prices import price" + TILL,
            "shop/test_main.py": """
                from chatroom import testing
                from .main import Till

                @testing.mock("shop.prices.price")
                def price():
                    return Till.__module__
                """,
        })
        self.start("shop/main.py", mode="test")
        self.assertEqual(self.get(), ["shop.main", "shop.main"])

    def test_a_file_may_have_the_name_of_a_module_that_the_worker_uses(self):
        self.write({"queue.py": "def price(): return 3" + TILL, "socket.py": "1 / 0"})
        for mode in ("serve", "test"):
            self.start("queue.py", mode=mode)
            self.assertEqual(self.get()[1], 3)
        self.write({"test_queue.py": "from queue import Till"})
        self.start("queue.py", mode="test")
        self.assertIn("rename queue.py", self.failure())

    def test_a_package_with_the_name_of_a_loaded_library_is_explained(self):
        self.write({"json/__init__.py": "", "json/main.py": "from . import prices" + TILL})
        self.start("json/main.py")
        self.assertIn("rename the folder", self.failure())

    def test_a_lock_of_the_module_belongs_to_the_loop_of_the_handlers(self):
        self.write({"app.py": """
            import asyncio, chatroom
            POLITE = asyncio.Semaphore(1)

            async def fetch():
                async with POLITE:
                    return await asyncio.sleep(0, 1)

            @chatroom.entity
            class Till:
                async def get(self, ctx):
                    return await asyncio.gather(fetch(), fetch())
            """})
        for mode in ("serve", "test"):
            self.start("app.py", mode=mode)
            self.assertEqual(self.get(), [1, 1])
