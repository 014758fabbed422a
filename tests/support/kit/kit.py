"""What tests and benchmarks need to run real servers. src/ is the same for Rust."""

from __future__ import annotations

import itertools
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[3]
PROGRAM = Path(os.environ.get("CHATROOM_TEST_BINARY") or ROOT / "target/release/chatroom").resolve()
# The time limit for what must happen, on a busy machine too, in seconds.
TIMEOUT = 30
# The option for servers of a test that is not about failure detection, so that a stall breaks no link.
SLOW_SUSPICION = ("--suspicion", "4000")
# Whether speed is asserted, which needs an idle machine. `.ci/release strict` sets the variable.
STRICT = os.environ.get("CHATROOM_STRICT") == "1"
# A thread that wakes this many seconds late shows that the machine has stalled.
STALL = 0.2
# The most runs of a test that stalls disturb.
ATTEMPTS = 5
# Loopback addresses that nobody else uses, so that all grids can have the same ports.
HOSTS = (f"127.{64 | os.getpid() >> 8 & 63}.{os.getpid() & 255}.{n % 256}" for n in itertools.count(1))
LINKS, MASTERS = 3000, 10000
# Without the variables that would give options to a server, and without the terminal's width, to which reports adapt.
ENVIRONMENT = {
    name: value for name, value in os.environ.items() if not name.startswith("CHATROOM_") and name != "COLUMNS"
}

T = TypeVar("T")


def until(holds: Callable[[], object], what: str, patience: float = TIMEOUT) -> float:
    """Waits until `holds`, and returns how many seconds that took."""
    begin = time.perf_counter()
    while not holds():
        waited = time.perf_counter() - begin
        if waited > patience:
            raise AssertionError(f"not within {patience:g} s: {what}")
        # Short waits are measured precisely.
        time.sleep(min(max(waited / 50, 0.0005), 0.005))
    return time.perf_counter() - begin


def within(what: str, took: float, bound: float) -> None:
    """Asserts a bound in seconds if `STRICT`. A test that relies on this must be listed in `.ci/steps.py`."""
    if STRICT and took > bound:
        raise AssertionError(f"{what}: {took:.2f} s: expected at most {bound:g} s")


def repeat_if_stalled(test: Callable[[], T]) -> T:
    """Runs a test, and runs it again if it fails and the machine stalled meanwhile.

    This is for tests that must beat a timeout of the program which they cannot lengthen: after a stall, the
    program is right to time out. Other tests wait for conditions instead."""

    def watch(ended: threading.Event, wakeups: list[float]) -> None:
        while not ended.wait(STALL / 10):
            wakeups.append(time.monotonic())

    for _ in range(1, ATTEMPTS):
        ended, wakeups = threading.Event(), [time.monotonic()]
        threading.Thread(target=watch, args=(ended, wakeups)).start()
        try:
            return test()
        except Exception as failure:
            times = [*wakeups, time.monotonic()]
            stall = max(times[at] - times[at - 1] for at in range(1, len(times)))
            if stall < STALL:
                raise
            print(f"{failure!r}: the machine stalled for {stall:.1f} s, so the test runs again", file=sys.stderr)
        finally:
            ended.set()
    return test()


def connect(host: str, port: int, patience: float = TIMEOUT) -> socket.socket:
    """Returns a blocking socket as soon as the port is open."""
    made = []

    def attempt() -> bool:
        try:
            made.append(socket.create_connection((host, port)))
        except ConnectionRefusedError:
            return False
        return True

    until(attempt, f"a server listens on {host}:{port}", patience)
    made[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return made[0]


class Master:
    """Sends commands to a server, and reads its replies. A `timeout` costs a system call for each."""

    def __init__(self, connection: socket.socket, timeout: float | None = TIMEOUT) -> None:
        connection.settimeout(timeout)
        self.socket, self.replies = connection, connection.makefile("rb")

    def line(self) -> str:
        """Returns the next line, without its newline."""
        line = self.replies.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError(f"a server closed the connection after {line!r}")
        return line[:-1].decode()

    def ask(self, line: str) -> str:
        self.socket.sendall(line.encode() + b"\n")
        return self.line()

    def alive(self) -> list[int]:
        return [int(number) for number in self.ask("alive").removeprefix("alive ").split(",")]

    def status(self) -> dict[str, str]:
        return dict(field.partition("=")[::2] for field in self.ask("status").split()[1:])

    def close(self) -> None:
        self.replies.close()
        self.socket.close()


def wait_connected(masters: list[Master], patience: float = TIMEOUT) -> float:
    """Waits until the servers of a grid all list each other, and returns how long that took."""
    everyone = list(range(len(masters)))
    return until(lambda: all(it.alive() == everyone for it in masters), "all are connected", patience)


class Servers:
    """The servers of a grid on an address of their own, and a new folder in `parent`, in which they run.

    `close`, or the end of a `with` block, kills them and removes the folder."""

    def __init__(self, count: int, program: str | Path = PROGRAM, parent: str | Path | None = None) -> None:
        self.count, self.program, self.host = count, Path(program).resolve(), next(HOSTS)
        self.folder = Path(tempfile.mkdtemp(prefix="chatroom-", dir=parent)).resolve()
        self.file = self.folder / "grid.toml"
        self.addresses = [f"{self.host}:{MASTERS + number}" for number in range(count)]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.tls: ssl.SSLContext | None = None

    def __enter__(self) -> Servers:  # noqa: PYI034 (`Self` needs Python 3.11)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.kill(*self.processes)
        shutil.rmtree(self.folder)

    def write(self, head: str = "", tail: str = "", tls: bool = False, name: str = "grid.toml") -> None:
        """Writes the file of a grid called `test`. With `tls`, its servers get certificates."""
        text = f'name = "test"\n{head}\n'
        if tls:
            self.cert("ca", "test")
            text += f'tls-ca = "{self.folder}/test-ca.pem"\n'
        for number, masters in enumerate(self.addresses):
            text += f'[[server]]\nid = {number}\nlisten = "{self.host}:{LINKS + number}"\nmasters = "{masters}"\n'
            if tls:
                self.cert("node", "test", str(number))
                own = self.folder / f"test-node-{number}"
                text += f'tls-cert = "{own}.pem"\ntls-key = "{own}.key"\n'
        (self.folder / name).write_text(text + tail)

    def cert(self, *words: str | Path) -> None:
        command = [self.program, "cert", *words, "--dir", self.folder]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=ENVIRONMENT)

    def secure(self) -> None:
        """Writes the file of a grid with TLS, and lets `connect` use a certificate that may write."""
        self.write(tls=True)
        self.cert("client", "test", "write")
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # The certificate names a node of the grid, not a host.
        self.tls.check_hostname = False
        # Otherwise the clients' key exchange uses P-384, which takes longer than the servers' handshakes.
        self.tls.set_ecdh_curve("prime256v1")
        self.tls.load_verify_locations(self.folder / "test-ca.pem")
        self.tls.load_cert_chain(self.folder / "test-client-write.pem", self.folder / "test-client-write.key")

    def command(self, number: int, *options: str) -> list[str]:
        """Returns the command for a server, which uses the grid's file if one was written."""
        alone = [str(self.count), str(MASTERS + number), "--host", self.host]
        place = ["--grid", str(self.file)] if self.file.exists() else alone
        return [str(self.program), "serve", str(number), *place, *options]

    def start(self, number: int, *options: str, **popen: Any) -> None:
        command = self.command(number, *options)
        self.processes[number] = subprocess.Popen(
            command, cwd=self.folder, env=ENVIRONMENT, stdin=subprocess.DEVNULL, **popen)

    def start_all(self, *options: str, **popen: Any) -> None:
        for number in range(self.count):
            self.start(number, *options, **popen)

    def await_ready(self, timeout: float = TIMEOUT) -> None:
        """Waits until every replica has begun. Until then, its group may need all its servers."""
        until(lambda: all("unready" not in self.ask(n, "status") for n in self.processes), "readiness", timeout)

    def kill(self, *numbers: int) -> None:
        for process in [self.processes.pop(number) for number in numbers]:
            process.kill()
            process.wait()

    def stop(self, number: int) -> None:
        """Sends SIGSTOP, and waits until that has reached all threads: before, a server may still answer."""
        self.processes[number].send_signal(signal.SIGSTOP)
        os.waitpid(self.processes[number].pid, os.WUNTRACED)

    def connect(self, number: int) -> socket.socket:
        connection = connect(self.host, MASTERS + number)
        return self.tls.wrap_socket(connection) if self.tls else connection

    def ask(self, number: int, line: str) -> str:
        """Sends a line on a new connection, and returns the reply."""
        master = Master(self.connect(number))
        try:
            return master.ask(line)
        finally:
            master.close()

    def cpu(self) -> float:
        """Returns the processor time that the servers have used, in seconds."""
        # The clock of another process: clock_getcpuclockid(3).
        return sum(time.clock_gettime((~process.pid << 3) | 2) for process in self.processes.values())

    def memory(self) -> int:
        """Returns the resident memory of all servers, in KiB."""
        texts = (Path(f"/proc/{process.pid}/smaps_rollup").read_text() for process in self.processes.values())
        return sum(int(text.split("\nRss:")[1].split()[0]) for text in texts)
