#!/usr/bin/env python3
"""Changes the agents of a grid of real processes under load, and checks every answer.

Each request increments a counter and is answered with its value, so one that is lost, repeated or
out of order shows at once. Prints the slowest answer during each change. `--full` has the sizes of
docs/operating/changing.md.
"""

import argparse
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/support/kit"))

from kit import PROGRAM, Servers, until

SERVERS = 6
# The server that is never ended, and has the clients.
STAYS = 5
PATIENCE = 120
# By default, a request that is open during a change times out after 2 s, for which a busy machine may stall.
PATIENT = ("--suspicion", "3000")


class Agents(Servers):
    """Servers with both runtimes, and the agents in their file."""

    def __init__(self, program: str, options: tuple[str, ...]) -> None:
        super().__init__(SERVERS, program)
        self.options = ("--state", "state", "--log", "error", *options)
        self.agents = {
            "store": 'type = "kv"\nservers = [0]',
            "locks": 'type = "locks"\nshards = 1\nvoters = 3\nservers = [0, 1, 2]',
        }
        self.write(tail=self.tables())

    def tables(self) -> str:
        return "".join(f"[agent.{name}]\n{keys}\n" for name, keys in self.agents.items())

    def start(self, number: int) -> None:
        """Starts a server, always with the first file: the table counts."""
        super().start(number, *self.options, "--runtime", ["std", "smol"][number % 2])

    def begin(self, **agents: str) -> subprocess.Popen[str]:
        """Begins a change of some agents."""
        self.agents.update(agents)
        self.write(tail=self.tables(), name="next.toml")
        command = [self.program, "grid", "apply", "--delete", "next.toml", "--server", self.addresses[STAYS]]
        return subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, text=True)

    def apply(self, **agents: str) -> None:
        finish(self.begin(**agents))

    def connect(self, number: int) -> socket.socket:
        client = super().connect(number)
        client.settimeout(PATIENCE)
        return client

    def answers(self, lines: list[str]) -> list[str]:
        """Returns the answers to lines, of which only the choice of an agent has none."""
        with self.connect(STAYS) as client, client.makefile() as answers:
            client.sendall("".join(f"{line}\n" for line in lines).encode())
            asked = [line for line in lines if not line.startswith("agent ")]
            return [answers.readline().rstrip("\n") for _ in asked]

    def until(self, server: int, line: str, holds: Callable[[str], bool]) -> None:
        until(lambda: holds(self.ask(server, line)), f"the answer of {server} to {line}", PATIENCE)


def finish(change: subprocess.Popen[str]) -> None:
    printed, _ = change.communicate(timeout=PATIENCE)
    assert change.returncode == 0 and "done: version" in printed, printed


class Load:
    """Sends requests at a fixed rate, whether or not the earlier ones are answered."""

    def __init__(self, grid: Agents, rate: int) -> None:
        grid.answers(["agent store"] + [f"put counter{key} 0" for key in range(64)])
        # A lease of no time is always granted, and its token counts the messages of its bucket.
        names = [f"lock name{key} 0" for key in range(200)]
        tokens = grid.answers(["agent locks", *names])
        self.locks = [line for line, token in zip(names, tokens) if token == tokens[0]]
        tokens = grid.answers(["agent locks", *self.locks])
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
        until(lambda: self.answered > sent, f"{name}: more answers", PATIENCE)
        assert not self.wrong, f"{name}: {self.wrong[:3]}"
        count, slowest = self.answered - before, self.slowest * 1000
        print(f"{name:<44}{took:6.2f} s {count:8} answers, slowest {slowest:5.0f} ms", flush=True)

    def end(self) -> None:
        self.is_over = True
        for thread in self.threads:
            thread.join()
        assert not self.wrong and not self.waiting, (self.wrong[:3], len(self.waiting))


def run(grid: Agents, rate: int, values: int, agents: int) -> None:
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
        grid.kill(3)
        grid.kill(4)
        change = grid.begin(store=store([2, 3, 4]))
        grid.until(STAYS, "@grid show", lambda answer: "without a link to servers 3, 4" in answer)
        change.kill()
        change.communicate()
        grid.apply(store=store([0, 1, 2]))
        grid.start(3)
        grid.start(4)

    def shorten_chain() -> None:
        grid.apply(chain=store([3, 4, STAYS]) + '\nby = "chain"')
        # Only a complete replica can do without the others.
        grid.await_ready(PATIENCE)
        for count, server in enumerate([3, 4]):
            assert grid.answers(["agent chain", f"put key {count}"]) == ["ok"]
            grid.kill(server)
        assert grid.answers(["agent chain", "cas key 1 2"]) == ["ok"]
        grid.start(3)
        grid.start(4)

    def ask_all() -> None:
        lines = [line for it in range(agents) for line in (f"agent a{it}", "get key")]
        assert grid.answers(lines) == ["none"] * agents

    def end(server: int, how: signal.Signals) -> None:
        grid.processes[server].send_signal(how)
        ask_all()
        grid.kill(server)

    grid.start_all()
    grid.await_ready(PATIENCE)
    assert grid.answers(["codes", "@grid plan"]) == ["codes", "error invalid there are no agents: expected at least one"]
    value = "x" * 32_768
    for first in range(0, values, 32):
        puts = [f"put value{key} {value}" for key in range(first, first + 32)]
        assert (answers := set(grid.answers(["agent store", *puts]))) == {"ok"}, (first, answers)
    load = Load(grid, rate)
    load.during("no change", lambda: time.sleep(1))
    load.during("1 to 3 replicas", lambda: grid.apply(store=store([0, 1, 2])))
    load.during(f"move all replicas of {values // 32} MiB", lambda: grid.apply(store=store([3, 4, 5])))
    load.during("1 to 8 shards", lambda: grid.apply(locks=locks(8)))
    load.during("8 to 2 shards", lambda: grid.apply(locks=locks(2)))
    load.during("kill -9 during a change", crash_in_a_change)
    grid.await_ready(PATIENCE)
    load.during("take back a move to a dead server", take_back)
    grid.await_ready(PATIENCE)
    load.during("a chain goes on with one replica", shorten_chain)
    grid.await_ready(PATIENCE)
    many = [f"a{it}" for it in range(agents)]
    load.during(f"add {agents} agents", lambda: grid.apply(**dict.fromkeys(many, store([2]))))
    load.during("replicate them", lambda: grid.apply(**dict.fromkeys(many, store([0, 1, 2]))))
    load.during("ask each of them", ask_all)
    for server, how in [(2, signal.SIGKILL), (0, signal.SIGTERM), (1, signal.SIGSTOP)]:
        grid.await_ready(PATIENCE)
        # Leaders are rebalanced meanwhile, so each server has or gets some of these agents.
        grid.until(server, "status", lambda answer: bool(re.search(r"leads=\S*\ba\d", answer)))
        load.during(f"{how.name} of server {server}, ask each", partial(end, server, how))
        grid.start(server)
    grid.await_ready(PATIENCE)
    grid.agents = {name: keys for name, keys in grid.agents.items() if name not in many}
    load.during("delete them", grid.apply)
    load.end()
    grid.kill(*range(SERVERS))
    grid.start_all()
    grid.await_ready(PATIENCE)
    assert grid.answers(["agent store", f"get value{values - 1}"]) == [f"value {value}"]
    counters = grid.answers(["agent store"] + [f"get counter{key}" for key in range(64)])
    assert sum(int(answer.split()[1]) for answer in counters) == load.answered // 2


def groups(program: str) -> None:
    """The chat is a group agent on two of three servers, beside a store."""
    with Servers(3, program) as grid:
        store = '[agent.store]\ntype = "kv"\nvoters = 3\n'
        grid.write(tail=store + '[agent.room]\ntype = "fifo"\nservers = [0, 1]\n')
        grid.start_all("--state", "state", "--log", "error")
        until(lambda: grid.ask(2, "agent store\nput key 1") == "ok", "the store answers")
        until(lambda: grid.ask(0, "agent room\nalive") == "alive 0,1", "the chat is linked")
        assert grid.ask(0, "agent room\nbroadcast hello\nget") == "messages hello"
        until(lambda: grid.ask(1, "agent room\nget") == "messages hello", "the text arrives")
        grid.kill(0)
        grid.write(tail=store)
        grid.start(0, "--state", "state", stderr=subprocess.PIPE)
        _, printed = grid.processes[0].communicate(timeout=PATIENCE)
        assert b"was written with group agents" in printed, printed


def lost_disk(program: str) -> None:
    """An agent without its only disk refuses requests until the operator resets it."""
    with Servers(3, program) as grid:
        grid.write(tail='[agent.store]\ntype = "locks"\nservers = [2]\n')
        grid.start_all("--state", "state", "--log", "error")
        until(lambda: grid.ask(0, "lock door 600000") == "held", "the lock is taken")
        token = int(grid.ask(0, "lock gate 1").split()[1])
        reset = [program, "grid", "apply", "--reset", "store", "grid.toml"]
        refused = subprocess.run(reset, cwd=grid.folder, capture_output=True, text=True, check=False)
        assert refused.returncode == 2 and "can't be reset" in refused.stderr, refused
        grid.kill(2)
        grid.start(2, "--state", "empty", "--log", "error")
        until(lambda: "lost=[store]" in grid.ask(0, "status"), "the loss is named")
        assert grid.ask(0, "lock door 1").startswith("error store has lost its state")
        finish(subprocess.Popen(reset, cwd=grid.folder, stdout=subprocess.PIPE, text=True))
        assert int(grid.ask(0, "lock door 1").split()[1]) > token


def quota(program: str) -> None:
    """A plan warns of a shard that would be full, also at a server without a replica."""
    with Servers(2, program) as grid:
        store = '[agent.store]\ntype = "kv"\nservers = [1]\nshards = %d\nattrs.quota = "%s"\n'
        grid.write(tail=store % (4, "1MiB"))
        grid.start_all("--state", "state", "--log", "error")
        grid.await_ready(PATIENCE)
        # What is overwritten fills the log, but not the quota.
        for key in 3 * list(range(150)):
            assert grid.ask(0, f"put key{key} {'x' * 10_000}") == "ok"
        for shards, size, warns in [(1, "1MiB", True), (4, "256KiB", True), (1, "3MiB", False), (3, "1MiB", False)]:
            grid.write(tail=store % (shards, size), name="next.toml")
            command = [program, "grid", "plan", "next.toml", "--server", grid.addresses[0]]
            plan = subprocess.check_output(command, cwd=grid.folder, text=True)
            assert ("of its quota" in plan) == warns, (shards, size, plan)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default=PROGRAM)
    parser.add_argument("--full", action="store_true")
    options = parser.parse_args()
    with Agents(options.program, () if options.full else PATIENT) as grid:
        run(grid, *((5_000, 1_248, 1_000) if options.full else (1_000, 256, 20)))
    groups(options.program)
    lost_disk(options.program)
    quota(options.program)
    return 0


if __name__ == "__main__":
    sys.exit(main())
