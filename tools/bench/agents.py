#!/usr/bin/env python3
"""Measures what many agents cost: at rest beside a grid without any, in throughput beside one agent, and
in `grid check`; and one beside `--protocol kv`. The files of the servers are in the working directory, which
must be on a disk."""

import argparse
import selectors
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))

from kit import PROGRAM, Master, Servers, until

MANY = 1_000
GROUPS = 100
# Requests at a time, in all.
BURST = 10_000
PUT = f"put key {'v' * 64}\n"


def start(grid: Servers, agents: int, runtime: str) -> None:
    """Starts three servers with so many stores of three voters, or with the chat if there are none."""
    grid.write(tail="".join(f'[agent.a{it}]\ntype = "kv"\nvoters = 3\n' for it in range(agents)))
    state = ["--state", "state"] if agents else []
    for number in range(3):
        grid.start(number, "--runtime", runtime, "--log", "error", "--max-masters", str(GROUPS), *state)
        # Servers that start together may share wake-ups for their heartbeats, which halves the cost of rest.
        time.sleep(0.1)
    until(lambda: all("unready" not in grid.ask(it, "status") for it in range(3)), "the grid is ready")


def puts(grid: Servers, agents: int, count: int) -> float:
    """Writes to the agents in turn on one connection, and returns the puts a second."""
    master = Master(grid.connect(0))
    lines = "".join(f"agent a{it % agents}\n{PUT}" for it in range(count)).encode()
    begin = time.perf_counter()
    master.socket.sendall(lines)
    answers = master.replies.read(3 * count)
    took = time.perf_counter() - begin
    assert answers == b"ok\n" * count, answers[:200]
    master.close()
    return count / took


def clients(grid: Servers, agents: int, each: int, count: int = GROUPS, seconds: float = 0.5) -> float:
    """Returns the puts a second of `count` clients, each with its agent and so many puts under way."""
    with selectors.DefaultSelector() as selector:
        begin, answered = time.perf_counter(), 0
        for number in range(count):
            connection = grid.connect(number % grid.count)
            choice = f"agent a{number % agents}\n" if agents else ""
            connection.sendall((choice + PUT * each).encode())
            selector.register(connection, selectors.EVENT_READ, [connection, each])
        while selector.get_map():
            for key, _ in selector.select():
                connection = key.data[0]
                answers = connection.recv(1 << 16)
                assert answers and not answers.strip(b"ok\n"), answers[:200]
                done = answers.count(b"\n")
                answered += done
                if time.perf_counter() - begin < seconds:
                    connection.sendall(PUT.encode() * done)
                    continue
                key.data[1] -= done
                if key.data[1] == 0:
                    selector.unregister(connection)
                    connection.close()
        return answered / (time.perf_counter() - begin)


def rest(program: str, runtime: str, seconds: float) -> None:
    with Servers(3, program, ".") as empty, Servers(3, program, ".") as full:
        start(empty, 0, runtime)
        start(full, MANY, runtime)
        puts(full, MANY, MANY)
        # The last decisions are stored and announced.
        time.sleep(1)
        before = empty.cpu(), full.cpu()
        time.sleep(seconds)
        ratio = (full.cpu() - before[1]) / (empty.cpu() - before[0])
        size = (full.memory() - empty.memory()) / MANY
        print(f"{runtime}: {MANY} agents at rest: {ratio:.2f} × the processor time, {size / 3:.1f} KiB for each in each server")
        times = []
        for _ in range(5):
            begin = time.perf_counter()
            subprocess.run([full.program, "grid", "check", full.file], check=True, stdout=subprocess.DEVNULL)
            times.append(time.perf_counter() - begin)
        print(f"{runtime}: their file is checked in {1e3 * statistics.median(times):.0f} ms")


def throughput(program: str, runtime: str, rounds: int) -> None:
    with Servers(3, program, ".") as one, Servers(3, program, ".") as many:
        start(one, 1, runtime)
        start(many, GROUPS, runtime)
        loads: list[tuple[str, Callable[[Servers, int, int], float], int]] = [
            (f"{GROUPS} clients with {BURST // GROUPS} puts each under way", clients, BURST // GROUPS),
            (f"{GROUPS} clients with 10 each", clients, 10),
            ("one client that names another agent for each put", puts, BURST),
        ]
        for name, load, count in loads:
            ratio = statistics.median(load(many, GROUPS, count) / load(one, 1, count) for _ in range(rounds))
            print(f"{runtime}: {GROUPS} agents have {ratio:.2f} × the puts a second of one, for {name}")


def hosted(program: str, runtime: str, rounds: int) -> None:
    with Servers(3, program, ".") as agent, Servers(3, program, ".") as store:
        start(agent, 1, runtime)
        store.start_all("--runtime", runtime, "--log", "error", "--protocol", "kv", "--state", "state")
        until(lambda: store.ask(0, PUT.strip()) == "ok", "a put is decided")
        ratio = statistics.median(clients(agent, 1, 333, 3) / clients(store, 0, 333, 3) for _ in range(rounds))
        print(f"{runtime}: an agent has {ratio:.2f} × the puts a second of --protocol kv")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default=PROGRAM)
    parser.add_argument("--seconds", type=float, default=10, help="at rest (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=15, help="of puts (default: %(default)s)")
    options = parser.parse_args()
    for runtime in ("std", "smol"):
        rest(options.program, runtime, options.seconds)
        throughput(options.program, runtime, options.rounds)
        hosted(options.program, runtime, options.rounds)


if __name__ == "__main__":
    main()
