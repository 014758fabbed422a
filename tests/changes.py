#!/usr/bin/env python3
"""Changes the agents of a grid of real processes under load, and checks every answer.

Each request increments a counter and is answered with its value, so one that is lost, repeated or
out of order shows at once. Prints the slowest answer during each change. `--full` has the sizes of
docs/CHANGING.md.
"""

import argparse
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SERVERS = 6
# The server that is never ended, and has the clients.
STAYS = 5
PATIENCE = 120


class Grid:
    """Servers with both runtimes, and their file."""

    def __init__(self, program: str, host: str, folder: Path) -> None:
        self.program, self.host, self.folder = program, host, folder
        self.agents = {
            "store": 'type = "kv"\nservers = [0]',
            "locks": 'type = "locks"\nshards = 1\nvoters = 3\nservers = [0, 1, 2]',
        }
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.write("first.toml")

    def write(self, name: str) -> str:
        text = 'name = "changes"\n'
        for server in range(SERVERS):
            text += f'[[server]]\nid = {server}\nlisten = "{self.host}:{3000 + server}"\n'
            text += f'masters = "{self.host}:{10000 + server}"\n'
        text += "".join(f"[agent.{name}]\n{keys}\n" for name, keys in self.agents.items())
        (self.folder / name).write_text(text)
        return name

    def start(self, server: int) -> None:
        """Starts a server, always with the first file: the table counts."""
        command = [self.program, "serve", str(server), "--grid", "first.toml", "--state", "state"]
        command += ["--log", "error", "--runtime", ["std", "smol"][server % 2]]
        self.processes[server] = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL)

    def kill(self, server: int) -> None:
        process = self.processes.pop(server)
        process.kill()
        process.wait()

    def begin(self, **agents: str) -> subprocess.Popen[str]:
        """Begins a change of some agents."""
        self.agents.update(agents)
        command = [self.program, "grid", "apply", "--delete", self.write("next.toml")]
        command += ["--server", f"{self.host}:{10000 + STAYS}"]
        return subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, text=True)

    def apply(self, **agents: str) -> None:
        finish(self.begin(**agents))

    def connect(self, server: int) -> socket.socket:
        end = time.monotonic() + PATIENCE
        while True:
            try:
                client = socket.create_connection((self.host, 10000 + server), PATIENCE)
            except ConnectionRefusedError:
                assert time.monotonic() < end, f"server {server} accepts no clients"
                time.sleep(0.02)
            else:
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return client

    def ask(self, lines: list[str], server: int = STAYS) -> list[str]:
        """Returns the answers to lines, of which only the choice of an agent has none."""
        with self.connect(server) as client, client.makefile() as answers:
            client.sendall("".join(f"{line}\n" for line in lines).encode())
            asked = [line for line in lines if not line.startswith("agent ")]
            return [answers.readline().rstrip("\n") for _ in asked]

    def until(self, server: int, line: str, holds: Callable[[str], bool]) -> None:
        end = time.monotonic() + PATIENCE
        while not holds(answer := self.ask([line], server)[0]):
            assert time.monotonic() < end, answer
            time.sleep(0.01)

    def await_ready(self) -> None:
        for server in self.processes:
            self.until(server, "status", lambda answer: "unready" not in answer)


def finish(change: subprocess.Popen[str]) -> None:
    printed, _ = change.communicate(timeout=PATIENCE)
    assert change.returncode == 0 and "done: version" in printed, printed


class Load:
    """Sends requests at a fixed rate, whether or not the earlier ones are answered."""

    def __init__(self, grid: Grid, rate: int) -> None:
        grid.ask(["agent store"] + [f"put counter{key} 0" for key in range(64)])
        # A lease of no time is always granted, and its token counts the messages of its bucket.
        names = [f"lock name{key} 0" for key in range(200)]
        tokens = grid.ask(["agent locks", *names])
        self.locks = [line for line, token in zip(names, tokens) if token == "token 0"]
        tokens = grid.ask(["agent locks", *self.locks])
        self.first = [int(token.split()[1]) + 1 for token in tokens]
        self.client, self.rate = grid.connect(STAYS), rate
        self.waiting: deque[tuple[float, str, str]] = deque()
        self.answered, self.slowest, self.is_over = 0, 0.0, False
        self.wrong: list[str] = []
        self.threads = [threading.Thread(target=it, daemon=True) for it in (self.send, self.check)]
        for thread in self.threads:
            thread.start()

    def request(self, number: int) -> tuple[str, str]:
        """Returns the lines of a request, and the only right answer."""
        if number % 2:
            count, key = divmod(number // 2, 64)
            return f"agent store\ncas counter{key} {count} {count + 1}\n", "ok"
        count, key = divmod(number // 2, len(self.locks))
        return f"agent locks\n{self.locks[key]}\n", f"token {self.first[key] + count}"

    def send(self) -> None:
        begun, sent = time.monotonic(), 0
        while not self.is_over:
            now = time.monotonic()
            due = [self.request(it) for it in range(sent, int((now - begun) * self.rate))]
            self.waiting.extend((now, *request) for request in due)
            self.client.sendall("".join(lines for lines, _ in due).encode())
            sent += len(due)
            time.sleep(0.002)
        self.client.shutdown(socket.SHUT_WR)

    def check(self) -> None:
        for answer in self.client.makefile():
            since, lines, expected = self.waiting.popleft()
            self.slowest = max(self.slowest, time.monotonic() - since)
            self.answered += 1
            if answer.rstrip("\n") != expected:
                self.wrong.append(f"{lines!r}: {answer!r} instead of {expected!r}")

    def during(self, name: str, action: Callable[[], None]) -> None:
        """Does something, and waits for the answers to all that was sent meanwhile."""
        begun, before, self.slowest = time.monotonic(), self.answered, 0.0
        action()
        took, sent = time.monotonic() - begun, self.answered + len(self.waiting)
        while self.answered <= sent:
            assert time.monotonic() < begun + took + PATIENCE, f"{name}: no more answers"
            time.sleep(0.01)
        assert not self.wrong, f"{name}: {self.wrong[:3]}"
        count, slowest = self.answered - before, self.slowest * 1000
        print(f"{name:<44}{took:6.2f} s {count:8} answers, slowest {slowest:5.0f} ms", flush=True)

    def end(self) -> None:
        self.is_over = True
        for thread in self.threads:
            thread.join()
        assert not self.wrong and not self.waiting, (self.wrong[:3], len(self.waiting))


def run(grid: Grid, rate: int, values: int, agents: int) -> None:
    def store(servers: list[int]) -> str:
        return f'type = "kv"\nvoters = {len(servers)}\nservers = {servers}'

    def locks(shards: int) -> str:
        return f'type = "locks"\nshards = {shards}\nvoters = 3\nservers = [0, 1, 2]'

    def crash_in_a_change() -> None:
        change = grid.begin(store=store([0, 1, 2]), locks=locks(5))
        grid.until(STAYS, "@grid show", lambda it: "waits" in it or change.poll() is not None)
        grid.kill(1)
        grid.start(1)
        finish(change)

    def take_back() -> None:
        grid.kill(4)
        change = grid.begin(store=store([2, 3, 4]))
        grid.until(STAYS, "@grid show", lambda answer: "without a link to server 4" in answer)
        change.kill()
        change.communicate()
        grid.apply(store=store([0, 1, 2]))
        grid.start(4)

    def ask_all() -> None:
        lines = [line for it in range(agents) for line in (f"agent a{it}", "get key")]
        assert grid.ask(lines) == ["none"] * agents

    def end(server: int, how: signal.Signals) -> None:
        grid.processes[server].send_signal(how)
        ask_all()
        grid.kill(server)

    for server in range(SERVERS):
        grid.start(server)
    grid.await_ready()
    assert grid.ask(["codes", "@grid plan"]) == ["codes", "error invalid there are no agents: expected at least one"]
    value = "x" * 32_768
    for first in range(0, values, 32):
        puts = [f"put value{key} {value}" for key in range(first, first + 32)]
        assert (answers := set(grid.ask(["agent store", *puts]))) == {"ok"}, (first, answers)
    load = Load(grid, rate)
    load.during("no change", lambda: time.sleep(1))
    load.during("1 to 3 replicas", lambda: grid.apply(store=store([0, 1, 2])))
    load.during(f"move all replicas of {values // 32} MiB", lambda: grid.apply(store=store([3, 4, 5])))
    load.during("1 to 8 shards", lambda: grid.apply(locks=locks(8)))
    load.during("8 to 2 shards", lambda: grid.apply(locks=locks(2)))
    load.during("kill -9 during a change", crash_in_a_change)
    grid.await_ready()
    load.during("take back a move to a dead server", take_back)
    grid.await_ready()
    many = {f"a{it}": store([0, 1, 2]) for it in range(agents)}
    load.during(f"add {agents} agents", lambda: grid.apply(**many))
    load.during("ask each of them", ask_all)
    for server, how in enumerate([signal.SIGTERM, signal.SIGKILL, signal.SIGSTOP]):
        grid.await_ready()
        load.during(f"{how.name} of server {server}, ask each", partial(end, server, how))
        grid.start(server)
    grid.await_ready()
    grid.agents = {name: keys for name, keys in grid.agents.items() if name not in many}
    load.during("delete them", grid.apply)
    load.end()
    for server in range(SERVERS):
        grid.kill(server)
    for server in range(SERVERS):
        grid.start(server)
    grid.await_ready()
    assert grid.ask(["agent store", f"get value{values - 1}"]) == [f"value {value}"]
    counters = grid.ask(["agent store"] + [f"get counter{key}" for key in range(64)])
    assert sum(int(answer.split()[1]) for answer in counters) == load.answered // 2


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default=str(ROOT / "target/release/chatroom"))
    parser.add_argument("--host", default="127.39.1.1")
    parser.add_argument("--full", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        grid = Grid(options.program, options.host, Path(folder))
        try:
            run(grid, *((5_000, 1_248, 1_000) if options.full else (1_000, 256, 20)))
        finally:
            for server in list(grid.processes):
                grid.kill(server)
    return 0


if __name__ == "__main__":
    sys.exit(main())
