#!/usr/bin/env python3
"""Tests on real servers that the tokens of locks keep increasing after their state is lost."""

from __future__ import annotations

import argparse
import subprocess
import sys
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/support/kit"))

from kit import PROGRAM, Master, Servers

OPTIONS = ("--state", "state", "--log", "error")
TIMEOUT = 120


def apply(grid: Servers, agents: str) -> None:
    grid.write(tail=agents, name="next.toml")
    command = [str(grid.program), "grid", "apply", "--delete", "next.toml"]
    subprocess.run(command, cwd=grid.folder, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT)


def token(grid: Servers, agent: str) -> int:
    grid.await_ready(TIMEOUT)
    with closing(Master(grid.connect(0), TIMEOUT)) as client:
        client.socket.sendall(f"agent {agent}\nlock door 600000\n".encode())
        return int(client.line().removeprefix("token "))


def tokens_increase_across_histories(program: Path) -> None:
    volatile = '[agent.volatile]\ntype = "locks"\ndurable = false\n'
    both = volatile + '[agent.durable]\ntype = "locks"\n'
    with Servers(1, program) as grid:
        grid.write(tail=both)
        grid.start(0, *OPTIONS)
        tokens = [token(grid, "durable")]
        for _ in range(2):
            apply(grid, volatile)
            apply(grid, both)
            tokens.append(token(grid, "durable"))
        starts: list[tuple[str, tuple[str, ...]]] = [("volatile", OPTIONS), ("durable", ("--durability", "memory"))]
        for agent, options in [*starts, *starts, ("durable", ("--state", "new-disk", "--log", "error"))]:
            grid.kill(0)
            grid.start(0, *options)
            tokens.append(token(grid, agent))
        assert tokens[-1] < 2 ** 53 and tokens == sorted(set(tokens)), tokens


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=Path, default=PROGRAM)
    tokens_increase_across_histories(parser.parse_args().program)


if __name__ == "__main__":
    main()
