#!/usr/bin/env python3
"""Compares the speed and memory of two builds of the chat: the ratio of NEW to BASE, per measurement.

    python3 tools/bench/beside.py BASE NEW                 two `chatroom` binaries
    python3 tools/bench/beside.py BASE NEW --n 16 --rounds 40 --only paced,bulk
    python3 tools/bench/beside.py BASE NEW --n 3 --only detect,store,bytes,commit

One grid of each build runs all the time, on a loopback address of its own. They take turns of a
fraction of a second, so that whatever else slows the machine affects both alike: repeated runs differ
by 2 to 3 percent, and those of chatroom-bench by 20. Each ratio is the median over the rounds, followed
by its quartiles. Below 1, NEW is faster or smaller, except for "deliveries" and "requests" a second, where
it is slower. The files of the store and of commit are in the working directory, which must be on a disk.
"""
import argparse
import mmap
import os
import random
import signal
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))

from kit import Master, Servers, wait_connected


class Build(Servers):
    """Servers of one build, with a master for each."""

    def __init__(self, binary, runtime, n, options=()):
        super().__init__(n, binary, parent=".")
        self.runtime, self.options, self.masters, self.sent = runtime, options, [], 0


def restart(grid):
    """Starts all servers anew. Returns the seconds until all of them see all alive."""
    for master in grid.masters:
        master.close()
    grid.kill(*grid.processes)
    began = time.perf_counter()
    grid.start_all("--runtime", grid.runtime, *grid.options, stderr=subprocess.DEVNULL)
    grid.masters = [Master(grid.connect(server), timeout=None) for server in range(grid.count)]
    if not grid.options:
        wait_connected(grid.masters)
    return {"time": time.perf_counter() - began}


def count_texts(master: Master) -> int:
    """Returns the number of texts in a server's log."""
    return int(master.status()["texts"])


def warm_memory(size: int) -> None:
    """Touches and frees memory for a burst: a virtual machine pays much for what was free for long."""
    with mmap.mmap(-1, size + size // 4, flags=mmap.MAP_PRIVATE) as memory:
        memory.madvise(mmap.MADV_HUGEPAGE)
        for offset in range(0, len(memory), mmap.PAGESIZE):
            memory[offset] = 1


def paced(grid, texts=250, interval=0.001):
    """Returns the processor time of a delivery when there is nothing to coalesce."""
    before, due = grid.cpu(), time.perf_counter()
    for i in range(texts):
        due += interval
        while time.perf_counter() < due:
            time.sleep(max(0, due - time.perf_counter()))
        grid.masters[0].socket.sendall(b"broadcast %064d\n" % i)
    time.sleep(0.005)
    return {"CPU": (grid.cpu() - before) / texts / grid.count}


def latency(grid, texts=20):
    """Returns the time until `get` shows a broadcast at the last server."""
    took = []
    for _ in range(texts):
        grid.sent += 1
        text = "text %d" % grid.sent
        began = time.perf_counter()
        grid.masters[0].socket.sendall(b"broadcast %s\n" % text.encode())
        for master in grid.masters[::-1]:
            while not master.ask("get").endswith(text):
                pass
        took.append(time.perf_counter() - began)
        # The next one begins on idle servers, at no particular phase of their heartbeats.
        time.sleep(0.003)
    return {"median": statistics.median(took)}


def burst(size, speakers):
    """Returns a measurement of texts, of `size` bytes on average, that `speakers` servers broadcast at once."""
    def run(grid):
        speaking = grid.masters[:speakers]
        texts = int(3_000_000 / (grid.count * (8 + size / 16)) / len(speaking))
        lengths = random.Random(0).choices(range(size // 2, size * 3 // 2 + 1), k=texts)
        lines = b"".join(b"broadcast %0*d\n" % (length, i) for i, length in enumerate(lengths))
        threads = [threading.Thread(target=master.socket.sendall, args=(lines,)) for master in speaking]
        expected = count_texts(speaking[0]) + texts * len(speaking)
        warm_memory(len(lines) * len(speaking) * grid.count)
        used, began = grid.cpu(), time.perf_counter()
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        for master in grid.masters:
            while count_texts(master) < expected:
                time.sleep(0.001)
        took = time.perf_counter() - began
        deliveries = texts * len(speaking) * grid.count
        return {"deliveries": deliveries / took, "CPU": (grid.cpu() - used) / deliveries}
    return run


def detection(grid):
    """Returns the time until a server that no longer runs is missing in `alive`."""
    everyone = grid.masters[0].ask("alive")
    grid.processes[grid.count - 1].send_signal(signal.SIGSTOP)
    began = time.perf_counter()
    while grid.masters[0].ask("alive") == everyone:
        time.sleep(0.001)
    took = time.perf_counter() - began
    restart(grid)
    return {"time": took}


def service(request, at_once):
    """Returns a measurement of a replicated service: one request at a time, and `at_once` together.
    `request` returns the one of a number."""
    def run(grid):
        master = grid.masters[0].socket

        def complete(count):
            lines = []
            for _ in range(count):
                grid.sent += 1
                lines.append(request(grid.sent))
            master.sendall(b"".join(lines))
            while count:
                # A commit's coordinator also says that it is one.
                count -= sum(not answer.startswith(b"coordinator") for answer in grid.answers.read())

        if not grid.sent:
            grid.answers = Answers(master, is_framed=request(0)[:1].isdigit())
            complete(1)
        took = []
        for _ in range(20):
            began = time.perf_counter()
            complete(1)
            took.append(time.perf_counter() - began)
        used, began = grid.cpu(), time.perf_counter()
        for _ in range(4):
            complete(at_once)
        seconds, requests = time.perf_counter() - began, 4 * at_once
        return {"median": statistics.median(took), "requests": requests / seconds,
                "CPU": (grid.cpu() - used) / requests}
    return run


class Answers:
    """Reads complete lines or frames."""

    def __init__(self, master, is_framed):
        self.master, self.is_framed, self.rest = master, is_framed, b""

    def read(self):
        piece = self.master.recv(1 << 16)
        if not piece:
            sys.exit("beside.py: a server closed the connection instead of answering.")
        self.rest += piece
        if not self.is_framed:
            *answers, self.rest = self.rest.split(b"\n")
            return answers
        answers = []
        while b"-" in self.rest:
            length, rest = self.rest.split(b"-", 1)
            if len(rest) < int(length):
                break
            answers.append(rest[:int(length)])
            self.rest = rest[int(length):]
        return answers


def put_bytes(number, value=bytes(range(256)) * 4):
    """Returns a frame that puts a value of 1 KiB with every byte in it."""
    command = b"put key%d %d-%b" % (number, len(value), value)
    return b"%d-%b" % (len(command), command)


SERVICES = {
    "store": (["--protocol", "kv"], service(lambda number: b"put key%d %b\n" % (number, b"x" * 50), 2000)),
    "bytes": (["--protocol", "kv"], service(put_bytes, 2000)),
    "commit": (["--protocol", "commit"], service(lambda number: b"add song%d url\n" % number, 200)),
}


def rest(grids, seconds=2):
    """Returns the ratio of processor times of two idle grids, which do not disturb each other."""
    for grid in grids:
        # The phases of the heartbeats matter, and they depend on the start.
        restart(grid)
    time.sleep(0.5)
    before = [grid.cpu() for grid in grids]
    time.sleep(seconds)
    used = [grid.cpu() - cpu for grid, cpu in zip(grids, before)]
    return used[1] / used[0]


def by_turns(grids, rounds, measure):
    """Returns the ratios of the second grid to the first, by round, for each figure of `measure`."""
    ratios = {}
    for turn in range(rounds):
        order = grids if turn % 2 == 0 else grids[::-1]
        figures = {grid: measure(grid) for grid in order}
        for name, value in figures[grids[0]].items():
            ratios.setdefault(name, []).append(figures[grids[1]][name] / value)
    return ratios


def show(what, ratios):
    for name, values in ratios.items():
        low, median, high = statistics.quantiles(values, n=4) if len(values) > 1 else values * 3
        print("  %-24s %-11s %.3f  (%.3f to %.3f)" % (what, name, median, low, high), flush=True)


def forget(binary):
    """Removes a program from the page cache. Right after a build it is cached in smaller pages, and the
    kernel then maps more or less of it into each server."""
    with open(binary, "rb") as program:
        os.fsync(program.fileno())
        os.posix_fadvise(program.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def compare(grids, options):
    wanted = options.only.split(",")
    for grid in grids:
        restart(grid)
    if "start" in wanted:
        show("start", by_turns(grids, 5 * options.rounds, restart))
    if "rest" in wanted:
        show("at rest", {"CPU": [rest(grids) for _ in range(options.rounds)]})
        show("at rest", {"memory": [grids[1].memory() / grids[0].memory()]})
    if "latency" in wanted:
        show("latency by get", by_turns(grids, options.rounds, latency))
    if "detect" in wanted:
        show("detection", by_turns(grids, options.rounds, detection))
    if "paced" in wanted:
        show("1,000 broadcasts a second", by_turns(grids, options.rounds, paced))
    if "bulk" in wanted:
        for size in (16, 64, 1024):
            for speakers, name in ((1, "one speaks"), (grids[0].count, "all speak")):
                measure = burst(size, speakers)
                show("%d B, %s" % (size, name), by_turns(grids, options.rounds, measure))
                for grid in grids:
                    restart(grid)


def compare_services(options, runtime, n):
    for name in SERVICES.keys() & options.only.split(","):
        arguments, measure = SERVICES[name]
        arguments = [*arguments, "--state", "."]
        with Build(options.base, runtime, n, arguments) as base, Build(options.new, runtime, n, arguments) as new:
            restart(base)
            restart(new)
            show(name, by_turns([base, new], options.rounds, measure))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("base", help="the binary to compare with")
    parser.add_argument("new")
    parser.add_argument("--n", default="3,16", help="numbers of servers (default: %(default)s)")
    parser.add_argument("--runtimes", default="std,smol", help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=15, help="default: %(default)s")
    parser.add_argument("--only", default="start,rest,latency,paced,bulk", help="default: %(default)s")
    options = parser.parse_args()
    for binary in (options.base, options.new):
        forget(binary)
    for n in map(int, options.n.split(",")):
        for runtime in options.runtimes.split(","):
            print("%d servers, %s" % (n, runtime), flush=True)
            with Build(options.base, runtime, n) as base, Build(options.new, runtime, n) as new:
                compare([base, new], options)
            compare_services(options, runtime, n)


if __name__ == "__main__":
    main()
