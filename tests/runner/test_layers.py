"""Tests that a folder is a layer, and that the light crates stay light."""

import json
import subprocess
import unittest
from pathlib import Path

from tests.runner import cargo, suites
from tests.runner.cargo import ROOT

# The lines of the picture in docs/internals/architecture.md that have crates. The root's crate is in src.
LAYERS = [["core"], ["driver"], ["runtime-std", "runtime-smol", "sim"], ["protocols"], ["cli"], ["src"],
          ["examples", "tests", "tools"]]
SIMULATION = {"core", "machine", "sim", "simulation", "storage"}
REPLICATION = {"chain", "chat", "chat-world", "replication-checker", "commit", "consensus", "paxos", "store"}
HOST = {"core", "driver", "host", "machine", "record", "runtime-smol", "runtime-std", "storage"}


def tree(*options: str) -> set[str]:
    """Returns a line for each crate that cargo compiles with these options, with its version and features."""
    command = ["cargo", "tree", "--locked", "--prefix=none", "--format={p} {f}", *options]
    return set(subprocess.check_output(command, cwd=ROOT, text=True).replace(" (*)", "").splitlines()) - {""}


def built_for(package, edges="normal,build"):
    """Returns the crates that a build of `package` compiles: ours without their prefix, and the others."""
    names = {line.split()[0] for line in tree(f"--package=chatroom-{package}", f"--edges={edges}")}
    ours = {name for name in names if name.startswith("chatroom-")}
    return {name.removeprefix("chatroom-") for name in ours}, names - ours


def layer(folder):
    top = (*Path(folder).relative_to(ROOT).parts, "src")[0]
    return next(number for number, folders in enumerate(LAYERS) if top in folders)


class Layers(unittest.TestCase):
    def test_a_crate_depends_only_on_its_own_layer_and_those_above(self):
        """So the core, the driver, the runtimes and the simulator know none of our protocols."""
        command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
        packages = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
        edges = [(package["name"], layer(Path(package["manifest_path"]).parent), needed["name"], layer(needed["path"]))
                 for package in packages for needed in package["dependencies"]
                 if "path" in needed and needed["kind"] != "dev"]
        self.assertIn(("chatroom-chat", 3, "chatroom-core", 0), edges)
        self.assertEqual([(name, needed) for name, own, needed, other in edges if other > own], [])

    def test_the_picture_shows_these_layers(self):
        picture = (ROOT / "docs/internals/architecture.md").read_text().split("```")[1]
        lines = [[word.removesuffix("/") for word in line.split() if word.endswith("/")] for line in picture.splitlines()]
        folders = {folder for layer in LAYERS for folder in layer}
        self.assertEqual([known for line in lines if (known := [each for each in line if each in folders])], LAYERS)

    def test_a_simulation_needs_no_sockets_tls_or_command_line(self):
        self.assertEqual(built_for("simulation"), (SIMULATION, {"crc", "crc-catalog", "memchr"}))

    def test_the_host_knows_no_protocol_and_no_simulator(self):
        self.assertEqual(built_for("host")[0], HOST | {"tls"})

    def test_the_command_line_of_a_protocol_knows_none_of_ours(self):
        self.assertEqual(built_for("cli")[0], HOST | SIMULATION | {"cli", "tls"})

    def test_the_first_run_builds_only_the_chat(self):
        self.assertEqual(built_for("chat-server")[0], HOST | {"chat", "chat-server"})

    def test_the_first_simulation_and_raft_build_no_agents(self):
        command_line = built_for("cli")[0]
        self.assertEqual(built_for("raft")[0], command_line | {"raft"})
        self.assertEqual(built_for("chat-sim")[0], command_line | {"chat", "chat-sim", "chat-world"})

    def test_the_simulation_tests_of_the_chat_build_no_other_protocol(self):
        self.assertEqual(built_for("chat-world", "normal,build,dev")[0], SIMULATION | {"chat", "chat-world"})

    def test_the_replication_checkers_and_their_tests_need_no_agents(self):
        self.assertEqual(built_for("replication-checker", "normal,build,dev")[0],
                         SIMULATION - {"simulation"} | REPLICATION | {"driver", "process"})

    def test_the_tests_of_the_core_need_no_agents_and_no_command_line(self):
        chosen = suites.core(suites.find_suites(cargo.test_targets()))
        packages = {suite.target.package.removeprefix("chatroom-") for suite in chosen if suite.target}
        built = set().union(*(built_for(package, "normal,build,dev")[0] for package in packages))
        others = {"driver", "process", "runtime-smol", "runtime-std", "test-drivers"}
        self.assertEqual(built, SIMULATION | REPLICATION | others)

    def test_a_part_of_the_tests_has_the_features_of_all(self):
        others = ["--workspace", *(f"--exclude={package}" for package in [*cargo.BENCHMARKS, cargo.FEATURES])]
        whole = tree(*others)
        differing = {line for line in tree(*cargo.select([])) - whole if not line.startswith(cargo.FEATURES)}
        expected = {line for line in whole for other in differing if line.split()[:2] == other.split()[:2]}
        self.assertEqual(differing, expected, "tests/support/features/Cargo.toml must enable the features of the second set")
