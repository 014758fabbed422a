"""Asks cargo which tests there are, and builds them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TEST = ["cargo", "test", "--locked"]
BUILD_TESTS = [*TEST, "--no-run"]
BUILD = ["cargo", "build", "--locked", "--profile=test"]
CHAT_SERVER = ["cargo", "build", "--locked", "--profile=chat", "--package=chatroom-chat-server", "--features=program"]
# What a suite may need of a package besides its tests.
PROGRAM, EXAMPLES = "program", "--examples"
# Its manifest says what it is for.
FEATURES = "chatroom-features"
# They have dependencies of their own, which the default tests need not compile.
BENCHMARKS = ["chatroom-bench", "chatroom-hot-paths"]


@dataclass(frozen=True)
class Target:
    """A library, program, example or integration test that `cargo test` turns into a test program."""

    package: str
    folder: Path
    kind: str
    name: str
    source: Path

    def selector(self) -> str:
        """Returns the option with which cargo builds it, and the targets of that name in other packages."""
        return "--lib" if self.kind == "lib" else f"--{self.kind}={self.name}"


def ask(command: list[str], environment: dict[str, str]) -> bytes:
    """Returns what cargo prints. Exits if it fails, which it has then explained."""
    try:
        done = subprocess.run(command, cwd=ROOT, env={**os.environ, **environment}, stdout=subprocess.PIPE, check=False)
    except FileNotFoundError:
        sys.exit("error: cargo is not installed: https://rustup.rs has it")
    if done.returncode:
        sys.exit(done.returncode)
    return done.stdout


def test_targets() -> list[Target]:
    metadata = json.loads(ask(["cargo", "metadata", "--no-deps", "--format-version=1"], {}))
    return [
        Target(package["name"], Path(package["manifest_path"]).parent, target["kind"][0], target["name"],
               Path(target["src_path"]))
        for package in metadata["packages"] for target in package["targets"] if target["test"]
    ]


def commands(wanted: Iterable[tuple[str, str]]) -> list[list[str]]:
    """Returns the commands that build just these pairs of a package and a selector, or of a package and `PROGRAM`."""
    packages = defaultdict(set)
    for package, selector in wanted:
        packages[selector].add(package)
    # Cargo applies each selector to all packages of a command, so each gets a command of its own.
    return [
        [*(BUILD if selector in (PROGRAM, EXAMPLES) else BUILD_TESTS), *select(names),
         "--bin=chatroom" if selector == PROGRAM else selector]
        for selector, names in sorted(packages.items())
    ]


def select(packages: Iterable[str]) -> list[str]:
    """Returns the options that select `packages`, with the features that they have in a build of all tests."""
    return [f"--package={package}" for package in (*sorted(packages), FEATURES)]


class Build:
    """The programs that cargo has built, and the `environment` in which it finds them current."""

    def __init__(self, *, is_quick: bool) -> None:
        """A quick build takes as little time as possible. Any other shares the files of `cargo test --workspace`."""
        # Cargo refuses `--bin=chatroom` if it selects the chat's own server, whose feature is off.
        self.workspace = ["--workspace", "--exclude=chatroom-chat-server"]
        self.environment: dict[str, str] = {}
        if is_quick:
            self.workspace += [f"--exclude={package}" for package in BENCHMARKS]
            self.environment = {
                "RUSTC_WORKSPACE_WRAPPER": str(Path(__file__).resolve().with_name("quick-rustc")),
                # It would add a quarter to the first build.
                "CARGO_INCREMENTAL": os.environ.get("CARGO_INCREMENTAL", "0"),
            }
        # Test programs by their targets' sources, and the other programs by their names.
        self.tests: dict[Path, str] = {}
        self.programs: dict[str, str] = {}

    def add_workspace(self, only: Iterable[Target] = ()) -> None:
        """Builds all targets, or those that have the name of one in `only`."""
        self.add([*BUILD_TESTS, *self.workspace, *sorted({target.selector() for target in only})])

    def add_chat_server(self) -> None:
        """Builds the chat's own server in place of the program, with the files of `./build --chat`."""
        self.add(CHAT_SERVER, {})

    def add(self, command: list[str], environment: dict[str, str] | None = None) -> None:
        environment = self.environment if environment is None else environment
        printed = ask([*command, "--message-format=json-render-diagnostics"], environment)
        for made in map(json.loads, printed.splitlines()):
            if not made.get("executable"):
                continue
            if made["profile"]["test"]:
                self.tests[Path(made["target"]["src_path"])] = made["executable"]
            else:
                self.programs[made["target"]["name"]] = made["executable"]
