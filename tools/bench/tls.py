#!/usr/bin/env python3
"""Measures the cost of TLS: a grid with it and one without run at the same time and take turns.

    python3 tools/bench/tls.py [--rounds N] [--runtimes std,smol] [--only idle,latency]

Clients use TLS if the grid does. Run `./build` and `cargo build --release -p chatroom-bench` first.
"""
import argparse
import contextlib
import statistics
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))

from kit import PROGRAM, Master, Servers, until, wait_connected

BROADCAST = f"{PROGRAM}-bench-broadcast"
# Bytes of a text, and how many texts are sent as fast as possible.
TEXT, BURST = 64, 400000
# Seconds for which the grid is idle.
IDLE_SECONDS = 5


@contextlib.contextmanager
def running(runtime, servers, tls):
    """Runs a grid. It has `clients`, and `took` so many ms until each server listed all."""
    with Servers(servers) as grid:
        (grid.secure if tls else grid.write)()
        begin = time.perf_counter()
        grid.start_all("--runtime", runtime)
        grid.clients = [Master(grid.connect(number), timeout=None) for number in range(servers)]
        wait_connected(grid.clients)
        grid.took = (time.perf_counter() - begin) * 1e3
        yield grid


def throughput(grid):
    line = b"broadcast " + b"x" * TEXT + b"\n"
    begin = time.perf_counter()
    for _ in range(0, BURST, 1000):
        grid.clients[0].socket.sendall(line * 1000)
    until(lambda: all(it.status()["texts"] == str(BURST) for it in grid.clients), "all texts arrive")
    return BURST / (time.perf_counter() - begin)


def latency(grid):
    """Returns the median time from a broadcast until the last server has reported it, in µs."""
    command = [BROADCAST, *grid.addresses]
    if grid.tls:
        command += ["--ca", grid.folder / "test-ca.pem", "--cert", grid.folder / "test-client-speak.pem"]
    return float(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=60).stdout)


def idle(grids):
    """Returns the processor time that each grid uses while both are idle, in ms per second."""
    time.sleep(1)
    before = [grid.cpu() for grid in grids]
    time.sleep(IDLE_SECONDS)
    return [1e3 * (grid.cpu() - used) / IDLE_SECONDS for grid, used in zip(grids, before)]


# What is measured: the name of the figure, the goal (a ratio to the grid without TLS, or a time), the
# number of servers, and the function that returns the figures of both grids.
FIGURES = {
    "throughput": ("texts per second", "at least 0.5", 3, lambda grids: list(map(throughput, grids))),
    "latency": ("latency to all logs, µs", "at most 1.2", 3, lambda grids: list(map(latency, grids))),
    "idle": ("idle, ms of CPU time per second", "at most 1.3", 16, idle),
}


def both(runtime, servers, measure):
    """Returns the figures of a grid without TLS and one with it, which run at the same time."""
    with running(runtime, servers, False) as plain, running(runtime, servers, True) as secured:
        return measure([plain, secured])


def started(runtime, servers=64):
    """Returns the time until all servers of a grid are connected, without TLS and with it, in ms."""
    took = []
    for tls in (False, True):
        with running(runtime, servers, tls) as grid:
            took.append(grid.took)
    return took


def show(runtime, servers, what, goal, runs):
    plain, secured = map(statistics.median, zip(*runs))
    ratio = statistics.median(secured / plain for plain, secured in runs)
    print("| {}: {} servers, {} | {:.0f} | {:.0f} | {:.2f} | {} |".format(
        runtime, servers, what, plain, secured, ratio, goal), flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--runtimes", default="std,smol")
    parser.add_argument("--only", default="throughput,latency,idle,start")
    options = parser.parse_args()
    wanted = options.only.split(",")
    print("| | plain | TLS | TLS / plain | goal |")
    print("| --- | ---: | ---: | ---: | --- |")
    for runtime in options.runtimes.split(","):
        for name, (what, goal, servers, measure) in FIGURES.items():
            if name in wanted:
                # New grids in each round, because the phases of their heartbeats matter.
                runs = [both(runtime, servers, measure) for _ in range(options.rounds)]
                show(runtime, servers, what, goal, runs)
        if "start" in wanted:
            runs = [started(runtime) for _ in range(options.rounds)]
            show(runtime, 64, "connected after, ms", "1500 ms", runs)


if __name__ == "__main__":
    main()
