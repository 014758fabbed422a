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
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/support/kit"))

from kit import ENVIRONMENT, HOSTS, PROGRAM, until

SUBJECTS = Path(__file__).resolve().with_name("subjects")
PORT = 8080
# The header `Authorization` that the hooks in subjects/ admit.
LOGIN = "Bearer tulip"
# In seconds, for a start and for a call.
TIMEOUT = 90


class Failure(Exception):
    """A system or a tool is missing, or has not done what it should."""


def tool(name: str, source: str) -> str:
    path = shutil.which(name)
    if not path:
        raise Failure(f"{name} is not on the PATH: install {source}")
    return path


def descendants(pid: int) -> list[int]:
    """Returns a process's id, and those of all processes below it."""
    found = [pid]
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        # A thread may end meanwhile.
        with contextlib.suppress(OSError):
            for child in children.read_text().split():
                found += descendants(int(child))
    return found


def processor_time(pid: int) -> float:
    """Returns the seconds that all threads of a process have run."""
    # The clock of another process: clock_getcpuclockid(3).
    return time.clock_gettime((~pid << 3) | 2)


class Running:
    """The processes of a system, which serves HTTP at `host`."""

    def __init__(self, folder: Path, host: str, variant: str) -> None:
        self.folder = folder
        self.host = host
        self.variant = variant
        self.log = folder / "log"
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, *command: str | Path, env: dict[str, str] | None = None) -> None:
        # No setting of the user's reaches workerd, such as a key for its makers' cloud.
        bare = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "DO_NOT_TRACK": "1"}
        environment = {**(env or bare), "BENCH_VARIANT": self.variant}
        with self.log.open("a") as log:
            self.processes.append(subprocess.Popen(command, cwd=self.folder, env=environment, stdin=subprocess.DEVNULL,
                                                   stdout=log, stderr=log, start_new_session=True))

    def post(self, path: str, body: object, login: str = LOGIN) -> Any:
        headers = {"Content-Type": "application/json", "Authorization": login}
        with contextlib.closing(http.client.HTTPConnection(self.host, PORT, timeout=TIMEOUT)) as connection:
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
        for pid in self.pids():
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
        # Our workers get the Python that runs this script.
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment = {**ENVIRONMENT, "PATH": path, "BENCH_NO_IO": "0" if self.io else "1"}
        if self.build.name:
            environment["PYTHONPATH"] = str(self.build.package or "")
        options = ["--host", system.host, "--http", f"{system.host}:{PORT}", "--servers", str(self.servers)]
        if self.workers > 1:
            options += ["--workers", str(self.workers)]
        system.start(self.build.program, "run", shutil.copy(self.app, system.folder), *options, env=environment)


@dataclass(frozen=True)
class Workerd:
    """The system that we compare with, whose package is installed in `home`."""

    home: Path
    title = "workerd 1.20261211.1"
    PACKAGE = "@cloudflare/workerd-linux-64@1.20261211.1"

    def prepare(self) -> None:
        """Installs the package, unless exactly this version is there."""
        record = self.home / "installed"
        if record.exists() and record.read_text().strip() == self.PACKAGE:
            return
        print(f"installing {self.title} in {self.home}", file=sys.stderr)
        options = ["--ignore-scripts", "--no-audit", "--no-fund", "--prefix", str(self.home)]
        command = [tool("npm", "Node.js"), "install", *options, self.PACKAGE]
        if subprocess.run(command, stdout=sys.stderr, check=False).returncode != 0:
            raise Failure(f"could not install {self.title}: `{' '.join(command)}` failed")
        record.write_text(self.PACKAGE)

    def start(self, system: Running) -> None:
        (system.folder / "state").mkdir()
        server = self.home / "node_modules/@cloudflare/workerd-linux-64/bin/workerd"
        system.start(server, "serve", SUBJECTS / "workerd.capnp")


@contextlib.contextmanager
def serving(subject: Ours | Workerd, variant: str) -> Iterator[Running]:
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
        unshare += ["--map-current-user", "--keep-caps"]
    loopback = [tool("ip", "the package iproute2"), "link", "set", "lo", "up"]
    trial = subprocess.run([*unshare, *loopback], capture_output=True, text=True, check=False)
    if trial.returncode != 0:
        raise Failure(f"workerd runs only in a network namespace, which needs root or user namespaces: {trial.stderr}")
    script = ["sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv]
    os.execve(unshare[0], [*unshare, *script], {**os.environ, "BENCH_ISOLATED": "1"})
