"""Every check, and its tier. `.ci/run` runs the gate, and `.ci/release` all the rest.

The tiers run these checks only in a short form, or not at all. Run them by hand:

    cargo run --release -p chatroom-soak -- --time 10m         # the store, or agents with --agents
    python3 tests/entities/soak.py --seconds 600 --runtime smol
    python3 tests/entities/soak_webshop.py --orders 100000
    python3 tests/load/large_store.py --mib 1024 --clients 1000
    python3 tests/load/changes.py --full
    python3 tests/network/hosts.py --help
    tests/lab/marking.py right --seeds 50
    tests/lab/detection.py
    tools/fuzz/smoke.sh 20                                     # add findings to tools/fuzz/corpus, which tests replay
    cargo llvm-cov -p chatroom-core --text
    ulimit -v 8000000                                          # stops mutants that allocate without end
    PROPTEST_CASES=20 cargo mutants -p chatroom-core --profile mutants --timeout 60
    cargo mutants -p chatroom-consensus --profile mutants --in-place --timeout 5 -C --lib -E check_invariants

tests/support/foreign/irctest_chatroom.py says how to test IRC conformance. `--protocol entities` is simulated with at
most one replaced disk, and with neither corrupt bytes nor `--driver real`; `--protocol agents` covers those.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass


class Tier(enum.Enum):
    GATE = ".ci/run"
    RELEASE = ".ci/release"


class Lane(enum.Enum):
    """The steps of a lane run in the table's order, and the lanes side by side.

    Most tests wait for servers, so something is always compiled or simulated beside them, at a low priority.
    """

    MAIN = enum.auto()
    # Tests that hardly use a processor, and no address of the main lane's.
    SIDE = enum.auto()
    BUILDS = enum.auto()
    SWEEPS = enum.auto()
    # After all other lanes, on an idle machine.
    ALONE = enum.auto()


@dataclass(frozen=True)
class Step:
    name: str
    tier: Tier
    lane: Lane
    # For bash, in the repository's root.
    command: str
    # The steps that must have passed before, separated by spaces. They run too, whatever their tier.
    # A step that names `python` or `python-tools` here runs in their virtual environment.
    needs: str = ""
    # Debian's packages, separated by spaces.
    packages: str = ""
    # Whether the step runs only if the command line names it.
    is_on_request: bool = False


GATE, RELEASE = Tier
MAIN, SIDE, BUILDS, SWEEPS, ALONE = Lane

PYTHON = "target/python/bin/python"
PROGRAM = "CHATROOM_TEST_BINARY=$PWD/target/release/chatroom"
# The gate has no release build. It uses the program that the README's test command has built.
TESTED = "export CHATROOM_TEST_BINARY=$PWD/target/debug/chatroom LAB_BINARY=$PWD/target/debug/chatroom"
FIRST_RUN = "python3 master.py < tests/message.input | diff tests/message.output -"
PIP = "-m pip install --quiet --no-compile"
TEST_TOOLS = "openssl xz-utils iproute2 curl wrk"
BROWSER = "chromium chromium-driver"
# A folder for builds in the background, so that no test waits for cargo's lock.
BESIDE = "CARGO_TARGET_DIR=$PWD/target/beside"
# Each target runs for seconds, and would take longer than that to optimise fully.
FUZZ = f"{BESIDE} CARGO_PROFILE_RELEASE_OPT_LEVEL=1 tools/fuzz/smoke.sh"
# The oldest version that docs/operating/containers.md allows.
KUBERNETES = "1.29"
# Puts Kubernetes' control plane, kubectl, docker-compose and bwrap on the PATH.
CONTAINER_TOOLS = f"""
    tools=$PWD/target/kubernetes-{KUBERNETES}
    [ -x "$tools/bin/kube-apiserver" ] || micromamba create --quiet --yes --prefix "$tools" --channel conda-forge \\
        kubernetes-server={KUBERNETES} kubernetes-client={KUBERNETES} etcd docker-compose bubblewrap
    PATH=$tools/bin:$PATH"""
# Without the correct cases, so that the last lines of a failed run show the wrong one.
WRONG_CASES = "grep -v ' correct$'"
# Parts of the names of the Rust tests that bound a time with `within`. Only the step `strict` asserts such bounds.
# A test that must beat a timeout which no option lengthens uses `repeat_if_stalled` instead.
TIMED = [
    # tests/conformance, tests/network
    "servers_are_detected", "cut_is_detected", "kernel_is_detected", "whole_grid", "reconnect", "served_under",
    "shutdown_under_load", "shutdown_over_a_slow", "a_grid_connects_with", "peers_that_ping",
    "idle_masters_are_evicted", "killing_a_receiver", "unfinished_lines_use",
    # tests/hostile, tests/operations, tests/released
    "served_during_a_connection_flood", "the_accept_queue_holds",
    "each_peer_has_separate", "silent_connections_do_not", "renewed_and_revoked", "replacing_one_server",
    # the runtimes, cli/client, cli/host, cli/serve
    "stop_interrupts", "does_not_wait_for_lingering", "does_not_wait_for_acknowledged",
    "client_plays_its_part", "changes_are_detected", "a_thousand_agents_are_checked",
]


def lab_cases(runtime: str) -> str:
    """Returns the command that grades our servers with the written cases of each lab."""
    return ("set -x; for cases in tests tests/{failures,commit,paxos,paxos-failures,ovid,chain}; do "
            f'python3 grading.py "$cases" --no-build --runtime {runtime} --jobs 6 --strict | {WRONG_CASES}; done')


def install(tool: str, options: str = "") -> str:
    """Returns the command that installs NAME[@VERSION], a subcommand of cargo, unless it is there."""
    # A tool runs briefly, so a debug build is enough.
    return (f"command -v {tool.partition('@')[0]} >/dev/null || "
            f"{BESIDE} cargo install {tool} --quiet --locked --debug {options}")


STEPS = [
    # Only what the tests need, so that it is ready when the first build is. Older versions of pip lack --group.
    # Workers write no bytecode, so each of them would compile pydantic if pip had not.
    Step("python", GATE, SIDE,
         f"python3 -m venv target/python; {PYTHON} {PIP} 'pip>=25.1'; {PYTHON} {PIP} --compile --group test"),

    # The README's two commands. The first is content with any earlier build, so it runs again on a current one.
    Step("first-run", GATE, MAIN, f"{FIRST_RUN}; ./build --chat; LAB_BINARY=$PWD/target/chat/chatroom {FIRST_RUN}"),
    Step("tests", GATE, MAIN, "python3 tests/run.py", needs="python", packages="xz-utils"),

    Step("python-tools", GATE, BUILDS, f"python3 {PIP} --group dev", needs="python"),
    Step("fmt", GATE, BUILDS, "cargo fmt --all --check"),
    Step("lint", GATE, BUILDS, ".ci/lint", needs="python-tools", packages="shellcheck npm"),
    # Builds of the workspace leave out the chat's own server, and the host without TLS.
    Step("clippy", GATE, BUILDS,
         f"export {BESIDE}; cargo clippy --workspace --all-targets --locked -- -D warnings; "
         "cargo clippy -p chatroom-chat-server --features program --locked -- -D warnings"),

    # Adds the examples and the remaining test programs to the same build.
    Step("debug-build", GATE, MAIN, "python3 tests/run.py --gate --no-run"),
    Step("servers", GATE, MAIN, "python3 tests/run.py --gate", needs="debug-build python", packages=TEST_TOOLS),
    Step("docs", GATE, MAIN, f"{TESTED}; python3 tests/manual/docs.py --compiling skip",
         needs="debug-build python", packages="curl jq"),
    Step("lab-cases", GATE, MAIN, f"{TESTED}; {lab_cases('std')}", needs="debug-build"),
    Step("site", GATE, SIDE, f"{TESTED}; mkdocs build --strict", needs="debug-build python-tools"),
    Step("seeds", GATE, SWEEPS, f"{TESTED}; .ci/sweeps fresh", needs="debug-build"),

    # The programs that the further steps share.
    Step("build", RELEASE, MAIN, "./build --chat; ./build"),
    Step("suites-build", RELEASE, BUILDS, "cargo test --workspace --locked --quiet --no-run"),
    Step("last-release", RELEASE, BUILDS, ".ci/last-release"),
    Step("images", RELEASE, BUILDS, ".ci/images", needs="python-tools", packages="buildah debootstrap"),
    Step("sweeps", RELEASE, SWEEPS, ".ci/sweeps", needs="build"),
    # A change to a protocol or the generator redraws all runs, so the limits leave room for chance.
    Step("detection", RELEASE, SWEEPS,
         "tools/bench/detection.py --first 0 --jobs 2 --max-misses 3 --max-seeds 8000; "
         "tools/bench/detection.py --first 0 --jobs 2 --max-misses 1 --max-seeds 2500 "
         "--program target/debug/examples/raft --table examples/raft/findings.txt", needs="build suites-build"),
    Step("shrinking", RELEASE, SWEEPS,
         "tools/bench/detection.py --first 0 --jobs 2 --reports; tools/bench/detection.py --first 0 --jobs 2 --reports "
         "--program target/debug/examples/raft --table examples/raft/findings.txt", needs="build suites-build"),
    # It takes longer than the rest of the tier, so it has a workflow of its own.
    Step("hunt", RELEASE, SWEEPS, ".ci/hunt", needs="build", is_on_request=True),
    Step("programs", RELEASE, SWEEPS,
         "PROGRAM_SEEDS=0..10000 cargo test --workspace --locked --test sdk many_programs -- --ignored --nocapture",
         needs="suites-build"),

    # These need only the program, and so run while the tests are compiled.
    Step("deploy", RELEASE, MAIN,
         ".ci/units; promtool check rules docs/deploy/alerts.yml; promtool test rules docs/deploy/*.test.yml",
         packages="prometheus systemd"),
    Step("manifests", RELEASE, MAIN, f"{CONTAINER_TOOLS}; python3 tests/deploy/manifests.py",
         packages="iproute2 openssl"),
    Step("go-live", RELEASE, MAIN, "tests/deploy/go_live.py; tests/deploy/one_host.py", needs="build",
         packages="systemd nginx prometheus prometheus-blackbox-exporter python3-venv iproute2 openssl curl"),
    Step("lab-cases-smol", RELEASE, MAIN, lab_cases("smol"), needs="build"),
    Step("python2", RELEASE, MAIN, """
         if PYENV_VERSION=2.7.18 python2 --version >/dev/null 2>&1; then
             python2=(env PYENV_VERSION=2.7.18 python2)
         elif command -v python2.7 >/dev/null; then
             python2=(python2.7)
         else
             echo "SKIPPED the lab's tools: Python 2.7 is not installed"
             exit
         fi
         "${python2[@]}" -m unittest discover -v -s tests/lab
         "${python2[@]}" grading.py --jobs 4 --strict
         """, needs="build", packages="iproute2"),
    Step("pythons", RELEASE, MAIN, f"{PROGRAM} .ci/pythons", needs="build python"),
    # An environment of its own, since schemathesis would also be a plugin of pytest.
    Step("openapi", RELEASE, MAIN,
         "python3 -m venv target/schemathesis; "
         f"{PYTHON} -m pip --python target/schemathesis install --quiet --no-compile --group openapi; "
         f"{PROGRAM} target/schemathesis/bin/python -m unittest -v tests/entities/test_openapi.py",
         needs="build python"),

    # All tests in Rust, with new cases, the slow ones and mixed versions.
    Step("all-tests", RELEASE, MAIN, f"REQUIRE_RELEASES=1 {PROGRAM} python3 tests/run.py --all --rust",
         needs="build python suites-build last-release", packages=f"{TEST_TOOLS} prometheus"),
    # All tests in Python, on a program with debug assertions. `pythons` runs those that need no program.
    Step("pytest", RELEASE, MAIN,
         "pytest --collect-only -qq; REQUIRE_RELEASES=1 CHATROOM_TEST_BINARY=$PWD/target/debug/chatroom "
         "pytest --ignore-glob='*/test_entity_*.py'",
         needs="build python suites-build last-release", packages=TEST_TOOLS),
    # `calm` waits for a minute, in which nobody may be suspected by mistake between distant networks.
    Step("long", RELEASE, MAIN, """
         set -x
         chatroom=target/release/chatroom
         python3 tests/network/hosts.py calm &
         calm=$!
         TMPDIR=$PWD/target/state python3 tests/load/changes.py
         TMPDIR=$PWD/target/state python3 tests/load/agent_histories.py
         TMPDIR=$PWD/target/state python3 tests/load/large_store.py --mib 16
         TMPDIR=$PWD/target/state python3 tests/entities/soak.py --seconds 20 --binary $chatroom
         TMPDIR=$PWD/target/state python3 tests/entities/soak_webshop.py --orders 1000 --binary $chatroom
         wait $calm
         $chatroom sim check-determinism --seeds 0..50
         $chatroom sim script tests/*.input tests/failures/*.input
         $chatroom sim explore --servers 2 --messages 2 --crashes 1
         """, needs="build", packages="iproute2"),
    Step("export", RELEASE, MAIN, f"{PROGRAM} python3 tests/entities/large_export.py 1000000",
         needs="build", packages="time"),
    Step("import", RELEASE, MAIN, f"{PROGRAM} python3 tests/entities/large_import.py 100000",
         needs="build", packages="time"),
    Step("containers", RELEASE, MAIN,
         f"{CONTAINER_TOOLS}; TMPDIR=$PWD/target/state python3 tests/deploy/containers.py",
         needs="images", packages="buildah iproute2 openssl"),
    Step("browser", RELEASE, MAIN, "CHATROOM_BROWSER=must tests/browser/run.sh",
         needs="suites-build", packages=f"{BROWSER} npm"),

    Step("rustdoc", RELEASE, BUILDS, f"{BESIDE} RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --locked -q"),
    # Its unit tests run without the feature.
    Step("strategies", RELEASE, BUILDS,
         f"{BESIDE} cargo test -p chatroom-sim --features proptest --locked --doc strategy"),
    Step("outside", RELEASE, BUILDS, ".ci/outside"),
    # The transcripts use other builds in place of these, in which all packages share their features.
    Step("as-written", RELEASE, BUILDS,
         f"export {BESIDE}; cargo check -q --example shop; cargo check -q --example raft; "
         "cargo check -q -p chatroom-chat-sim; cargo check -q -p chatroom-raft"),
    # The program as the server image has it.
    Step("server-only", RELEASE, BUILDS,
         f"{BESIDE} cargo clippy -p chatroom --no-default-features --locked -- -D warnings; "
         f"{BESIDE} cargo check --no-default-features --locked"),
    # Crates outside the workspace, which the other steps do not see.
    Step("simulators", RELEASE, BUILDS,
         f"export {BESIDE}; cd tools/bench/simulators; cargo fmt --check; cargo clippy --locked -- -D warnings"),
    Step("tikv-raft", RELEASE, BUILDS,
         f"export {BESIDE}; cd examples/tikv-raft; cargo fmt --check; "
         "cargo clippy --all-targets --locked -- -D warnings; cargo test --locked"),
    Step("packages", RELEASE, BUILDS, f"{BESIDE} .ci/packages"),
    # conda-forge has this tool, and its build saves minutes.
    Step("deny", RELEASE, BUILDS, f"""
         if ! command -v cargo-deny >/dev/null && command -v micromamba >/dev/null; then
             micromamba create --quiet --yes --prefix "$PWD/target/tools" --channel conda-forge cargo-deny
         fi
         {install("cargo-deny")}
         cargo deny --locked check bans licenses sources
         """),
    Step("cargo-deb", RELEASE, BUILDS, install("cargo-deb@3.8.0", "--no-default-features")),
    Step("fuzz-build", RELEASE, BUILDS, f"{install('cargo-fuzz')}; {FUZZ} 0"),
    Step("fuzz", RELEASE, BUILDS, f"{FUZZ} 5", needs="fuzz-build"),
    Step("instructions", RELEASE, BUILDS, f"{BESIDE} python3 tools/bench/instructions.py", packages="valgrind"),
    Step("platforms-build", RELEASE, BUILDS, f"{BESIDE} .ci/platforms build"),
    # Its servers start with `cargo run`, which must not wait for other builds in target/outside.
    Step("docs-compiling", RELEASE, MAIN, f"{PROGRAM} python3 tests/manual/docs.py --compiling only",
         needs="build suites-build outside", packages="curl jq"),
    # It cleans target/outside, which the steps before cargo-deb use.
    Step("install", RELEASE, MAIN, "python3 tests/deploy/install.py",
         needs="build cargo-deb", packages="dpkg-dev iproute2 xz-utils"),
    Step("platforms", RELEASE, MAIN, f"{BESIDE} .ci/platforms", needs="platforms-build"),

    # Grids whose ports the system may also assign to dials.
    Step("ports", RELEASE, ALONE,
         "for runtime in std smol; do python3 tests/network/ports.py --runtime $runtime --grids 50; "
         "python3 tests/network/ports.py --runtime $runtime --grids 1 --size 199 --base-port 40000 "
         "--master-ports 50000 --at-once; done", needs="build"),
    Step("crowd", RELEASE, ALONE,
         "python3 tests/load/crowd.py kv; python3 tests/load/crowd.py --tls --runtime smol agent chat",
         needs="build"),
    # It bounds the time in which clients recover from a crash.
    Step("people", RELEASE, ALONE, "tests/load/people.py 30",
         needs="build", packages=f"irssi weechat-headless weechat-plugins tmux {BROWSER}"),
    # The grader does not judge a late reply on a busy machine, so planted bugs would be missed there.
    Step("marking", RELEASE, ALONE,
         "tests/lab/marking.py right --seeds 5 --graders 4 --jobs 10; tests/lab/marking.py pinned --graders 8; "
         "tests/lab/marking.py saved --graders 4; tests/lab/marking.py proxied --seeds 2 --graders 5",
         needs="build", packages="iproute2"),
    Step("differential", RELEASE, ALONE, "tests/lab/differential.py", needs="build", packages="iproute2"),
    # Asserts the bounds on time that other runs only measure, and the lab's own times for a start, a crash and a delivery.
    Step("strict", RELEASE, ALONE, f"""
         set -x
         export CHATROOM_STRICT=1
         cargo test --workspace --locked --quiet --tests -- --test-threads=1 {" ".join(TIMED)}
         python3 -m tests discover python/tests -p test_dialogues.py -k plays_its_part
         python3 grading.py --no-build --jobs 4 --strict | {WRONG_CASES}
         """, needs="build suites-build last-release", packages=TEST_TOOLS),
]
