#!/usr/bin/env python3
"""Measures a durable counter with a Python handler: its calls over HTTP, and the cost of idle entities.

    python3 tools/bench/counter.py --entities 1000000
    python3 tools/bench/counter.py --yardstick DIR [--peers DIR] [--seconds 5] [--rounds 3] [--only entity,workerd]

The program is target/release/chatroom. The state is in $TMPDIR, which must be on a disk.

--entities creates that many counters, and reports their memory and the processor time that they take while idle.

--yardstick names the folder of a comparison with Restate and workerd, which is not part of this repository. Its
counter.py takes the remaining options, installs the peers, and runs all subjects in turns under the load generator
load.c. That needs root, gcc and npm. This script adds the subject `entity`, whose "server" rows count the gateway,
the server and the workers together. Our handlers take named arguments, so our subject is sent {"by":1} where the
peers are sent 1; the requests are otherwise the same.
"""
import argparse
import ast
import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))

from kit import ENVIRONMENT, HOSTS, MASTERS, PROGRAM, Master, connect

APP = """import chatroom

@chatroom.entity
class Counter:
    n: int = 0

    def add(self, ctx: chatroom.Context, by: int) -> int:
        self.n += by
        return self.n
"""
# The end of the request in load.c, and what replaces it for our subject.
BARE, NAMED = r'Length: 1\r\n\r\n1"', r'Length: 8\r\n\r\n{\"by\":1}"'
# How many calls are in flight while the idle counters are created.
BATCH = 1000
KEY, STATE = "k{:07}", '{"n":1}'


def descendants(pid: int) -> list[int]:
    """Returns a process's id, and those of all processes below it."""
    found = [pid]
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        # A thread may end meanwhile.
        with contextlib.suppress(OSError):
            for child in children.read_text().split():
                found += descendants(int(child))
    return found


def add_subject(script: dict[str, Any], folder: Path) -> None:
    """Adds our counter to the globals of the yardstick's script."""
    script["SUBJECTS"]["entity"] = {"app.py": APP}, [[PROGRAM, "run", "app.py", "--state", "state", "--http", "8080"]]
    their_value, their_measure, their_family = script["value"], script["measure"], script["family"]
    source = (folder / "load.c").read_text()
    if source.count(BARE) != 1:
        sys.exit(f"{folder}/load.c: expected one request that ends in {BARE}")

    def value(name: str, key: str) -> int:
        if name == "entity":
            return int(script["post"](8080, f"/Counter/{key}/add", '{"by":0}'))
        return int(their_value(name, key))

    def measure(name: str, state: Path, load: str, note: object) -> None:
        if name == "entity":
            load += "-named"
            command = ["gcc", "-O2", "-xc", "-o", load, "-"]
            subprocess.run(command, input=source.replace(BARE, NAMED), text=True, check=True)
        their_measure(name, state, load, note)

    # The yardstick counts one process group, and our children have groups of their own.
    script.update(value=value, measure=measure, family=lambda pid: {*their_family(pid), *descendants(pid)})


def compare(folder: Path, parser: argparse.ArgumentParser) -> None:
    """Runs the yardstick's script statement by statement, since importing it would start the measurement."""
    path = folder / "counter.py"
    script: dict[str, Any] = {"__file__": str(path)}
    for statement in ast.parse(path.read_text()).body:
        known = set(script)
        exec(compile(ast.Module([statement], []), path, "exec"), script)  # noqa: S102 (running it is the purpose)
        defined = set(script) - known
        if "parser" in defined:
            # The script restarts this program in a network namespace, so it must know our options too.
            script["parser"] = parser
        elif "args" in defined and script["args"].only == parser.get_default("only"):
            script["args"].only = "entity,restate,restate-lean,workerd"
        elif "measure" in defined:
            add_subject(script, folder)
    for row in "64 clients: calls/s", " 1 clients: calls/s":
        medians = {name: statistics.median(figures) for name, figures in script["table"][row].items() if figures}
        if ours := medians.pop("entity", None):
            print(f"{row}, entity / peer:", ", ".join(f"{ours / rate:.2f} ({name})" for name, rate in medians.items()))


@contextlib.contextmanager
def running(folder: str, host: str) -> Iterator[tuple[int, Master]]:
    """Runs the application, and yields its process id and a connection that speaks the protocol of entities."""
    command = [str(PROGRAM), "run", "app.py", "--state", "state", "--host", host, "--log", "error"]
    with subprocess.Popen(command, cwd=folder, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout and process.stdout.readline().startswith("ready: ")
            with contextlib.closing(Master(connect(host, MASTERS))) as client:
                assert client.ask("@grid entities") == "entities"
                yield process.pid, client
        finally:
            process.terminate()


def add_to_each(client: Master, numbers: range, by: int) -> None:
    """Calls the counter of each number, and checks that it is then 1."""
    name = os.urandom(12).hex()
    for at in range(0, len(numbers), BATCH):
        batch = numbers[at:at + BATCH]
        calls = (f'call\t{n}\tCounter\t{KEY.format(n)}\tadd\t{{"by":{by}}}\t{name}\t{n}\t{batch[0]}\n' for n in batch)
        client.socket.sendall("".join(calls).encode())
        for _ in batch:
            reply = client.line()
            assert reply.endswith("\tok\t1"), reply


def at_rest(pid: int, seconds: float) -> tuple[int, float]:
    """Returns the resident bytes of all processes, and their milliseconds of processor time a second."""
    # Lets a snapshot finish.
    time.sleep(seconds / 2)
    pids = descendants(pid)
    # The clock of another process: clock_getcpuclockid(3).
    clocks = [(~each << 3) | 2 for each in pids]
    before = sum(map(time.clock_gettime, clocks))
    time.sleep(seconds)
    used = sum(map(time.clock_gettime, clocks)) - before
    pages = sum(int(Path(f"/proc/{each}/statm").read_text().split()[1]) for each in pids)
    return pages * os.sysconf("SC_PAGESIZE"), used / seconds * 1000


def measure_idle(count: int, seconds: float) -> None:
    host, numbers, rows = next(HOSTS), range(1, count + 1), {}
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "app.py").write_text(APP)
        with running(folder, host) as (pid, client):
            empty = at_rest(pid, seconds)
            add_to_each(client, numbers, 1)
            rows[f"{count} idle entities"] = at_rest(pid, seconds)
        with running(folder, host) as (pid, client):
            add_to_each(client, numbers[::BATCH], 0)
            rows["after a restart"] = at_rest(pid, seconds)
    print(f"{'all processes':24}{'MiB':>8}{'processor ms/s':>16}{'bytes each beyond key and state':>34}")
    print(f"{'no entities':24}{empty[0] / 2**20:8.1f}{empty[1]:16.2f}")
    for name, (memory, processor) in rows.items():
        overhead = (memory - empty[0]) / count - len(KEY.format(count) + STATE)
        print(f"{name:24}{memory / 2**20:8.1f}{processor:16.2f}{overhead:34.0f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--yardstick", type=Path, metavar="DIR")
    parser.add_argument("--entities", type=int, default=0, metavar="N")
    parser.add_argument("--idle-seconds", type=float, default=20)
    args, _ = parser.parse_known_args()
    if args.yardstick:
        compare(args.yardstick, parser)
    elif parser.parse_args().entities <= 0:
        parser.error("expected --yardstick DIR, --entities N, or both")
    if args.entities > 0:
        measure_idle(args.entities, args.idle_seconds)


if __name__ == "__main__":
    main()
