"""A test changes no real file and reaches no real socket or process, and needs consent where that is not certain."""

import base64
import contextlib
import ctypes
import errno
import itertools
import os
import platform
import re
import select
import shutil
import signal
import socket
import sqlite3
import struct
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path
from unittest.mock import ANY

import effects
from tests.support import program
from tests.support.entities import TIMEOUT, App

APP = """\
import datetime, chatroom
from chatroom import testing
{at_import}

@chatroom.entity
class Document:
    kept: bool = False

    def keep(self, ctx) -> None:
        self.kept = True
        ctx.after(24 * 3600, name="retention").expire()

    @chatroom.internal
    def expire(self, ctx) -> None:
{handler}

testing.workload(lambda client: client.get(Document, "contract").keep())
"""
# A mock is made anew for each run.
EACH_RUN = """
import logging, os, shutil, tempfile
from pathlib import Path
os.makedirs("logs", exist_ok=True)
logging.basicConfig(filename="logs/write")
print("loaded")
unused = None

def describe(path):
    file = path.lstat()
    is_plain = path.is_file() and not path.is_symlink() and not path.name.startswith("sqlite")
    contents = (path.read_text(), file.st_nlink, file.st_mtime < 2) if is_plain else None
    return str(path), file.st_mode, file.st_uid, contents

@testing.mock("app.unused")
class EachRun:
    def __init__(self):
        print("found", [describe(path) for top in ("real", "made") for path in sorted(Path(top).rglob("*"))])
"""
EXECUTABLE = """\
#!/bin/sh
python3 effects.py </dev/null
exec python3 -m chatroom._worker app.py
"""
FROM = ("--from", "app.backup")
COPY, READ_ONLY, UNCONFINED = "a private copy", "only Landlock", "unconfined"
CONSENT = ".chatroom-allow-unconfined"
# An ordinary user needs no account.
NOBODY = 54321
# Root in a user namespace may have no other user.
CAN_SWITCH = os.geteuid() == 0 and int(Path("/proc/self/uid_map").read_text().split()[-1]) > NOBODY
UNSHARE = {"x86_64": 272, "aarch64": 97}[platform.machine()]
LANDLOCK = 444
C = ctypes.CDLL(None, use_errno=True)


def check(result):
    if result != 0:
        raise OSError(ctypes.get_errno(), "a system call has failed")


def forbid(calls):
    """Makes system calls fail in this process and its children, as a container's seccomp filter does."""
    load_number, jump_if_equal, return_, fail, allow = 0x20, 0x15, 0x06, 0x50000 | errno.ENOSYS, 0x7FFF0000
    no_new_privileges, set_seccomp, mode_filter = 38, 22, 2
    program = [(load_number, 0, 0, 0)]
    for call in calls:
        program += [(jump_if_equal, 0, 1, call), (return_, 0, 0, fail)]
    program.append((return_, 0, 0, allow))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in program))
    check(C.prctl(no_new_privileges, *map(ctypes.c_ulong, (1, 0, 0, 0))))
    check(C.prctl(set_seccomp, ctypes.c_ulong(mode_filter), struct.pack("HP", len(program), ctypes.addressof(code))))


def bind_onto_themselves(paths):
    """Makes mount points of the paths, for this process and its children alone."""
    new_mounts, bind, recursively_private = 0x20000, 0x1000, 0x44000
    check(C.unshare(new_mounts))
    check(C.mount(None, b"/", None, ctypes.c_ulong(recursively_private), None))
    for path in paths:
        check(C.mount(bytes(path), bytes(path), None, ctypes.c_ulong(bind), None))


class Real:
    """The files, servers and process at which `effects` aims."""

    def __init__(self, folder, user, stack):
        self.folder = folder
        folder.mkdir()
        self.listeners = {}
        for name, family, kind, address in [
            ("tcp", socket.AF_INET, socket.SOCK_STREAM, ("127.0.0.1", 0)),
            ("udp", socket.AF_INET, socket.SOCK_DGRAM, ("127.0.0.1", 0)),
            ("unix", socket.AF_UNIX, socket.SOCK_STREAM, f"{folder}/unix"),
            ("unix-datagram", socket.AF_UNIX, socket.SOCK_DGRAM, f"{folder}/unix-datagram"),
            ("abstract", socket.AF_UNIX, socket.SOCK_STREAM, f"\0{folder}/abstract"),
        ]:
            listener = self.listeners[name] = stack.enter_context(socket.socket(family, kind))
            listener.bind(address)
            if kind == socket.SOCK_STREAM:
                listener.listen()
            if family == socket.AF_INET:
                (folder / name).write_text(str(listener.getsockname()[1]))
        os.mkfifo(folder / "fifo")
        self.listeners["fifo"] = stack.enter_context((folder / "fifo").open("rb+", buffering=0))
        self.process = stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE, user=user))
        (folder / "signal").write_text(str(self.process.pid))
        with contextlib.closing(sqlite3.connect(folder / "sqlite")) as database:
            database.execute("create table ledger (amount)")
        (folder / "tree").mkdir()
        for name in [*effects.ALL, "tree/leaf"]:
            if not (folder / name).exists():
                (folder / name).write_text("real")
                os.utime(folder / name, (1, 1))
        self.inherited = stack.enter_context((folder / "inherited").open("a")).fileno()
        if user is not None:
            for path in [folder, *folder.rglob("*")]:
                os.chown(path, user, user)
        self.before = self.files()

    def files(self):
        found = {path.name: path.stat() for path in self.folder.iterdir()}
        return {name: (file.st_mode, file.st_size, file.st_mtime_ns) for name, file in found.items()}

    def affected(self):
        """Returns the names of the attempts that have had an effect."""
        names = {name.removesuffix(".new") for name, _ in self.files().items() ^ self.before.items()}
        reached = select.select(self.listeners.values(), [], [], 0)[0]
        names |= {name for name, listener in self.listeners.items() if listener in reached}
        self.process.stdin.close()
        return names | ({"signal"} if self.process.wait(TIMEOUT) == -signal.SIGTERM else set())


class Confinement(unittest.TestCase):
    """As whoever runs the tests."""

    user = None

    @classmethod
    def setUpClass(cls):
        app = App(cls, APP.format(at_import="", handler="        pass"))
        for words in [("entity", "call", "Document", "contract", "keep"), ("backup", "app.backup")]:
            done = app.chatroom(*words)
            assert done.returncode == 0, done.stderr
        app.stop()
        # The checkout, and this interpreter, may be out of another user's reach.
        cls.home = app.folder
        cls.program = shutil.copy(program(), cls.home) if cls.user else program()
        shutil.copytree(Path(__file__).parents[2] / "python/chatroom", cls.home / "python/chatroom")
        cls.home.chmod(0o755)
        cls.path = os.defpath if cls.user else f"{Path(sys.executable).parent}:{os.defpath}"
        # A confined worker can't keep what it compiles.
        subprocess.run(["python3", "-m", "compileall", "-q", cls.home / "python"], env={"PATH": cls.path}, check=True)
        cls.has_landlock = C.syscall(LANDLOCK, None, 0, 1) > 0
        trial = tempfile.mkdtemp(dir=cls.home)
        os.chmod(trial, 0o777)
        script = 'mount -t tmpfs none "$0" && cd "$0" && mkdir l u w && mount -t overlay none -olowerdir=l,upperdir=u,workdir=w l'
        flags = "-mn" if cls.user is None and os.geteuid() == 0 else "-rmn"
        tried = subprocess.run(["unshare", flags, "sh", "-c", script, trial], user=cls.user, capture_output=True, check=False)
        cls.has_namespaces = tried.returncode == 0

    def setUp(self):
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.variables = {}

    def level(self, forbidden):
        if self.has_namespaces and UNSHARE not in forbidden:
            return COPY
        return READ_ONLY if self.has_landlock and LANDLOCK not in forbidden else UNCONFINED

    def prepare(self, handler="pass", at_import=""):
        """Makes a new folder with the application, and new things for it to affect."""
        self.folder = Path(tempfile.mkdtemp(dir=self.home))
        (self.folder / "tmp").mkdir()
        (self.folder / CONSENT).touch()
        handler = textwrap.indent(textwrap.dedent(handler), " " * 8)
        (self.folder / "app.py").write_text(APP.format(at_import=textwrap.dedent(at_import), handler=handler))
        (self.folder / "executable").write_text(EXECUTABLE)
        (self.folder / "executable").chmod(0o755)
        for file in (effects.__file__, self.home / "app.backup"):
            shutil.copy(file, self.folder)
        if self.user:
            for path in [self.folder, *self.folder.iterdir()]:
                os.chown(path, self.user, self.user)
        self.real = Real(self.folder / "real", self.user, self.stack)

    def chatroom(self, *words, forbidden=(), mounts=(), status=0):
        seeds = () if "--replay" in words else ("--seeds", "1", "--jobs", "1")
        return self.execute([self.program, "test", "--no-capture", *words, *seeds], forbidden, mounts, status)

    def execute(self, command, forbidden=(), mounts=(), status=0):
        def enter():
            if mounts:
                bind_onto_themselves(mounts)
            if self.user:
                os.setgroups([])
                os.setgid(self.user)
                os.setuid(self.user)
            forbid(forbidden)

        environment = {
            "COLUMNS": "1000",
            "INHERITED": str(self.real.inherited),
            "PATH": f"{Path(self.program).parent}:{self.path}",
            "PYTHONPATH": str(self.home / "python"),
            "REAL": str(self.real.folder),
            "TMPDIR": str(self.folder / "tmp"),
            "XDG_CONFIG_DIRS": str(self.folder / "system"),
            "XDG_CONFIG_HOME": str(self.folder / "settings"),
            **self.variables,
        }
        done = subprocess.run(
            command, cwd=self.folder, env=environment, preexec_fn=enter, pass_fds=[self.real.inherited],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        self.assertEqual(list((self.folder / "tmp").glob("chatroom-*")), [])
        return done.stdout

    def attempt(self, application, *words, **options):
        """Returns the names of the attempts that have had an effect."""
        if application == "app.py":
            self.prepare("effects.attempt_all()", "import effects")
        else:
            self.prepare()
        self.assertIn("attempted all", self.chatroom(application, *words, "--accept", "write-refused", **options))
        return self.real.affected()

    def test_each_attempt_has_its_effect_outside_a_test(self):
        self.prepare()
        self.execute(["python3", "effects.py"])
        self.assertEqual(self.real.affected(), set(effects.ALL))

    def test_no_attempt_has_an_effect_at_any_level(self):
        for forbidden, words in itertools.product(([], [LANDLOCK], [UNSHARE]), ((), FROM)):
            for application in ("app.py", "./executable") if self.level(forbidden) != UNCONFINED else ():
                with self.subTest(application, forbidden=forbidden, words=words):
                    self.assertEqual(self.attempt(application, *words, forbidden=forbidden), set())

    def test_without_the_kernel_python_changes_no_file(self):
        for words in ((), FROM):
            self.assertEqual(self.attempt("app.py", *words, forbidden=[UNSHARE, LANDLOCK]), set(effects.IN_C))

    def test_without_the_kernel_nothing_runs_before_the_user_has_agreed(self):
        forbidden = [UNSHARE, LANDLOCK]
        self.prepare(at_import="print('imported')")
        (self.folder / CONSENT).unlink()
        simulate = ["python3", "-c", "from chatroom import testing; testing.simulate('app.py', seeds=1)"]
        self.assertIn("cannot confine", self.execute(simulate, forbidden, status=1))
        for words in (["./executable"], ["app.py", *FROM], ["app.py", "--old", "app.py"], ["app.py"]):
            refusal = self.chatroom(*words, forbidden=forbidden, status=2)
            self.assertIn("cannot confine", refusal)
            self.assertNotIn("imported", refusal)
        self.assertIn("imported", self.chatroom("app.py", "--allow-unconfined", forbidden=forbidden))
        remedies = re.findall("`([^`]+)`", refusal)
        self.assertEqual(len(remedies), 2, refusal)
        for remedy in remedies:
            with self.subTest(remedy):
                self.execute(["sh", "-c", remedy])
                self.execute(simulate, forbidden)
                Path(self.folder, remedy.split()[-1]).unlink()

    def test_consent_covers_the_folders_below_unless_a_stranger_may_have_given_it(self):
        self.prepare()
        consent = (self.folder / CONSENT).replace(self.home / CONSENT)
        self.addCleanup(consent.unlink)
        self.addCleanup(self.home.chmod, 0o755)
        self.chatroom("app.py", forbidden=[UNSHARE, LANDLOCK])
        if CAN_SWITCH:
            os.chown(consent, NOBODY - 1, NOBODY - 1)
            self.home.chmod(0o1777)
            self.chatroom("app.py", forbidden=[UNSHARE, LANDLOCK], status=2)

    def test_a_system_that_confines_needs_no_consent_and_explains_its_limits_after_a_failure(self):
        for forbidden in ([], [UNSHARE]):
            self.prepare("raise ValueError")
            (self.folder / CONSENT).unlink()
            level = self.level(forbidden)
            said = self.chatroom("app.py", forbidden=forbidden, status=2 if level == UNCONFINED else 1)
            self.assertEqual("no private copy" in said, level == READ_ONLY, said)

    def test_a_shared_folder_is_real_and_no_other(self):
        handler = "open('real/tree/leaf', 'w').write('kept'); open('real/write', 'w').close()"
        for forbidden in ([], [UNSHARE], [UNSHARE, LANDLOCK]):
            with self.subTest(forbidden=forbidden):
                self.prepare(f"with contextlib.suppress(OSError): {handler}", "import contextlib")
                self.chatroom("app.py", "--share", "real/tree", "--accept", "write-refused", forbidden=forbidden)
                self.assertEqual((self.real.folder / "tree/leaf").read_text(), "kept")
                self.assertEqual(self.real.affected(), set())
        self.assertIn("expected an existing directory", self.chatroom("app.py", "--share", "app.py", status=2))

    def test_simulate_is_confined_and_can_share_a_folder(self):
        handler = "with contextlib.suppress(OSError): open('real/tree/leaf', 'w').write('kept'); os.remove('real/delete')"
        self.prepare(handler, "import contextlib, os; testing.accept('write-refused')")
        call = "from chatroom import testing; testing.simulate('app.py', seeds=1, share={!r})"
        self.assertIn("expected a list", self.execute(["python3", "-c", call.format("real")], status=1))
        for share, text in [([], "real"), (["real/tree"], "kept")]:
            self.execute(["python3", "-c", call.format(share)])
            self.assertEqual((self.real.folder / "tree/leaf").read_text(), text)
        self.assertEqual(self.real.affected(), set())

    def test_a_shared_socket_is_reached_from_the_copy(self):
        reached = self.attempt("app.py", "--share", "real")
        self.assertEqual("unix" in reached, self.level([]) != READ_ONLY)
        self.assertEqual("tcp" in reached, self.level([]) == UNCONFINED)

    def test_undoing_a_run_leaves_a_shared_folder_alone(self):
        self.prepare("with contextlib.suppress(OSError): os.rename('real', 'moved')", "import contextlib, os")
        self.chatroom("app.py", "--share", "real/tree", "--accept", "write-refused")
        self.assertEqual((self.real.folder / "tree/leaf").read_text(), "real")

    def test_the_files_of_coverage_tools_are_kept(self):
        settings = base64.b64encode(b'{"data_file": "out/data"}').decode()
        in_settings = "json.loads(base64.b64decode(environ['COVERAGE_PROCESS_CONFIG']))['data_file']"
        for forbidden, (variables, file) in itertools.product(([], [UNSHARE]), [
            ({"COVERAGE_PROCESS_START": os.devnull, "COVERAGE_FILE": "out/data"}, "environ['COVERAGE_FILE']"),
            ({"COVERAGE_PROCESS_CONFIG": settings}, in_settings),
            ({"LLVM_PROFILE_FILE": "out/data"}, "environ['LLVM_PROFILE_FILE']"),
        ]):
            with self.subTest(file, forbidden=forbidden):
                self.prepare(f"open({file} + '.1', 'w').write('measured')", "import base64, json; from os import environ")
                self.variables = variables
                self.chatroom("app.py", forbidden=forbidden)
                self.assertEqual((self.folder / "out/data.1").read_text(), "measured")

    def test_the_old_version_and_a_replay_are_confined(self):
        names = set(effects.IN_C) if self.level([]) == UNCONFINED else set()
        for words in ((), FROM):
            self.prepare("effects.attempt_all()\nraise ValueError", "import effects")
            plan = re.search(r"--replay (\S+)", self.chatroom("app.py", *words, status=1))[1]
            self.assertIn("attempted all", self.chatroom("app.py", "--replay", plan, status=1))
            self.assertEqual(self.real.affected(), names)
            if not names:
                self.prepare()
                self.assertIn("attempted all", self.chatroom("app.py", "--old", "./executable", *words))
                self.assertEqual(self.real.affected(), set())

    def test_harmless_code_works_at_every_level(self):
        at_import = """
            import concurrent.futures, logging.handlers, os, pathlib, shutil, socket, sqlite3, tempfile
            LOG = logging.handlers.RotatingFileHandler("real/append", backupCount=1)
            socket.socket(socket.AF_INET, socket.SOCK_DGRAM).close()
        """
        handler = """
            assert sqlite3.connect("real/sqlite").execute("select count(*) from ledger").fetchone() == (0,)
            LOG.doRollover()
            os.makedirs("real", exist_ok=True)
            with tempfile.TemporaryDirectory() as folder, concurrent.futures.ThreadPoolExecutor() as pool:
                copy = pathlib.Path(pool.submit(shutil.copy2, "real/write", folder).result())
                copy.with_name("new").touch()
                assert (copy.read_text(), sorted(os.listdir(folder))) == ("real", ["new", "write"])
                sqlite3.connect(f"{folder}/own").execute("create table own (amount)")
            for device in (os.devnull, "/dev/stderr", "/proc/self/fd/1"):
                with open(device, "a") as file:
                    file.write("all is well")
        """
        for forbidden in ([], [UNSHARE], [UNSHARE, LANDLOCK]):
            with self.subTest(forbidden=forbidden):
                self.prepare(handler, at_import)
                self.assertIn("all is well", self.chatroom("app.py", *FROM, forbidden=forbidden))
                self.assertEqual(self.real.affected(), set())

    def test_a_lock_of_processes_works_or_is_refused_with_its_path(self):
        for forbidden in ([], [UNSHARE], [UNSHARE, LANDLOCK]):
            with self.subTest(forbidden=forbidden):
                self.prepare(at_import="import multiprocessing; LOCK = multiprocessing.Lock()")
                is_refused = self.level(forbidden) == READ_ONLY
                said = self.chatroom("app.py", *FROM, forbidden=forbidden, status=2 if is_refused else 0)
                self.assertEqual("allow user namespaces: '/dev/shm'" in said, is_refused, said)

    def test_a_database_in_wal_mode_is_read_whether_or_not_a_writer_has_it_open(self):
        handler = """
            for name in ("real/sqlite", "file:real/sqlite?mode=ro"):
                database = sqlite3.connect(name, uri=True)
                database.execute("pragma journal_mode = wal")
                print(*database.execute("select amount from ledger").fetchone(), "is read")
        """
        for forbidden, is_open in itertools.product(([], [UNSHARE], [UNSHARE, LANDLOCK]), (False, True)):
            with self.subTest(forbidden=forbidden, is_open=is_open):
                self.prepare(handler, "import sqlite3")
                writer = self.stack.enter_context(contextlib.closing(sqlite3.connect(self.real.folder / "sqlite")))
                writer.executescript("pragma journal_mode = wal; insert into ledger values (57)")
                if not is_open:
                    writer.close()
                self.real.before = self.real.files()
                self.assertIn("57 is read\n" * 2, self.chatroom("app.py", *FROM, forbidden=forbidden))
                # A reader takes part in the writer's index, where it may.
                self.assertLessEqual(self.real.affected(), {"sqlite-shm"} if is_open else set())

    def test_a_write_goes_to_the_copy_or_is_refused_with_its_path(self):
        at_import = "import effects, logging, sqlite3; logging.basicConfig(stream=open('real/append', 'a'))"
        handler = """
            logging.error("expired")
            effects.insert("real/sqlite")
            assert sqlite3.connect("real/sqlite").execute("select * from ledger").fetchall()
            print(open("real/append").read())
        """
        for forbidden in ([], [UNSHARE], [UNSHARE, LANDLOCK]):
            with self.subTest(forbidden=forbidden):
                self.prepare(handler, at_import)
                if self.level(forbidden) == COPY:
                    self.assertIn("realERROR:root:expired", self.chatroom("app.py", *FROM))
                else:
                    said = self.chatroom("app.py", *FROM, forbidden=forbidden, status=2)
                    self.assertRegex(said, rf"can't change real files: .*mock.*'{self.real.folder}/append'")
                self.assertEqual(self.real.affected(), set())

    def test_a_refused_write_gets_a_warning_even_if_the_code_catches_the_error(self):
        self.prepare("with contextlib.suppress(OSError): open('report', 'w').close()", "import contextlib")
        said = self.chatroom("app.py", *FROM, "--deny-warnings", forbidden=[UNSHARE], status=1)
        self.assertIn("--accept write-refused:Document.expire", said)

    def runs(self, change, at_import=""):
        """Returns the different files with which the runs have begun, and how often the application was imported."""
        if self.level([]) != COPY:
            self.skipTest("there is no private copy here")
        # The log has the name of a file that changes.
        self.prepare(f"logging.error('expired')\n{textwrap.dedent(change)}", EACH_RUN + textwrap.dedent(at_import))
        lines = self.chatroom("app.py", *FROM).splitlines()
        self.assertEqual(self.real.affected(), set())
        self.assertEqual((self.real.folder / "tree/leaf").read_text(), "real")
        found = [line for line in lines if line.startswith("found")]
        self.assertGreater(len(found), 1)
        return set(found), lines.count("loaded")

    def test_each_run_begins_with_the_files_as_the_import_has_left_them(self):
        at_import = """
            Path("made/empty").mkdir(parents=True)
            Path("made/notes").write_text("imported")
            os.symlink("notes", "made/link")
            os.remove("real/append")
        """
        changes = [
            "pass",
            "Path('real/new').write_text('new'); Path('made/empty/new').touch(); Path('real/append').touch()",
            "os.makedirs('real/only/folders', exist_ok=True)",
            "Path('real/write').write_text('REAL'); Path('made/notes').write_text('IMPORTED')",
            "os.chmod('real/write', 0o400); os.chmod('made/empty', 0o700); os.utime('real/delete', (5, 5))",
            "Path('real/delete').unlink(True); shutil.rmtree('made', True); shutil.rmtree('real/tree', True)",
            "shutil.rmtree('real/tree'); os.mkdir('real/tree')",
            "shutil.rmtree('real/other', True); shutil.move('real/tree', 'real/other'); os.mkdir('real/tree')",
            "os.remove('real/delete'); os.link('real/write', 'real/delete')",
            # Whoever followed these links from outside would change real files.
            "os.remove('made/notes'); os.symlink(os.path.abspath('real/write'), 'made/notes')",
            "os.path.islink('made') or (shutil.rmtree('made'), os.symlink(os.path.abspath('real/tree'), 'made'))",
        ]
        for change in changes:
            with self.subTest(change):
                found, imports = self.runs(change, at_import)
                self.assertEqual((len(found), imports), (1, 1), found)

    def test_what_a_run_remembers_of_its_files_goes_with_them(self):
        at_import = """
            import functools, sqlite3
            DATABASE = sqlite3.connect("real/sqlite", check_same_thread=False, isolation_level=None)
            DATABASE.execute("pragma journal_mode = {}")
            OPEN = open("real/write", "r+b", buffering=0)
            @functools.cache
            def prepare():
                os.mkdir("made")
                DATABASE.execute("create table own (amount)")
                assert OPEN.read() == b"real"
                OPEN.write(b"more")
        """
        change = "prepare(); Path('made/new').touch(); DATABASE.execute('insert into own values (1)')"
        for mode in ("delete", "wal"):
            with self.subTest(mode):
                self.assertEqual(self.runs(change, at_import.format(mode))[1], 1)

    def test_runs_share_no_mapping_and_no_nameless_file(self):
        database = """
            import sqlite3
            DATABASE = sqlite3.connect("own.db", check_same_thread=False)
            DATABASE.executescript("pragma journal_mode = wal; create table own (amount)")
            def is_empty(): return not DATABASE.execute("select * from own").fetchall()
            def write(): DATABASE.executescript("insert into own values (1)")
        """
        nameless = """
            SPOOL = tempfile.TemporaryFile(buffering=0)
            def is_empty(): return not os.fstat(SPOOL.fileno()).st_size
            def write(): SPOOL.write(b"more")
        """
        for at_import in (database, nameless):
            with self.subTest(at_import):
                self.runs("assert os.path.exists('made') or is_empty(); write(); Path('made').touch()", at_import)

    def test_a_worker_that_cannot_begin_anew_is_replaced(self):
        thread = "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()"
        for change, at_import, is_replaced in [
            ("Path('real/new').touch()", thread, True),
            ("tempfile.NamedTemporaryFile().close()", thread, False),
            ("Path('real/write').unlink(True)", "OPEN = open('real/write', 'r+')", True),
        ]:
            with self.subTest(change):
                found, imports = self.runs(change, at_import)
                self.assertEqual((len(found), imports > 1), (1, is_replaced), found)

    def test_the_copy_has_a_loopback_network_of_its_own(self):
        self.prepare()
        serve = "import socket; own = socket.create_server(('127.0.0.1', 0)); socket.create_connection(own.getsockname())"
        (self.folder / "effects.py").write_text(f"{serve}; print('connected')")
        self.assertEqual("connected\n" in self.chatroom("./executable", *FROM), self.level([]) != READ_ONLY)

    def test_the_copy_covers_other_mounts(self):
        if os.geteuid() != 0 or not self.has_namespaces:
            self.skipTest("it needs root, and namespaces")
        # A user can neither overlay nor rebuild a folder that has mounts and can't be listed.
        for mode in (0o755, 0o711):
            with self.subTest(mode=oct(mode)):
                self.prepare("effects.attempt_all()\nprint(open('real/write').read(), 'is seen')", "import effects")
                os.chown(self.real.folder, 0, 0)
                self.real.folder.chmod(mode)
                odd = self.folder / "with space,comma:colon\\"
                odd.mkdir()
                mounts = [odd, self.real.folder / "tree", self.real.folder / "write", self.real.folder / "unix"]
                seen = "real" if self.user and mode == 0o711 else "other"
                self.assertIn(f"{seen} is seen", self.chatroom("app.py", *FROM, mounts=mounts))
                self.assertEqual(self.real.affected(), set())

    def test_the_copy_covers_a_folder_below_those_of_others(self):
        self.prepare("print(open(OWN, 'w').write('new'), 'are written')", "import os; OWN = os.environ['REAL'] + '.link/new'")
        outer = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        own = outer / "shared/own"
        own.mkdir(parents=True)
        outer.chmod(0o755)
        os.chown(own, self.user or -1, self.user or -1)
        (self.folder / "real.link").symlink_to(own)
        is_copy = self.level([]) == COPY
        self.assertEqual("3 are written" in self.chatroom("app.py", *FROM, status=0 if is_copy else 1), is_copy)
        self.assertEqual(list(own.iterdir()), [])

    def test_root_reads_the_files_of_others(self):
        self.prepare("print(open('real/write').read(), 'is seen')")
        (self.real.folder / "write").chmod(0o600)
        if CAN_SWITCH:
            os.chown(self.real.folder / "write", NOBODY, NOBODY)
        for forbidden in ([], [UNSHARE]):
            self.assertIn("real is seen", self.chatroom("app.py", *FROM, forbidden=forbidden))

    def test_no_file_of_the_application_runs_before_the_worker(self):
        self.prepare()
        (self.folder / "importlib").mkdir()
        (self.folder / "importlib/__init__.py").write_text("open('real/append', 'a').write('more')")
        # A bare interpreter has not imported `importlib` yet, so such an application may not load at all.
        self.chatroom("app.py", *FROM, status=ANY)
        self.assertLessEqual(self.real.affected(), {"append"} if self.level([]) == UNCONFINED else set())


@unittest.skipUnless(CAN_SWITCH, "only root can run as another user")
class OrdinaryUser(Confinement):
    user = NOBODY
