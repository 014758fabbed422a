#!/usr/bin/env python3
"""Runs the tests of all crates, the examples in their documentation, and the lab's scripts.

    python3 tests/run.py [--long] [WORD...]

This is `cargo test --workspace` and `grading.py`, but side by side, since most tests wait for servers. Each
test has addresses of its own. What a suite prints is shown if it fails. --long runs the tests that take
minutes, which are left out otherwise; words select suites by their names.
"""
import argparse
import concurrent.futures
import json
import os
import pathlib
import resource
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent
CARGO = ["cargo", "test", "--workspace", "--locked"]
PROCESSORS = os.cpu_count() or 1
# The suites that take longest begin first.
SLOWEST = ["conformance", "lab", "sim/worlds/suite", "network"]
# These programs combine unrelated modules to shorten the build. Each module is a suite, such as operations/tls.
COMBINED = ["commands", "hostile", "operations", "services"]
# These cases keep their servers busy, and assert a time limit. Beside other suites they would measure
# the servers' share of the processors, so they run last, one at a time, as the suite PROGRAM/PART.
ALONE = {
    "conformance/floods": ["clients_are_served_under", "peers_that_ping_but_never_read"],
    "soak/replicated": ["store_is_linearizable_under_faults", "agents_do_what_their_code_says"],
}


def suites(long):
    """Builds all tests, and returns the command, the folder and the environment of each suite by its name."""
    built = subprocess.run(CARGO + ["--no-run", "--message-format=json-render-diagnostics"], cwd=ROOT,
                           stdout=subprocess.PIPE, check=False)
    if built.returncode:
        sys.exit(built.returncode)
    found, programs = {}, {}
    for line in built.stdout.splitlines():
        made = json.loads(line)
        if not made.get("executable"):
            continue
        if not made["profile"]["test"]:
            programs[made["target"]["name"]] = made["executable"]
            continue
        folder = os.path.dirname(made["manifest_path"])
        # Those of the program itself start servers and wait for them.
        waits = folder == str(ROOT)
        threads = str(4 * PROCESSORS if waits else PROCESSORS)
        command = [made["executable"]] + (["--ignored", "--skip", "figures"] if long else [])
        found[os.path.normpath(os.path.join(os.path.relpath(folder, ROOT), made["target"]["name"]))] = (
            command if waits else ["nice"] + command, folder,
            {"CARGO_MANIFEST_DIR": folder, "RUST_TEST_THREADS": threads})
    for program in COMBINED:
        command, folder, environment = found.pop(program)
        listed = subprocess.check_output([command[0], "--list", "--format=terse"], text=True)
        for module in sorted({test.split(":")[0] for test in listed.splitlines()}):
            found[f"{program}/{module}"] = (command + [f"{module}::"], folder, environment)
    if not long:
        for name, cases in ALONE.items():
            program = name.split("/")[0]
            command, folder, environment = found[program]
            found[program] = (command + [f"--skip={case}" for case in cases], folder, environment)
            found[name] = (command + [*cases, "--test-threads=1"], folder, environment)
        found["documentation"] = (["nice"] + CARGO + ["--doc"], ROOT, {})
        found["cli/python"] = ([sys.executable, "-m", "unittest", "discover", "tests"], ROOT / "cli/python", {})
        # A release build may be missing, or older than the sources.
        binary = {"CHATROOM_TEST_BINARY": programs["chatroom"]}
        found["store/conformance"] = ([sys.executable, "-m", "unittest", "discover", "tests/store"], ROOT,
                                      {"RUST_CLIENT": programs["store_conformance"], **binary})
        for path in sorted([*ROOT.glob("tests/entities/test_*.py"), *ROOT.glob("tests/released/test_*.py")]):
            command = [sys.executable, "-m", "unittest", "discover", path.parent, "--pattern", path.name]
            found[f"{path.parent.name}/{path.stem.removeprefix('test_')}"] = (command, ROOT, binary)
        found["lab"] = ([sys.executable, "grading.py", "--no-build", "--jobs", str(2 * PROCESSORS)], ROOT,
                        {"LAB_BINARY": programs["chatroom"]})
    return found


def run(name, command, folder, environment):
    """Runs a suite, and returns whether it passes."""
    begin = time.monotonic()
    done = subprocess.run(command, cwd=folder, env=dict(os.environ, **environment), stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    passed = done.returncode == 0
    if not passed:
        sys.stdout.buffer.write(done.stdout)
    print(f"{'ok' if passed else 'FAILED':6} {time.monotonic() - begin:5.0f} s  {name}", flush=True)
    return passed


def processor_time():
    """Returns how much all suites have used, in seconds."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--long", action="store_true", help="run the tests that take minutes instead")
    parser.add_argument("words", metavar="WORD", nargs="*", help="only suites whose names contain one of these")
    options = parser.parse_args()
    chosen = {name: suite for name, suite in suites(options.long).items()
              if not options.words or any(word in name for word in options.words)}
    begin, used = time.monotonic(), processor_time()
    alone = {name: chosen.pop(name) for name in ALONE if name in chosen}
    order = sorted(chosen, key=lambda name: SLOWEST.index(name) if name in SLOWEST else len(SLOWEST))
    with concurrent.futures.ThreadPoolExecutor(2 * PROCESSORS) as pool:
        passed = list(pool.map(lambda name: run(name, *chosen[name]), order))
    passed += [run(name, *suite) for name, suite in alone.items()]
    print(f"{sum(passed)} of {len(passed)} suites passed in {time.monotonic() - begin:.0f} s, "
          f"with {processor_time() - used:.0f} s of processor time")
    sys.exit(not passed or not all(passed))


if __name__ == "__main__":
    main()
