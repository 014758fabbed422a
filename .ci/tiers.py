"""Runs the steps of a tier, as steps.py lists them."""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))

from steps import STEPS, Lane, Step, Tier
from tests.runner import skips
from tests.runner.execution import Job, Outcome, Running, interruptible

# A step that takes this many seconds hangs. On two cores, the sweeps hardly run until the other lanes are done.
TIME_LIMIT = 3 * 3600
NICENESS = {Lane.BUILDS: 12, Lane.SWEEPS: 19}
ENVIRONMENT = {
    "CARGO_TERM_COLOR": "never",
    # Each build is made once.
    "CARGO_INCREMENTAL": "0",
    # As in Cargo.toml, for the programs outside the workspace.
    "CARGO_PROFILE_DEV_DEBUG": "none",
    "CARGO_PROFILE_DEV_LTO": "off",
    # Huge pages for the compiler's allocator, since page faults are slow in a virtual machine.
    "_RJEM_MALLOC_CONF": "thp:always",
    # Where the step `deny` installs its tool.
    "PATH": f"{os.environ['PATH']}:{ROOT}/target/tools/bin",
}


def with_needs(steps: list[Step], names: set[str]) -> list[Step]:
    """Returns the named steps and all that they need, in the order of `steps`."""
    names = set(names)
    for step in reversed(steps):
        if step.name in names:
            names.update(step.needs.split())
    return [step for step in steps if step.name in names]


def job(step: Step) -> Job:
    command = ["bash", "-euo", "pipefail", "-c", step.command]
    if niceness := NICENESS.get(step.lane):
        # Where Linux schedules each session as a group, only the group's niceness counts.
        lower = f'{{ echo {niceness} >/proc/self/autogroup; }} 2>/dev/null; exec nice -n {niceness} "$@"'
        command = ["sh", "-c", lower, "-", *command]
    environment = {**ENVIRONMENT, skips.STEP: step.name}
    if {"python", "python-tools"}.intersection(step.needs.split()):
        # Activated, because workers and Rust tests look for an interpreter themselves.
        environment.update(VIRTUAL_ENV=f"{ROOT}/target/python", PATH=f"{ROOT}/target/python/bin:{ENVIRONMENT['PATH']}")
    return Job(step.name, command, ROOT, environment)


def next_steps(unfinished: list[Step]) -> list[Step]:
    """Returns the steps that may run now: the first of each lane, unless it waits for another."""
    names = {step.name for step in unfinished}
    firsts = {step.lane: step for step in reversed(unfinished)}
    if len(firsts) > 1:
        firsts.pop(Lane.ALONE, None)
    return [step for step in firsts.values() if names.isdisjoint(step.needs.split())]


def run(steps: list[Step], *, keep_going: bool) -> Iterator[Outcome]:
    """Yields the outcome of each step as it ends."""
    unfinished = list(steps)
    running: dict[Step, Running] = {}
    failed: set[str] = set()
    try:
        while unfinished and (keep_going or not failed):
            for step in next_steps(unfinished):
                if missing := failed.intersection(step.needs.split()):
                    outcome = Outcome(step.name, f"it needs {min(missing)}", "", 0, 0)
                elif step not in running:
                    print(f"== {step.name}: {step.command}", flush=True)
                    running[step] = Running(job(step))
                    continue
                elif running[step].has_exited():
                    outcome = skips.enforce(running.pop(step).end(), step.name)
                elif time.monotonic() - running[step].begin > TIME_LIMIT:
                    outcome = running.pop(step).end(f"no end within {TIME_LIMIT} s")
                else:
                    continue
                unfinished.remove(step)
                if outcome.failure:
                    failed.add(step.name)
                yield outcome
            time.sleep(0.05)
    finally:
        for step, process in running.items():
            print(f"\n== {step.name} was stopped\n{process.end().output}", flush=True)


def missing_packages(steps: list[Step]) -> list[str]:
    packages = {package for step in steps for package in step.packages.split()}
    # Node.js often comes from elsewhere.
    if shutil.which("npm"):
        packages.discard("npm")
    if not packages:
        return []
    if not shutil.which("dpkg-query"):
        print("== the steps need this system's equivalents of these Debian packages:", *sorted(packages), flush=True)
        return []
    query = ["dpkg-query", "--show", "--showformat=${Package} ${db:Status-Status}\n", *packages]
    known = subprocess.run(query, capture_output=True, text=True, check=False).stdout.splitlines()
    return sorted(package for package in packages if f"{package} installed" not in known)


def provide_packages(steps: list[Step]) -> None:
    """Installs the missing system packages in CI. On a contributor's machine, names them and exits."""
    if not (missing := missing_packages(steps)):
        return
    apt = ["sudo", "apt-get"] if os.geteuid() else ["apt-get"]
    install = [*apt, "install", "--no-install-recommends", *missing]
    if not skips.in_ci():
        sys.exit(f"error: these system packages are missing: {', '.join(missing)}\nhint: {' '.join(install)}")
    print("==", *install, flush=True)
    subprocess.run([*apt, "update", "-qq"], stdin=subprocess.DEVNULL, check=True)
    subprocess.run([*install, "-qq", "-y"], stdin=subprocess.DEVNULL, check=True)


@contextlib.contextmanager
def state_in_memory() -> Iterator[None]:
    """Lets the labs' servers keep their files in memory, where there is room.

    What compilers write can delay a sync for seconds, and a server whose disk hangs counts as failed.
    """
    state = ROOT / "target/state"
    state.parent.mkdir(exist_ok=True)
    with contextlib.suppress(OSError):
        state.rmdir()
    if state.exists() or not os.path.isdir("/dev/shm") or shutil.disk_usage("/dev/shm").free < 1 << 30:
        yield
        return
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        state.unlink(missing_ok=True)
        state.symlink_to(memory)
        try:
            yield
        finally:
            state.unlink()


def row(name: str, seconds: float, processor_time: float, result: str) -> str:
    return f"{name:18}{seconds:9.0f}{processor_time:9.0f}  {result}".rstrip()


def result(outcome: Outcome) -> str:
    if outcome.failure:
        return f"FAILED: {outcome.failure}"
    skipped = len(skips.skipped(outcome.output))
    return f"passed ({skipped} skipped)" if skipped else "passed"


def summarize(outcomes: list[Outcome], seconds: float) -> None:
    failures = [outcome for outcome in outcomes if outcome.failure]
    for outcome in failures:
        print(f"\n== the last lines of {outcome.name}")
        print(*(line[:300] for line in outcome.output.splitlines()[-60:]), sep="\n")
    print(f"\n{'step':18}{'wall, s':>9}{'CPU, s':>9}  result")
    for outcome in outcomes:
        print(row(outcome.name, outcome.seconds, outcome.processor_time, result(outcome)))
    print(row("in all", seconds, sum(outcome.processor_time for outcome in outcomes), ""))
    print(f"\n{len(outcomes) - len(failures)} passed, {len(failures)} failed")


def choose(tier: Tier, arguments: list[str]) -> tuple[list[Step], bool]:
    """Returns the steps that a command line asks for, and whether to go on after a failure."""
    names = {each: [step.name for step in STEPS if step.tier is each] for each in Tier}
    parser = argparse.ArgumentParser(
        prog=tier.value,
        description="Runs the steps of this tier, and installs their tools. With CI=true, it also installs system "
                    "packages, and a step fails if it skips a check.",
        epilog=" ".join(f"The steps of {each.value}: {', '.join(names[each])}." for each in Tier))
    parser.add_argument("--keep-going", action="store_true", help="go on after a step has failed")
    parser.add_argument("steps", metavar="STEP", nargs="*", help="run only these, of either tier, and those they need")
    options = parser.parse_args(arguments)
    if unknown := set(options.steps) - {step.name for step in STEPS}:
        parser.error(f"there is no step {min(unknown)}: --help names them")
    usual = [step.name for step in STEPS if step.tier is tier and not step.is_on_request]
    return with_needs(STEPS, set(options.steps or usual)), options.keep_going


def main() -> int:
    steps, keep_going = choose(Tier(sys.argv[1]), sys.argv[2:])
    begin = time.monotonic()
    provide_packages(steps)
    outcomes = []
    with tempfile.TemporaryDirectory() as os.environ["CI_SCRATCH"], state_in_memory():
        for outcome in run(steps, keep_going=keep_going):
            print(f"\n== the output of {outcome.name}\n{outcome.output}", end="")
            print(f"== {outcome.name}, after {outcome.seconds:.0f} s: {result(outcome)}\n", flush=True)
            outcomes.append(outcome)
    summarize(outcomes, time.monotonic() - begin)
    return int(any(outcome.failure for outcome in outcomes))


if __name__ == "__main__":
    sys.exit(interruptible(main))
