#!/usr/bin/env python3
"""Compares how many failing seeds this checkout and a release find in the same CPU time.

    tools/bench/versus_release.py [--yardsticks FOLDER] [--seeds N] [--until-found] [PROTOCOL...]

For each injected bug of a protocol, both simulators sweep from one random first seed, for as long as the release takes
for --seeds seeds of the correct protocol. The protocols are the Raft example, and Kafka and EPaxos if --yardsticks has
their sources. All are built with the optimisation level 1, in target/versus. With the defaults, this takes over an hour
of CPU time.
"""

from __future__ import annotations

import argparse
import math
import os
import random
import re
import shutil
import statistics
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
WORK = ROOT / "target/versus"
# How many seeds show the CPU time of one.
SAMPLE = 100

PACKAGE = """[package]
name = "{name}"
edition = "2024"
[lints.cargo]
unused_dependencies = "allow"
[features]
old = []
cli = []
[dependencies]
chatroom-core.path = "{tree}/core"
chatroom-machine.path = "{tree}/core/machine"
chatroom-sim.path = "{tree}/sim"
chatroom-simulation.path = "{tree}/sim/simulation"
clap = {{ version = "4", default-features = false, features = ["derive", "std"] }}
postcard = {{ version = "1", default-features = false, features = ["alloc"] }}
serde = {{ version = "1", features = ["derive"] }}
"""
PROFILE = """[profile.dev]
debug = "none"
lto = "off"
opt-level = 1
codegen-units = 1
debug-assertions = false
incremental = false
"""
# Gives the Raft example the yardsticks' commands: `find|count FIRST..END [BUG]`.
RAFT_MAIN = """fn main() {
    use clap::{Args, FromArgMatches};
    let words: Vec<_> = std::env::args().collect();
    let options = words[3..].iter().map(|bug| format!("--broken={bug}"));
    let command = sim::Flags::augment_args(clap::Command::new("raft")).no_binary_name(true);
    let simulation = sim::simulation(sim::Flags::from_arg_matches(&command.get_matches_from(options)).unwrap());
    let (first, end) = words[2].split_once("..").unwrap();
    let mut seeds = first.parse().unwrap()..end.parse().unwrap();
    while let Some((seed, _)) = simulation.first_violation(chatroom_simulation::Profile::Swarm, seeds.clone()) {
        println!("{seed}");
        seeds.start = if words[1] == "find" { break } else { seed + 1 };
    }
}
"""


def replace(file: Path, pattern: str, text: str) -> None:
    file.write_text(re.sub(pattern, lambda _: text, file.read_text(), flags=re.DOTALL))


def build(tree: Path, folder: Path, sources: dict[str, Path]) -> Path:
    """Builds the protocols with the simulator in `tree`, and returns the folder of their programs."""
    for name, source in sources.items():
        copy = folder / name / "src"
        shutil.copytree(tree / source, copy, dirs_exist_ok=True, copy_function=shutil.copyfile,
                        ignore=shutil.ignore_patterns("bin"))
        package = PACKAGE.format(name=name, tree=tree)
        if not (tree / "core/machine").exists():
            package = package.replace("core/machine", "machine")
        (folder / name / "Cargo.toml").write_text(package)
        if name == "raft":
            replace(copy / "main.rs", r"fn main\(\).*?\n}\n", RAFT_MAIN)
            for file in copy.rglob("*.rs"):
                replace(file, "chatroom_cli::simulation", "chatroom_simulation")
        else:
            # A record's kind is a string in some versions, and an enum in others.
            replace(copy / "main.rs", r"record\.kind", "&*record.kind.to_string()")
    (folder / "Cargo.toml").write_text(f'[workspace]\nresolver = "3"\nmembers = {list(sources)}\n{PROFILE}')
    if not (folder / "Cargo.lock").exists():
        shutil.copy(tree / "Cargo.lock", folder)
    subprocess.run(["cargo", "build", "--quiet", "--target-dir", "target"], cwd=folder, check=True,
                   env={**os.environ, "RUSTFLAGS": "--cap-lints=allow"})
    return folder / "target/debug"


def check_out(commit: str) -> Path:
    tree = WORK / f"{commit}-source"
    if not tree.exists():
        archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
        tree.mkdir(parents=True)
        subprocess.run(["tar", "-x"], cwd=tree, input=archive, check=True)
    return tree


def bugs_of(name: str, source: Path) -> list[str]:
    if name == "raft":
        return re.findall(r"^[a-z-]+", (ROOT / source / "findings.txt").read_text(), re.MULTILINE)
    return (source.parent / "run").read_text().split('BUGS = """')[1].partition('"""')[0].split()


def sweep(program: Path, words: list[str], seconds: int) -> tuple[int, float]:
    """Returns the number of failing seeds that a program finds within the CPU time, and the time that it has used."""
    limited = ["sh", "-c", f'ulimit -t {seconds}; exec "$@"', "sh", str(program), *words]
    with subprocess.Popen(limited, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env={"PATH": os.defpath}) as process:
        assert process.stdout
        failing = len(process.stdout.readlines())
        _, status, usage = os.wait4(process.pid, 0)
    if os.waitstatus_to_exitcode(status) > 0:
        raise SystemExit(f"error: `{program} {' '.join(words)}` failed")
    return failing, usage.ru_utime + usage.ru_stime


def compare(name: str, bugs: list[str], programs: list[Path], options: argparse.Namespace) -> None:
    sample = ["count", f"{options.first}..{options.first + SAMPLE}"]
    costs = [sweep(folder / name, sample, 600)[1] / SAMPLE for folder in programs]
    seconds = math.ceil(costs[0] * options.seeds)
    print(f"\n{name}: a seed takes {1000 * costs[0]:.1f} ms in the release, and {1000 * costs[1]:.1f} ms here. "
          f"Failing seeds for each CPU second, in {seconds} s from seed {options.first}:")
    print(f"{'bug':26} {'release':>8} {'here':>8}")
    words = ["find" if options.until_found else "count", f"{options.first}..{1 << 63}"]
    rows = []
    with ThreadPoolExecutor(options.jobs) as pool:
        sweeps = [[pool.submit(sweep, folder / name, [*words, bug], seconds) for folder in programs] for bug in bugs]
        for bug, pair in zip(bugs, sweeps):
            results = [each.result() for each in pair]
            print(f"{bug:26}", *(f"{failing / time:8.2f}" for failing, time in results), flush=True)
            rows.append(results)
    found = [sum(row[side][0] > 0 for row in rows) for side in (0, 1)]
    print(f"of {len(bugs)} bugs, the release finds {found[0]}, and this checkout {found[1]}")
    # A bug that only one side finds counts as half a seed on the other.
    rates = [[max(failing, 0.5) / time for failing, time in row] for row in rows if row[0][0] or row[1][0]]
    if rates and not options.until_found:
        print(f"geometric mean of the ratios: {statistics.geometric_mean(new / old for old, new in rates):.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("protocols", metavar="PROTOCOL", nargs="*", help="raft, kafka or epaxos (default: all that are there)")
    add("--release", default="79e4ee0d", help="the commit to compare with (default: 79e4ee0d, which is 0.1.6)")
    add("--yardsticks", type=Path, default=ROOT.parent / "shared/yardstick", help="the folder of kafka/ and epaxos/")
    add("--first", type=int, default=random.randrange(10**9), help="the first seed (default: random)")
    add("--seeds", type=int, default=1000, help="sets the CPU time for each bug (default: 1000)")
    add("--until-found", action="store_true", help="end each sweep at its first failing seed")
    add("--jobs", type=int, default=2, help="run this many sweeps concurrently (default: 2)")
    options = parser.parse_args()
    outside = {name: options.yardsticks.resolve() / name / "src" for name in ("kafka", "epaxos")}
    sources = {"raft": Path("examples/raft")} | {name: path for name, path in outside.items() if path.exists()}
    if unknown := set(options.protocols) - set(sources):
        parser.error(f"there is no protocol {min(unknown)}: expected {', '.join(sources)}; see --yardsticks")
    programs = [build(check_out(options.release), WORK / options.release, sources), build(ROOT, WORK / "here", sources)]
    for name in options.protocols or sources:
        compare(name, bugs_of(name, sources[name]), programs, options)


if __name__ == "__main__":
    main()
