"""The declaration `io=False`, and what a `Harness` takes for I/O."""

import asyncio
import contextlib
import functools
import importlib
import io
import json
import logging
import mimetypes
import os
import random
import secrets
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import unittest
import uuid
import warnings
import zoneinfo
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone
from pathlib import Path
from unittest import mock

import chatroom


def harness(action, *, declared=False):
    def upgrade(state, version):
        action()
        return state

    @chatroom.entity(io=declared, version=2, upgrade=upgrade)
    class Thing:
        notes: chatroom.Map[int] = chatroom.Map()

        def act(self, ctx) -> int:
            with contextlib.suppress(BaseException):
                action()
            return 1

        def idle(self, ctx) -> int:
            ctx.every("0 9 * * *", "Asia/Tokyo").idle()
            return len(self.notes) + len(ctx.events())

    return chatroom.Harness(Thing), Thing


def act(action, **options):
    entities, thing = harness(action, **options)
    return entities.get(thing, "ann").act()


class Declaration(unittest.TestCase):
    def test_it_is_a_boolean(self):
        with self.assertRaisesRegex(TypeError, "Thing: io='no': expected True or False"):
            harness(print, declared="no")

    def test_a_coroutine_is_an_error(self):
        with self.assertRaisesRegex(TypeError, "Eager.wait is an `async def`: expected a plain `def`"):

            @chatroom.entity(io=False)
            class Eager:
                async def wait(self, ctx): ...

    def test_a_coroutine_behind_a_decorator_fails_its_call(self):
        def hide(function):
            return functools.wraps(function)(lambda *args: function(*args))

        @chatroom.entity(io=False)
        class Eager:
            @hide
            async def wait(self, ctx): ...

        with self.assertRaisesRegex(TypeError, "Eager.wait is an `async def`"):
            chatroom.Harness(Eager).get(Eager, "ann").wait()


class Enforcement(unittest.TestCase):
    def setUp(self):
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.folder = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        self.path = self.folder / "data"
        self.file = self.stack.enter_context(self.path.open("w+"))

    def test_io_is_reported_with_its_line_even_if_it_fails_and_is_caught(self):
        ours, _ = map(self.stack.enter_context, socket.socketpair())
        database = self.stack.enter_context(contextlib.closing(sqlite3.connect(self.folder / "db")))
        pool = self.stack.enter_context(ThreadPoolExecutor())
        cases = [
            ("opens the file '.*data'", lambda: self.path.read_text()),
            ("opens the file '.*missing'", lambda: (self.folder / "missing").read_text()),
            ("uses the file '.*data'", lambda: self.file.write("x")),
            ("uses the file '.*data'", lambda: json.dump(1, self.file)),
            ("uses a file descriptor", lambda: os.write(self.file.fileno(), b"x")),
            ("looks for a file", lambda: self.path.exists()),
            ("lists the folder", lambda: os.listdir(self.folder)),
            ("changes the file '.*new'", lambda: (self.folder / "new").mkdir(exist_ok=True)),
            ("uses a socket", lambda: ours.sendall(b"x")),
            ("uses a socket for '.*missing'", lambda: ours.bind(str(self.folder / "missing"))),
            ("opens the database '.*db'", lambda: sqlite3.connect(self.folder / "db").close()),
            ("uses a database of sqlite3", lambda: database.execute("select 1")),
            ("uses a database of sqlite3", lambda: database.cursor().execute("select 1")),
            ("starts the program 'true'", lambda: subprocess.run(["true"], capture_output=True, check=True)),
            ("sleeps", lambda: time.sleep(0.001)),
            ("sleeps", lambda: asyncio.run(asyncio.sleep(0.001))),
            ("waits for another thread", lambda: threading.Event().wait(0.001)),
            ("hands work to another thread", lambda: pool.submit(self.path.read_text).result()),
        ]
        for deed, action in cases:
            with self.subTest(deed):
                place = rf"\(test_entity_no_io.py:{action.__code__.co_firstlineno}\)"
                message = rf"^Thing\('ann'\).act {deed}.*io=False: do that in a @chatroom.task.* {place}$"
                self.assertRaisesRegex(RuntimeError, message, act, action)
                self.assertEqual(act(action, declared=True), 1)
        self.assertIsNone(sys.getprofile())

    def test_an_upgrade_may_do_no_io_either(self):
        entities, thing = harness(self.path.read_text)
        entities.set_state(thing, "ann", {}, version=1)
        self.assertRaisesRegex(RuntimeError, "idle opens the file", entities.get(thing, "ann").idle)

    def test_logs_clocks_randomness_imports_and_zones_are_no_io(self):
        logger = logging.getLogger(self.id())
        logger.propagate = False
        logger.addHandler(logging.FileHandler(self.folder / "log", delay=True))
        self.addCleanup(logger.handlers[0].close)
        (self.folder / "lazily_imported.py").write_text("with open(__file__) as file: file.read()")
        self.stack.enter_context(mock.patch("sys.path", [*sys.path, str(self.folder)]))
        # As under pytest.
        self.stack.enter_context(contextlib.redirect_stdout(self.file))
        self.stack.enter_context(contextlib.redirect_stderr(self.file))
        ended = []

        def harmless():
            logger.error("text", stack_info=True)
            print("text", flush=True)
            sys.stderr.write("text")
            sys.__stderr__.write("")
            traceback.print_stack()
            warnings.warn("text", stacklevel=1)
            importlib.import_module("lazily_imported")
            zoneinfo.ZoneInfo.no_cache("America/Lima")
            mimetypes.MimeTypes().guess_type("a.png")
            io.TextIOWrapper(io.BytesIO()).write("text")
            Path(json.__file__).read_text()
            time.sleep(0)
            ended.append([time.time(), datetime.now(timezone.utc), random.random(), uuid.uuid4(), secrets.token_hex()])

        entities, thing = harness(harmless)
        self.assertEqual((entities.get(thing, "ann").act(), entities.get(thing, "ann").idle(), len(ended)), (1, 0, 1))

    def test_a_task_may_do_io(self):
        @chatroom.task
        def read_the_data(task) -> str:
            return self.path.read_text()

        @chatroom.entity(io=False)
        class Owner:
            def begin(self, ctx):
                ctx.start(read_the_data, then=self.end)()

            def end(self, ctx, result: chatroom.Result[str]):
                ctx.publish(result.code)

        entities = chatroom.Harness(Owner)
        entities.get(Owner, "ann").begin()
        self.assertEqual(entities.events(Owner, "ann"), ["ok"])
