#!/usr/bin/env python3
"""Measures atomic commit on real servers, and the same messages and syncs without a protocol.

    python3 tools/bench/commit.py [--servers N] [--directory DIR] [--rounds N]

The servers' files are in a folder under DIR, which must be on the disk to be measured, and are removed
afterwards. Run ./build first.
"""
import argparse
import itertools
import selectors
import signal
import statistics
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))

from kit import Servers, until

EXCHANGE = ["cargo", "run", "--release", "--quiet", "-p", "chatroom-bench", "--bin",
            "chatroom-bench-exchange", "--"]
# The steps of a transaction, in the words of that program.
STEPS = {"3pc": "msm", "2pc": "mom", "paxos": "vm"}
# The most requests in flight: servers refuse more than 1,024.
WINDOW = 512


def median_time(*arguments):
    """Returns the median time of 300 transactions, one at a time, in microseconds."""
    return int(subprocess.check_output(EXCHANGE + ["--transactions", "300"] + list(arguments)))


class Client:
    """The only client of a server."""

    def __init__(self, grid, number):
        self.grid, self.number, self.socket, self.rest = grid, number, grid.connect(number), b""

    def answers(self):
        """Waits for data, and returns the complete lines, except those that name the
        coordinator."""
        data = self.socket.recv(1 << 16)
        if not data:
            raise SystemExit("server {} closed the connection".format(self.number))
        *lines, self.rest = (self.rest + data).split(b"\n")
        if any(line.startswith(b"coordinator") for line in lines):
            self.grid.coordinator = self
        return [line for line in lines if not line.startswith(b"coordinator")]

    def ask(self, line):
        """Sends a request and returns its answer."""
        self.socket.sendall(line)
        while True:
            for answer in self.answers():
                return answer


class Playlist(Servers):
    """All servers. The one that announced itself last is the coordinator."""

    def __init__(self, options, *arguments):
        super().__init__(options.servers, parent=options.directory)
        self.arguments, self.all, self.coordinator = arguments, {}, None

    def add(self, *numbers):
        """Starts servers, and waits until all are connected."""
        for number in numbers:
            self.start(number, "--protocol", "commit", "--state", ".", *self.arguments)
            self.all[number] = Client(self, number)
        all_alive = b"alive " + ",".join(map(str, range(self.count))).encode()
        until(lambda: all(it.ask(b"alive\n") == all_alive for it in self.all.values()), "all are connected")
        # Server 0 may have announced itself before its client was connected.
        self.coordinator = self.coordinator or self.all[0]

    def next_coordinator(self):
        """Waits for a server to announce itself."""
        with selectors.DefaultSelector() as selector:
            for server in self.all.values():
                selector.register(server.socket, selectors.EVENT_READ, server)
            while self.coordinator is None:
                for key, _ in selector.select():
                    key.data.answers()


def throughput(server, count):
    """Returns the transactions per second, each on a song that no concurrent one touches."""
    sent = answered = 0
    begin = time.perf_counter()
    while answered < count:
        more = min(WINDOW - (sent - answered), count - sent)
        if more > WINDOW // 4 or more and sent + more == count:
            lines = ("add s{} u\n".format(i % 5000) for i in range(sent, sent + more))
            server.socket.sendall("".join(lines).encode())
            sent += more
        for answer in server.answers():
            assert answer == b"ack commit", answer
            answered += 1
    return count / (time.perf_counter() - begin)


def failover_time(grid, how, count):
    """Returns the times from the death of the coordinator, in the middle of a transaction, until
    the next one has ended that transaction and announced itself, in milliseconds."""
    times = []
    for i in range(count):
        dead = grid.coordinator
        dead.socket.sendall("add d{} u\n".format(i).encode())
        time.sleep(0.0005 * i)
        del grid.all[dead.number]
        grid.coordinator = None
        begin = time.perf_counter()
        grid.processes[dead.number].send_signal(how)
        grid.next_coordinator()
        times.append((time.perf_counter() - begin) * 1e3)
        grid.kill(dead.number)
        grid.add(dead.number)
    return max(times)


def measure(options, grid, mode, runtime):
    """Prints a row of times, and returns a row on how long it takes to replace a coordinator."""
    address = grid.addresses[grid.coordinator.number]
    alone, added = [], []
    for _ in range(options.rounds):
        alone.append(median_time(options.directory, "--servers", str(options.servers), "--steps", STEPS[mode]))
        added.append(median_time("--real", address))
    alone, added = statistics.median(alone), statistics.median(added)
    print("| {} {} | {:.0f} | {:.0f} | {:.2f} |".format(mode, runtime, alone, added, added / alone),
          flush=True)
    row = None
    if mode != "2pc":
        row = "| {} {} | {:.0f} | {:.0f} |".format(
            mode, runtime, failover_time(grid, signal.SIGKILL, 5), failover_time(grid, signal.SIGSTOP, 2))
    return row


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--servers", type=int, default=5)
    parser.add_argument("--directory", default=".")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    print("| one at a time | its messages and syncs, µs | a transaction, µs | ratio |")
    print("| --- | ---: | ---: | ---: |")
    ends, rates = [], []
    for mode, runtime in itertools.product(STEPS, ("std", "smol")):
        with Playlist(options, "--commit", mode, "--runtime", runtime) as grid:
            grid.add(*range(grid.count))
            ends.append(measure(options, grid, mode, runtime))
        with Playlist(options, "--commit", mode, "--runtime", runtime, "--pipeline", "64") as grid:
            grid.add(*range(grid.count))
            throughput(grid.coordinator, 2000)
            rate = statistics.median(throughput(grid.coordinator, 5000) for _ in range(options.rounds))
            rates.append("| {} {} | {:.0f} |".format(mode, runtime, rate))
    print("\n| time to a new coordinator after | SIGKILL, max ms | SIGSTOP, max ms |\n| --- | ---: | ---: |")
    print("\n".join(filter(None, ends)))
    print("\n| 64 in flight | transactions per second |\n| --- | ---: |")
    print("\n".join(rates))


if __name__ == "__main__":
    main()
