#!/usr/bin/env python3
"""Runs generated scripts of the chat lab on simulated servers and on both runtimes, and compares their replies.

    tests/lab/differential.py [--first SEED] [--scripts COUNT] [--jobs COUNT]

A script determines a reply if the simulator gives the same one with every seed, also when all sleeps are shorter or
longer. Real servers must then give it too. LAB_BINARY names the program, by default that of ./build.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = os.environ.get("LAB_BINARY") or str(ROOT / "target/release/chatroom")
PACES = (0.6, 1.0, 1.3, 1.7)
SIMULATED_SEEDS = 6
# A busy machine can delay a message beyond any sleep, but not in every run.
ATTEMPTS = 3


class Script:
    """A random walk over the master's commands. It repairs each fault before the next of its kind."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.size = self.random.choice([2, 3, 3])
        self.lines: list[str] = []
        for server in range(self.size):
            self.start(server)
        moves = [self.hold, self.hold, self.hold, self.cut, self.pause, self.restart, self.kill_after]
        for _ in range(3):
            self.random.choice(moves)(*self.random.sample(range(self.size), 2))
            self.read()

    def start(self, server: int) -> None:
        self.lines.append(f"{server} start {self.size} {10000 + len(self.lines)}")

    def say(self, server: int) -> None:
        self.lines.append(f"{server} broadcast m{len(self.lines)}")

    def read(self, without: int | None = None) -> None:
        self.lines.append(f"sleep {self.random.choice([200, 200, 400, 2500])}")
        servers = [server for server in range(self.size) if server != without]
        self.lines += [f"{server} {request}" for server in servers for request in ("get", "alive")]

    def hold(self, sender: int, receiver: int) -> None:
        after = self.random.randrange(4)
        if is_cut := self.random.random() < 0.2:
            self.lines.append(f"{sender} cut {receiver}")
        self.lines.append(f"{sender} hold {receiver}" + (f" after {after}" if after else ""))
        if is_cut:
            self.lines.append(f"{sender} heal {receiver}")
        for _ in range(self.random.randint(1, 4)):
            self.say(sender)
            self.lines += self.random.choice([[], ["sleep 100"], ["sleep 300"]])
        self.read()
        # The receiver keeps ending the silent link, and each time the sender misses it for a moment. That is so
        # regular that all simulated runs may look at other moments than real servers do.
        self.lines.pop(1 + 2 * (sender - self.size))
        self.lines.append(f"{sender} release {receiver}")

    def cut(self, one: int, other: int) -> None:
        self.lines.append(f"{one} cut {other}")
        self.say(one)
        self.read()
        self.lines.append(f"{one} heal {other}")

    def pause(self, server: int, other: int) -> None:
        self.lines.append(f"{server} pause")
        self.say(other)
        self.read(without=server)
        self.lines.append(f"{server} resume")

    def restart(self, server: int, other: int) -> None:
        self.lines.append(f"{server} {self.random.choice(['crash', 'kill'])}")
        self.say(other)
        self.read(without=server)
        self.start(server)

    def kill_after(self, server: int, _: int) -> None:
        # With fewer, the order in which a server writes to its peers would decide.
        self.lines.append(f"{server} kill after {self.size - 1}")
        self.say(server)
        self.read(without=server)
        self.lines.append(f"{server} kill")
        self.start(server)

    def text(self, pace: float = 1.0) -> str:
        return re.sub(r"sleep (\d+)", lambda sleep: f"sleep {int(int(sleep[1]) * pace)}", "\n".join(self.lines) + "\n")

    def questions(self) -> list[int]:
        """Returns the numbers of the lines that have a reply."""
        return [number for number, line in enumerate(self.lines, 1) if line.endswith((" get", " alive"))]


def determined_replies(script: Script) -> dict[int, str]:
    """Returns the replies on which all simulated runs agree, by the numbers of their lines."""
    questions = script.questions()
    replies: list[str] = []
    for pace in PACES:
        with tempfile.NamedTemporaryFile("w", suffix=".input") as file:
            file.write(script.text(pace))
            file.flush()
            command = [PROGRAM, "sim", "script", "--print", "--seeds", str(SIMULATED_SEEDS), file.name]
            replies += subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    assert len(replies) == len(PACES) * SIMULATED_SEEDS * len(questions), script.text()
    return {line: replies[at] for at, line in enumerate(questions) if len(set(replies[at::len(questions)])) == 1}


def difference(script: Script, expected: dict[int, str], runtime: str, host: str) -> str | None:
    environment = {**os.environ, "LAB_BINARY": PROGRAM, "CHATROOM_RUNTIME": runtime, "CHATROOM_HOST": host}
    done = subprocess.run([sys.executable, ROOT / "master.py"], input=script.text(), env=environment,
                          capture_output=True, text=True, check=False)
    if done.returncode:
        return f"master.py exits with {done.returncode}: {done.stderr}"
    for line, reply in zip(script.questions(), done.stdout.splitlines()):
        if expected.get(line, reply) != reply:
            return f"line {line} gets {reply!r} on {runtime}, but {expected[line]!r} in the simulator"
    return None


def compare(seed: int) -> tuple[int, int, bool]:
    """Returns how many replies a seed's script has and determines, and whether real servers agree."""
    script = Script(seed)
    expected = determined_replies(script)
    host = f"127.77.{seed // 250 % 250}.{seed % 250 + 1}"
    agrees = True
    for runtime in ("std", "smol"):
        for _ in range(ATTEMPTS):
            if not (found := difference(script, expected, runtime, host)):
                break
        else:
            print(f"error: seed {seed}: {found}\n{script.text()}", file=sys.stderr)
            agrees = False
    return len(script.questions()), len(expected), agrees


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=random.randrange(10**9), help="the first seed (default: random)")
    parser.add_argument("--scripts", type=int, default=40, help="how many scripts to run (default: 40)")
    parser.add_argument("--jobs", type=int, default=4, help="how many run at once (default: 4)")
    options = parser.parse_args()
    with ThreadPoolExecutor(options.jobs) as pool:
        replies, determined, agreed = map(sum, zip(*pool.map(compare, range(options.first, options.first + options.scripts))))
    print(f"from seed {options.first}: {agreed} of {options.scripts} scripts agree; "
          f"they determine {determined} of their {replies} replies")
    return int(agreed < options.scripts or 2 * determined < replies)


if __name__ == "__main__":
    sys.exit(main())
