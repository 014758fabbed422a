"""Which suites there are, and which of them run by default.

Every test target of the workspace and every file `test_*.py` is a suite, and `--all` runs them all. A new one also
runs by default, unless `ON_SERVERS` matches it. A single slow test in Rust is marked `#[ignore = "slow: why"]`.

Each file in Python needs a unique name, since pytest imports them all into one process. Shared code is in the package
`tests.support`, whose `program()` must be called inside a test, not at import. The tests in tests/lab also run on
Python 2.7, so they use their own bench.py instead.
"""

from __future__ import annotations

import enum
import os
import sys
from dataclasses import dataclass, field, replace
from fnmatch import fnmatch
from pathlib import Path

from .cargo import BENCHMARKS, EXAMPLES, PROGRAM, ROOT, TEST, Build, Target, commands, select
from .execution import Job

# Suites on real servers and real time. So are all others in tests/, except those in `SMOKE`.
ON_SERVERS = ["runtime-*/suite", "runtime-std/threads", "python/addresses", "python/servers",
                 "python/signals"]
LAB_CASES = ["message", "ten_broadcasts", "non_ascii", "late_joiner", "crash_detected", "restart_empty_log"]
# These run by default, with arguments that select a part of them.
SMOKE = {
    "deploy/backups": [],
    "driver/tls/suite": ["--skip=contract::"],
    "entities/python": ["-k", "Bank"],
    "entities/simulation": ["-k", "test_late_approval_pays_after_the_refund"],
    "lab/smol": [f"--case={case}" for case in LAB_CASES],
    "lab/std": [f"--case={case}" for case in LAB_CASES],
    "released": ["stored_files_of_01babe3", "stored_files_of_fa29899f", "stored_files_of_0cb6e15a",
                 "stored_files_of_a2e47038", "stored_files_of_79e4ee0d"],
    "runner/ci": [],
    "runner/import_cycles": [],
    "runner/layers": [],
    "runner/runner": [],
    "store/conformance": ["-k", "TestAgentPython"],
}
# The other suites that `--gate` runs. There is time for few: those that have found most of the faults in drivers and
# runtimes, the gateway and backups, and those that keep the manual and these scripts true.
GATE = ["conformance", "network", "runtime-*", "services/*", "store/backup", "entities/data", "entities/hosts",
        "entities/http", "operations/grid", "commands/cli*", "commands/examples", "commands/raft", "runner/*"]
# These programs combine unrelated modules to shorten the build. Each module is a suite, such as operations/tls.
COMBINED = ["commands", "hostile", "operations", "services"]
# The packages that `--core` tests, by their folders. It also runs the chat lab's scripts.
CORE = ["core/machine", "core", "protocols/chat", "driver", "driver/storage", "runtime-std", "runtime-smol", "sim",
        "sim/simulation", "protocols/checkers/chat", "protocols/checkers/replication", "sim/process"]
# The suites that run examples, and the package that has those.
RUN_EXAMPLES = {
    **dict.fromkeys(["commands/embedding", "commands/examples", "commands/raft", "commands/what_if"], "chatroom"),
    **dict.fromkeys(["entities/benchmark", "entities/rust", "entities/verdicts"], "chatroom-entity"),
    "released": "chatroom-serve",
    "store/conformance": "chatroom-client",
}
# The suites in Python that never run the program.
WITHOUT_PROGRAM = ["runner/*", "python/dialogues", "python/entity_*", "deploy/backups", "manual/static"]
# The suites that take longest begin first.
SLOWEST = ["conformance", "protocols/checkers/replication/suite", "protocols/checkers/agents/suite", "cli/sim/*", "network", "documentation",
           "released", "python/*", "entities/*"]
# Only pytest runs these, since they need the release build.
LAB_TOOLS = ROOT / "tests/lab"
PROCESSORS = os.cpu_count() or 1


class Tier(enum.Enum):
    DEFAULT = enum.auto()
    # The suites that the default leaves out, as a whole or in part, without their slow tests.
    SERVERS = enum.auto()
    # The part of those that runs before each merge.
    GATE = enum.auto()
    CORE = enum.auto()
    LONG = enum.auto()
    ALL = enum.auto()


# The arguments with which a Rust program runs its slow tests. `flood::figures` only prints measurements.
SLOW_TESTS = {
    Tier.LONG: ["--ignored", "--skip=flood::figures"],
    Tier.ALL: ["--include-ignored", "--skip=flood::figures"],
}


@dataclass(frozen=True)
class Suite:
    name: str
    folder: Path
    is_default: bool
    arguments: list[str] = field(default_factory=list)
    # The Rust program that gets the arguments. Without one, Python does.
    target: Target | None = None
    # Whether the arguments name tests, so that finding none is a mistake.
    is_part: bool = False

    def runs_program(self) -> bool:
        """Returns whether it is in Python and runs `chatroom`. Cargo itself builds that for the suites in Rust."""
        return self.target is None and not any(fnmatch(self.name, pattern) for pattern in WITHOUT_PROGRAM)

    def needs(self) -> set[tuple[str, str]]:
        """Returns what must be built for it, as packages with selectors."""
        needed = {(RUN_EXAMPLES[self.name], EXAMPLES)} if self.name in RUN_EXAMPLES else set()
        if self.target:
            needed.add((self.target.package, self.target.selector()))
        if self.runs_program() and not os.environ.get("CHATROOM_TEST_BINARY"):
            needed.add(("chatroom", PROGRAM))
        return needed

    def job(self, build: Build, tier: Tier) -> Job:
        if self.target is None:
            # With a name that is no file, a suite that is wrongly listed fails in every kind of run.
            program = "/no/program/for/suites/in/WITHOUT_PROGRAM"
            if self.runs_program():
                program = os.environ.get("CHATROOM_TEST_BINARY") or build.programs["chatroom"]
            return Job(self.name, [sys.executable, *self.arguments], self.folder, {
                "CHATROOM_TEST_BINARY": program,
                "LAB_BINARY": program,
                "RUST_CLIENT": build.programs.get("store_conformance", ""),
            }, needs_tests=True)
        # The tests of the program itself start servers and wait for them.
        waits = self.folder == ROOT
        environment = {
            "CARGO_MANIFEST_DIR": str(self.folder),
            "RUST_TEST_THREADS": str(4 * PROCESSORS if waits else PROCESSORS),
        }
        if tier in (Tier.DEFAULT, Tier.CORE):
            # The same cases each time, so that only a change makes them fail. `--all` draws new ones.
            environment["PROPTEST_RNG_SEED"] = os.environ.get("PROPTEST_RNG_SEED", "0")
        command = [build.tests[self.target.source], *SLOW_TESTS.get(tier, []), *self.arguments]
        return Job(self.name, command, self.folder, environment, self.is_part)


class Documentation(Suite):
    """The examples in the documentation of the packages that `arguments` select, or else of all."""

    def needs(self) -> set[tuple[str, str]]:
        # Its own command builds the libraries.
        return set()

    def job(self, build: Build, tier: Tier) -> Job:
        return Job(self.name, [*TEST, *(self.arguments or build.workspace), "--doc"], self.folder, build.environment)


class Lab(Suite):
    """The chat lab's scripts, for which the chat's own server is enough."""

    def needs(self) -> set[tuple[str, str]]:
        return set()


def is_default(name: str, source: Path) -> bool:
    if name in SMOKE:
        return True
    return ROOT / "tests" not in source.parents and not any(fnmatch(name, pattern) for pattern in ON_SERVERS)


def rust_suites(target: Target) -> list[Suite]:
    name = (target.folder.relative_to(ROOT) / target.name).as_posix()
    if target.folder == ROOT and target.kind != "test":
        # The library and the program have the same name.
        name = f"src/{target.source.stem}"
    runs_by_default = is_default(name, target.source) and target.package not in BENCHMARKS
    whole = Suite(name, target.folder, runs_by_default, target=target)
    if name not in COMBINED:
        return [whole]
    modules = sorted(path.stem for path in target.source.parent.glob("*.rs") if path != target.source)
    parts = [replace(whole, name=f"{name}/{module}", arguments=[f"{module}::"]) for module in modules]
    return [*parts, replace(whole, arguments=[f"--skip={module}::" for module in modules])]


def python_suite(path: Path, prefix: str) -> Suite:
    name = f"{prefix}/{path.stem.removeprefix('test_')}"
    arguments = ["-m", "tests", "discover", str(path.parent), "--pattern", path.name, "--verbose"]
    return Suite(name, ROOT, is_default(name, path), arguments)


def lab_suite(runtime: str) -> Suite:
    options = ["--no-build", "--strict", f"--runtime={runtime}", f"--jobs={PROCESSORS}"]
    output = ROOT / "target/test_output" / runtime
    return Lab(f"lab/{runtime}", ROOT, True, [str(LAB_TOOLS / "untimed.py"), *options, f"--output={output}"])


def find_suites(targets: list[Target]) -> list[Suite]:
    """Returns all suites, in the order in which they should begin."""
    suites = [suite for target in targets for suite in rust_suites(target)]
    suites += [Documentation("documentation", ROOT, True), lab_suite("std"), lab_suite("smol")]
    for path in sorted(ROOT.glob("python/tests/**/test_*.py")):
        suites.append(python_suite(path, "python"))
    for path in sorted(ROOT.glob("tests/**/test_*.py")):
        # What releases have stored includes their users' tests.
        if path.parent != LAB_TOOLS and ROOT / "tests/released" not in path.parent.parents:
            suites.append(python_suite(path, path.parent.name))
    return sorted(suites, key=lambda suite: [not fnmatch(suite.name, pattern) for pattern in SLOWEST])


def core(suites: list[Suite]) -> list[Suite]:
    """Returns the suites of the packages in `CORE`, their documentation, and the chat lab."""
    folders = [ROOT / folder for folder in CORE]
    packages = {suite.target.package for suite in suites if suite.target and suite.folder in folders}
    return [
        replace(suite, arguments=select(packages)) if isinstance(suite, Documentation) else suite
        for suite in suites if suite.folder in folders or isinstance(suite, (Documentation, Lab))
    ]


def choose(suites: list[Suite], tier: Tier, words: list[str]) -> list[Suite]:
    """Returns the suites to run. One that a word selects runs as a whole."""
    if tier is Tier.LONG:
        suites = [suite for suite in suites if suite.target]
    if tier in (Tier.DEFAULT, Tier.SERVERS):
        suites = [suite for suite in suites if not (suite.target and suite.target.package in BENCHMARKS)]
    if tier is Tier.SERVERS:
        suites = [suite for suite in suites if not suite.is_default or SMOKE.get(suite.name)]
    if tier is Tier.GATE:
        suites = [suite for suite in suites if not suite.is_default and any(fnmatch(suite.name, it) for it in GATE)]
    if tier is Tier.CORE:
        suites = core(suites)
    if words:
        return [suite for suite in suites if any(word in suite.name for word in words)]
    if tier is not Tier.DEFAULT:
        return suites
    return [
        replace(suite, arguments=suite.arguments + SMOKE[suite.name], is_part=True) if SMOKE.get(suite.name) else suite
        for suite in suites if suite.is_default
    ]


def build_for(chosen: list[Suite], tier: Tier, words: list[str]) -> Build:
    """Builds what the `chosen` suites need."""
    build = Build(is_quick=tier not in SLOW_TESTS)
    if words or tier is Tier.CORE:
        for command in commands(needed for suite in chosen for needed in suite.needs()):
            build.add(command)
    else:
        # One command keeps all processors busy. Only the default tests run no examples.
        build.add_workspace([suite.target for suite in chosen if suite.target and tier is Tier.DEFAULT])
    has_program = "chatroom" in build.programs or os.environ.get("CHATROOM_TEST_BINARY")
    if not has_program and any(isinstance(suite, Lab) for suite in chosen):
        build.add_chat_server()
    return build
