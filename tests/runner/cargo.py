"""Asks cargo which tests there are, and builds them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TEST = ["cargo", "test", "--workspace", "--locked"]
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


class Build:
    """The programs that cargo has built, and the `command` and `environment` with which it finds them current."""

    def __init__(self, command: list[str], environment: dict[str, str], selectors: list[str]) -> None:
        self.command = command
        self.environment = environment
        # Test programs by their targets' sources, and the other programs by their names.
        self.tests: dict[Path, str] = {}
        self.programs: dict[str, str] = {}
        printed = ask([*command, *selectors, "--no-run", "--message-format=json-render-diagnostics"], environment)
        for made in map(json.loads, printed.splitlines()):
            if not made.get("executable"):
                continue
            if made["profile"]["test"]:
                self.tests[Path(made["target"]["src_path"])] = made["executable"]
            else:
                self.programs[made["target"]["name"]] = made["executable"]

    @classmethod
    def full(cls) -> Build:
        """Builds what `cargo test --workspace` does, and shares its files."""
        return cls(TEST, {}, [])

    @classmethod
    def quick(cls, only: list[Target]) -> Build:
        """Builds some targets, or else all, in as little time as possible, and apart from the full build's files."""
        environment = {
            "RUSTC_WORKSPACE_WRAPPER": str(Path(__file__).resolve().with_name("quick-rustc")),
            # It would add a quarter to the first build.
            "CARGO_INCREMENTAL": os.environ.get("CARGO_INCREMENTAL", "0"),
        }
        command = TEST + [f"--exclude={package}" for package in BENCHMARKS]
        return cls(command, environment, sorted({target.selector() for target in only}))
