#!/usr/bin/env python3
"""Creates counters, and measures their memory and the processor time that they take while no call arrives.

    python3 tools/bench/idle.py [--entities 1000000] [--seconds 10]

The program is target/release/chatroom, and the state is in $TMPDIR.
"""
import argparse
import os
import tempfile
import time
from pathlib import Path

# This import also finds the kit.
from application import BATCH, descendants, processor_time, running
from kit import HOSTS, Master

APP = """import chatroom

@chatroom.entity
class Counter:
    n: int = 0

    def add(self, ctx: chatroom.Context, by: int) -> int:
        self.n += by
        return self.n
"""
KEY, STATE = "k{:07}", '{"n":1}'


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
    before = sum(map(processor_time, pids))
    time.sleep(seconds)
    used = sum(map(processor_time, pids)) - before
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
    parser.add_argument("--entities", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=10)
    args = parser.parse_args()
    if args.entities <= 0 or args.seconds <= 0:
        parser.error(f"--entities {args.entities} --seconds {args.seconds:g}: expected both above 0")
    measure_idle(args.entities, args.seconds)


if __name__ == "__main__":
    main()
