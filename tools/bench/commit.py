#!/usr/bin/env python3
"""Measures atomic commit on real servers, and the same messages and syncs without a protocol.

    python3 tools/bench/commit.py [--servers N] [--directory DIR] [--rounds N]

Servers listen on 127.0.0.1, on ports from 23000 and from 23100. Their files are in a folder under DIR,
which must be on the disk to be measured, and are removed afterwards. Run ./build first.
"""
import argparse
import os
import selectors
import shutil
import signal
import socket
import statistics
import subprocess
import tempfile
import time

PROGRAM = os.path.join(os.path.dirname(__file__), "../../target/release/chatroom")
EXCHANGE = ["cargo", "run", "--release", "--quiet", "-p", "chatroom-bench", "--bin",
            "chatroom-bench-exchange", "--"]
# The steps of a transaction, in the words of that program.
STEPS = {"3pc": "msm", "2pc": "mom", "paxos": "vm"}
# The most requests in flight: servers refuse more than 1,024.
WINDOW = 512


def median_time(*arguments):
    """Returns the median time of 300 transactions, one at a time, in microseconds."""
    return int(subprocess.check_output(EXCHANGE + ["--transactions", "300"] + list(arguments)))


class Server:
    """A server and its only client."""

    started = []  # noqa: RUF012 (of all servers)

    def __init__(self, grid, number):
        self.grid, self.number = grid, number
        port = 23100 + number
        arguments = ["serve", str(number), str(grid.servers), str(port), "--protocol", "commit",
                     "--base-port", "23000", "--state", grid.state] + grid.options
        self.process = subprocess.Popen([PROGRAM] + arguments)
        self.started.append(self.process)
        until = time.monotonic() + 10
        while True:
            try:
                self.socket = socket.create_connection(("127.0.0.1", port))
                break
            except OSError:
                if time.monotonic() > until or self.process.poll() is not None:
                    raise SystemExit("server {} did not start: is ./build up to date?".format(number))
                time.sleep(0.002)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.rest = b""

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

    def end(self, how=signal.SIGKILL):
        self.process.send_signal(how)
        if how != signal.SIGSTOP:
            self.process.wait()
            self.socket.close()


class Grid:
    """All servers. The one that announced itself last is the coordinator."""

    def __init__(self, servers, state, options):
        self.servers, self.state, self.options = servers, state, options
        self.all, self.coordinator = {}, None
        for number in range(servers):
            self.all[number] = Server(self, number)
        self.wait_for_all()
        # Server 0 may have announced itself before its client was connected.
        self.coordinator = self.coordinator or self.all[0]

    def wait_for_all(self):
        all_alive = b"alive " + ",".join(map(str, range(self.servers))).encode()
        until = time.monotonic() + 10
        while any(server.ask(b"alive\n") != all_alive for server in self.all.values()):
            if time.monotonic() > until:
                raise SystemExit("the servers did not connect to each other")
            time.sleep(0.01)

    def next_coordinator(self):
        """Waits for a server to announce itself."""
        with selectors.DefaultSelector() as selector:
            for server in self.all.values():
                selector.register(server.socket, selectors.EVENT_READ, server)
            while self.coordinator is None:
                for key, _ in selector.select():
                    key.data.answers()

    def stop(self):
        for server in self.all.values():
            server.end()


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
        dead.end(how)
        grid.next_coordinator()
        times.append((time.perf_counter() - begin) * 1e3)
        if how == signal.SIGSTOP:
            dead.end()
        grid.all[dead.number] = Server(grid, dead.number)
        grid.wait_for_all()
    return max(times)


def measure(options, folder, mode, runtime):
    """Prints a row of times, and returns a row on how long it takes to replace a coordinator."""
    grid = Grid(options.servers, os.path.join(folder, mode + runtime),
                ["--commit", mode, "--runtime", runtime])
    coordinator = grid.coordinator
    address = "127.0.0.1:{}".format(23100 + coordinator.number)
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
    grid.stop()
    return row


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--servers", type=int, default=5)
    parser.add_argument("--directory", default=".")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="chatroom-bench-commit-", dir=options.directory)
    try:
        print("| one at a time | its messages and syncs, µs | a transaction, µs | ratio |")
        print("| --- | ---: | ---: | ---: |")
        ends = [measure(options, folder, mode, runtime)
                for mode in STEPS for runtime in ("std", "smol")]
        print("\n| time to a new coordinator after | SIGKILL, max ms | SIGSTOP, max ms |")
        print("| --- | ---: | ---: |")
        print("\n".join(filter(None, ends)))
        print("\n| 64 in flight | transactions per second |")
        print("| --- | ---: |")
        for mode in STEPS:
            for runtime in ("std", "smol"):
                grid = Grid(options.servers, os.path.join(folder, "throughput" + mode + runtime),
                            ["--commit", mode, "--runtime", runtime, "--pipeline", "64"])
                throughput(grid.coordinator, 2000)
                rates = [throughput(grid.coordinator, 5000) for _ in range(options.rounds)]
                print("| {} {} | {:.0f} |".format(mode, runtime, statistics.median(rates)), flush=True)
                grid.stop()
    finally:
        for process in Server.started:
            process.kill()
            process.wait()
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()
