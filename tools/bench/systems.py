"""How entities.py installs, starts and stops each system. Their programs and configurations are in subjects/."""
from __future__ import annotations

import contextlib
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# This import also finds the kit.
from application import descendants, processor_time
from kit import ENVIRONMENT, HOSTS, PROGRAM, until

SUBJECTS = Path(__file__).resolve().with_name("subjects")
PORT = 8080
# The header `Authorization` that the hooks in subjects/ admit.
LOGIN = "Bearer tulip"
# In seconds, for a start and for a call.
TIMEOUT = 90
# The id of the user and the group that root gives to PostgreSQL.
NOBODY = 65534


class Failure(Exception):
    """A system or a tool is missing, or has not done what it should."""


def tool(name: str, source: str) -> str:
    path = shutil.which(name)
    if not path:
        raise Failure(f"{name} is not on the PATH: install {source}")
    return path


class Running:
    """The processes of a system, which serves HTTP at `host`."""

    def __init__(self, folder: Path, host: str, variant: str) -> None:
        self.folder = folder
        self.host = host
        self.variant = variant
        self.log = folder / "log"
        # Each with the signal that ends it.
        self.processes: dict[subprocess.Popen[bytes], int] = {}

    def start(self, *command: str | Path, stop: int = signal.SIGKILL, **options: Any) -> subprocess.Popen[bytes]:
        # No setting of the user's reaches a peer, such as a key for its makers' cloud.
        bare = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "DO_NOT_TRACK": "1",
                "AWS_EC2_METADATA_DISABLED": "true"}
        options["env"] = {**options.get("env", bare), "BENCH_VARIANT": self.variant}
        with self.log.open("a") as log:
            process = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                       start_new_session=True, **options)
        self.processes[process] = stop
        return process

    def finish(self, *command: str | Path, **options: Any) -> None:
        process = self.start(*command, **options)
        status = process.wait()
        del self.processes[process]
        if status != 0:
            raise Failure(f"{command[0]} ended with status {status}")

    def post(self, path: str, body: object, port: int = PORT, login: str = LOGIN) -> Any:
        headers = {"Content-Type": "application/json", "Authorization": login}
        with contextlib.closing(http.client.HTTPConnection(self.host, port, timeout=TIMEOUT)) as connection:
            connection.request("POST", path, json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise Failure(f"POST {path} has the status {response.status}: {text}")
        return json.loads(text or "null")

    def wait_for(self, request: Callable[[], object], what: str) -> None:
        """Repeats a request until it succeeds, unless a process ends first."""

        def succeeds() -> bool:
            for process in self.processes:
                if process.poll() is not None:
                    raise Failure(f"{process.args!r} ended with status {process.returncode}")
            try:
                request()
            except (OSError, Failure):
                return False
            return True

        until(succeeds, what, TIMEOUT)

    def pids(self) -> list[int]:
        return [pid for process in self.processes if process.poll() is None for pid in descendants(process.pid)]

    def processor_times(self) -> dict[str, float]:
        """Returns the seconds that the live processes have run, by their roles."""
        times: dict[str, float] = defaultdict(float)
        for pid in self.pids():
            # A process may end meanwhile.
            with contextlib.suppress(OSError):
                words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                role = "serve" if "serve" in words else "run" if "run" in words else "other"
                times[role] += processor_time(pid)
        return times

    def stop(self) -> None:
        pids = self.pids()
        for process, number in self.processes.items():
            process.send_signal(number)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(10)
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in self.processes:
            process.wait()


@dataclass(frozen=True)
class Build:
    """Our program, and the folder of a Python package to use in place of the one that it embeds."""

    program: Path = PROGRAM
    package: Path | None = None
    # As the user wrote it. The default build has none, and finds its package as `chatroom run` always does.
    name: str = ""

    @classmethod
    def parse(cls, text: str) -> Build:
        program, _, package = text.partition(":")
        return cls(Path(program).resolve(), Path(package).resolve() if package else None, text)

    def check(self) -> None:
        if not self.program.is_file():
            raise Failure(f"{self.program} is missing: run ./build")
        if self.package and not (self.package / "chatroom/__init__.py").is_file():
            raise Failure(f"{self.package} lacks the package chatroom: expected a folder like python/")
        if self.name and not self.package:
            probe = [sys.executable, "-Ec", "import chatroom.aio"]
            if subprocess.run(probe, cwd="/", capture_output=True, check=False).returncode == 0:
                raise Failure(f"{sys.executable} has chatroom installed, which would replace the package in {self.name}: "
                              "use another Python, or name a package")


@dataclass(frozen=True)
class Ours:
    app: Path
    io: bool
    servers: int
    workers: int
    build: Build = Build()

    @property
    def is_python(self) -> bool:
        return self.app.suffix == ".py"

    @property
    def title(self) -> str:
        parts = ["Python" if self.is_python else "Rust"]
        if not self.io:
            parts.append("no I/O")
        parts.append("1 server" if self.servers == 1 else f"{self.servers} servers")
        if self.workers > 1:
            parts.append(f"{self.workers} workers")
        if self.build.name:
            parts.append(self.build.name)
        return ", ".join(parts)

    def prepare(self) -> None:
        self.build.check()
        if not self.app.is_file():
            raise Failure(f"{self.app} is missing: run `cargo build --release -p chatroom-entity --example bench`")

    def start(self, system: Running) -> None:
        system.host = next(HOSTS)
        # Our workers get the same Python as the peers'.
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment = {**ENVIRONMENT, "PATH": path, "BENCH_NO_IO": "0" if self.io else "1"}
        if self.build.name:
            environment["PYTHONPATH"] = str(self.build.package or "")
        options = ["--host", system.host, "--http", f"{system.host}:{PORT}", "--servers", str(self.servers)]
        if self.workers > 1:
            options += ["--workers", str(self.workers)]
        system.start(self.build.program, "run", shutil.copy(self.app, system.folder), *options, env=environment)


@dataclass(frozen=True)
class Peer:
    """Another system, whose packages are installed in `home`."""

    home: Path
    title = ""
    NPM = ""
    PIP = ""

    @property
    def python(self) -> Path:
        return self.home / "venv/bin/python"

    def prepare(self) -> None:
        """Installs the packages, unless exactly these are there."""
        record = self.home / "installed"
        packages = f"{self.NPM} {self.PIP}\n"
        if record.exists() and record.read_text() == packages:
            return
        print(f"installing {self.title} in {self.home}", file=sys.stderr)
        commands: list[list[str | Path]] = []
        if self.NPM:
            options = ["--ignore-scripts", "--no-audit", "--no-fund"]
            commands.append([tool("npm", "Node.js"), "install", *options, "--prefix", self.home, self.NPM])
        if self.PIP:
            commands.append([sys.executable, "-m", "venv", self.home / "venv"])
            commands.append([self.python, "-m", "pip", "install", "--quiet", *self.PIP.split()])
        for command in commands:
            if subprocess.run(command, stdout=sys.stderr, check=False).returncode != 0:
                raise Failure(f"could not install {self.title}: `{' '.join(map(str, command))}` failed")
        record.write_text(packages)

    def start(self, system: Running) -> None:
        raise NotImplementedError


class Restate(Peer):
    title = "Restate 1.8.1"
    NPM = "@restatedev/restate-server-linux-x64@1.8.1"
    PIP = "restate-sdk==1.5.5 granian==2.8.7"

    def start(self, system: Running) -> None:
        shutil.copy(SUBJECTS / "on_restate.py", system.folder)
        server = self.home / "node_modules/@restatedev/restate-server-linux-x64/bin/restate-server"
        system.start(server, "--config-file", SUBJECTS / "restate.toml")
        options = ["--interface", "asginl", "--http", "2", "--host", "127.0.0.1", "--port", "9080"]
        system.start(self.python, "-m", "granian", *options, "on_restate:app")
        deployment = {"uri": "http://127.0.0.1:9080"}
        system.wait_for(lambda: system.post("/deployments", deployment, port=9070), "Restate registers the handlers")


class Workerd(Peer):
    title = "workerd 1.20261211.1"
    NPM = "@cloudflare/workerd-linux-64@1.20261211.1"

    def start(self, system: Running) -> None:
        (system.folder / "state").mkdir()
        server = self.home / "node_modules/@cloudflare/workerd-linux-64/bin/workerd"
        system.start(server, "serve", SUBJECTS / "workerd.capnp")


class Dbos(Peer):
    title = "DBOS 3.4.0"
    OPTIONS: tuple[str, ...] = ()
    PIP = "dbos==3.4.0 sqlalchemy==2.1.10 psycopg==3.3.11 fastapi==0.170.1 uvicorn[standard]==0.58.0"

    @staticmethod
    def postgres() -> Path:
        """Returns the folder of PostgreSQL's programs, which Debian keeps off the PATH."""
        initdb = shutil.which("initdb")
        if not initdb and shutil.which("pg_config"):
            initdb = shutil.which("initdb", path=subprocess.check_output(["pg_config", "--bindir"], text=True).strip())
        if not initdb:
            raise Failure("initdb is neither on the PATH nor in `pg_config --bindir`: install the package postgresql")
        return Path(initdb).resolve().parent

    def prepare(self) -> None:
        self.postgres()
        super().prepare()

    def start(self, system: Running) -> None:
        programs = self.postgres()
        user: dict[str, Any] = {}
        # PostgreSQL does not run as root.
        if os.geteuid() == 0:
            user = {"user": NOBODY, "group": NOBODY, "extra_groups": []}
            os.chown(system.folder, NOBODY, NOBODY)
        # `--no-sync` only shortens initdb. The server syncs each commit.
        system.finish(programs / "initdb", "--no-sync", "--auth=trust", "--username=bench", "-E", "UTF8", "state", **user)
        # After SIGKILL its shared memory would stay.
        system.start(programs / "postgres", "-D", "state", "-h", "127.0.0.1", "-k", "", stop=signal.SIGQUIT, **user)
        options = ["--quiet", "--host=127.0.0.1", "--username=bench", "--dbname=postgres"]
        system.wait_for(lambda: system.finish(programs / "pg_isready", *options), "PostgreSQL accepts connections")
        system.start(self.python, SUBJECTS / "on_dbos.py", *self.OPTIONS)


class PlainDbos(Dbos):
    title = f"{Dbos.title}, plain transactions"
    OPTIONS = ("--plain",)


PEERS: dict[str, type[Peer]] = {"restate": Restate, "workerd": Workerd, "dbos": Dbos, "dbos-plain": PlainDbos}


@contextlib.contextmanager
def serving(subject: Ours | Peer, variant: str) -> Iterator[Running]:
    """Runs a system in a new folder, and yields it once it has handled a call."""
    with tempfile.TemporaryDirectory(prefix="chatroom-bench-") as folder:
        system = Running(Path(folder), "127.0.0.1", variant)
        system.log.touch()
        try:
            subject.start(system)
            system.wait_for(lambda: system.post("/Counter/first/add", {"by": 0}), "the first call succeeds")
            yield system
        except (Failure, OSError, AssertionError) as error:
            raise Failure(f"{subject.title}: {error}\nits log ends with:\n{system.log.read_text()[-3000:]}") from error
        finally:
            system.stop()


def isolate() -> None:
    """Runs this script again in a new network namespace with loopback alone, unless this is that run."""
    if os.environ.get("BENCH_ISOLATED") == "1":
        if len(Path("/proc/net/route").read_text().splitlines()) > 1:
            raise Failure("BENCH_ISOLATED is set, but this network has routes: expected loopback alone")
        return
    unshare = [tool("unshare", "the package util-linux"), "--net"]
    if os.geteuid() != 0:
        # Not `--map-root-user`, under which PostgreSQL would not start.
        unshare += ["--map-current-user", "--keep-caps"]
    loopback = [tool("ip", "the package iproute2"), "link", "set", "lo", "up"]
    trial = subprocess.run([*unshare, *loopback], capture_output=True, text=True, check=False)
    if trial.returncode != 0:
        raise Failure(f"the peers run only in a network namespace, which needs root or user namespaces: {trial.stderr}")
    script = ["sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv]
    os.execve(unshare[0], [*unshare, *script], {**os.environ, "BENCH_ISOLATED": "1"})
