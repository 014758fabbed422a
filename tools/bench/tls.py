#!/usr/bin/env python3
"""Measures the cost of TLS: a grid with it and one without run at the same time and take turns.

    python3 tools/bench/tls.py [--rounds N] [--runtimes std,smol] [--only idle,latency]

Servers listen on 127.0.0.1, on ports from 24000. Clients use TLS if the grid does. Run `./build` and
`cargo build --release -p chatroom-bench` first.
"""
import argparse
import os
import socket
import ssl
import statistics
import subprocess
import tempfile
import time

PROGRAM = os.path.join(os.path.dirname(__file__), "../../target/release/chatroom")
BROADCAST = PROGRAM + "-bench-broadcast"
# The first port for links, without TLS and with it; clients connect to ports from CLIENTS above that.
LINKS, CLIENTS = (24000, 26000), 500
# Bytes of a text, and how many texts are sent as fast as possible.
TEXT, BURST = 64, 400000
# Seconds for which the grid is idle.
IDLE_SECONDS = 5


class Client:
    """Sends lines to a server and receives lines from it."""

    def __init__(self, grid, number):
        until = time.monotonic() + 20
        while True:
            try:
                self.socket = socket.create_connection(grid.clients_at(number))
                break
            except OSError:
                if time.monotonic() > until:
                    raise
                time.sleep(0.002)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if grid.context:
            self.socket = grid.context.wrap_socket(self.socket)
        self.lines = self.socket.makefile("rb")

    def ask(self, line):
        self.socket.sendall(line + b"\n")
        return self.lines.readline()


class Grid:
    """Servers that run until the end of a `with` block."""

    def __init__(self, folder, runtime, servers, tls):
        self.context = None
        self.links = LINKS[tls]
        self.clients = []
        self.processes = []
        text = 'name = "bench"\nruntime = "{}"\n'.format(runtime)
        if tls:
            self.make_certificate(folder, "ca", "bench")
            self.make_certificate(folder, "client", "bench", "speak")
            text += 'tls-ca = "{}/bench-ca.pem"\n'.format(folder)
            self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            # The certificate names a node of the grid, not a host.
            self.context.check_hostname = False
            # Otherwise the clients' key exchange uses P-384, which takes longer than the servers' handshakes.
            self.context.set_ecdh_curve("prime256v1")
            self.context.load_verify_locations(os.path.join(folder, "bench-ca.pem"))
            self.context.load_cert_chain(os.path.join(folder, "bench-client-speak.pem"),
                                         os.path.join(folder, "bench-client-speak.key"))
        for number in range(servers):
            text += '[[server]]\nid = {}\nlisten = "127.0.0.1:{}"\nmasters = "127.0.0.1:{}"\n'.format(
                number, self.links + number, self.clients_at(number)[1])
            if tls:
                self.make_certificate(folder, "node", "bench", str(number))
                text += 'tls-cert = "{0}/bench-node-{1}.pem"\ntls-key = "{0}/bench-node-{1}.key"\n'.format(
                    folder, number)
        self.file = os.path.join(folder, "grid.toml")
        with open(self.file, "w") as file:
            file.write(text)
        self.servers = servers

    def clients_at(self, number):
        return "127.0.0.1", self.links + CLIENTS + number

    @staticmethod
    def make_certificate(folder, *words):
        subprocess.run([PROGRAM, "cert", *words, "--dir", folder], check=True, stdout=subprocess.DEVNULL)

    def __enter__(self):
        """Starts the servers, and waits until each lists all; `took` is how long that took, in
        ms."""
        begin = time.perf_counter()
        try:
            for number in range(self.servers):
                command = [PROGRAM, "serve", "--grid", self.file, "--id", str(number), "--max-log", str(1 << 30)]
                self.processes.append(subprocess.Popen(command))
            self.clients = [Client(self, number) for number in range(self.servers)]
            all_alive = "alive {}\n".format(",".join(map(str, range(self.servers)))).encode()
            for client in self.clients:
                while client.ask(b"alive") != all_alive:
                    time.sleep(0.01)
        except BaseException:
            self.__exit__()
            raise
        self.took = (time.perf_counter() - begin) * 1e3
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()

    def processor_time(self):
        """Returns the processor time that all servers have used so far, in ms."""
        total = 0
        for process in self.processes:
            tasks = "/proc/{}/task".format(process.pid)
            for task in os.listdir(tasks):
                try:
                    with open(os.path.join(tasks, task, "schedstat")) as file:
                        total += int(file.read().split()[0])
                except FileNotFoundError:
                    pass    # the thread has just ended
        return total / 1e6


def throughput(grid):
    line = b"broadcast " + b"x" * TEXT + b"\n"
    begin = time.perf_counter()
    for _ in range(0, BURST, 1000):
        grid.clients[0].socket.sendall(line * 1000)
    for client in grid.clients:
        while " texts={} ".format(BURST).encode() not in client.ask(b"status"):
            time.sleep(0.001)
    return BURST / (time.perf_counter() - begin)


def latency(grid):
    """Returns the median time from a broadcast until the last server has reported it, in µs."""
    command = [BROADCAST] + ["{}:{}".format(*grid.clients_at(number)) for number in range(grid.servers)]
    if grid.context:
        folder = os.path.dirname(grid.file)
        command += ["--ca", folder + "/bench-ca.pem", "--cert", folder + "/bench-client-speak.pem"]
    return float(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=60).stdout)


def idle(grids):
    """Returns the processor time that each grid uses while both are idle, in ms per second."""
    time.sleep(1)
    before = [grid.processor_time() for grid in grids]
    time.sleep(IDLE_SECONDS)
    return [(grid.processor_time() - used) / IDLE_SECONDS for grid, used in zip(grids, before)]


# What is measured: the name of the figure, the goal (a ratio to the grid without TLS, or a time), the
# number of servers, and the function that returns the figures of both grids.
FIGURES = {
    "throughput": ("texts per second", "at least 0.5", 3, lambda grids: list(map(throughput, grids))),
    "latency": ("latency to all logs, µs", "at most 1.2", 3, lambda grids: list(map(latency, grids))),
    "idle": ("idle, ms of CPU time per second", "at most 1.3", 16, idle),
}


def both(runtime, servers, measure):
    """Returns the figures of a grid without TLS and one with it, which run at the same time."""
    with tempfile.TemporaryDirectory() as one, tempfile.TemporaryDirectory() as other, \
            Grid(one, runtime, servers, False) as plain, Grid(other, runtime, servers, True) as secured:
        return measure([plain, secured])


def started(runtime, servers=64):
    """Returns the time until all servers of a grid are connected, without TLS and with it, in ms."""
    took = []
    for tls in (False, True):
        with tempfile.TemporaryDirectory() as folder, Grid(folder, runtime, servers, tls) as grid:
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
