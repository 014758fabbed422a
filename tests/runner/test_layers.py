"""Tests that the light crates stay light: each may depend only on the layers below it."""

import subprocess
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SIMULATION = {"core", "machine", "sim", "simulation", "storage"}
HOST = {"core", "driver", "host", "machine", "record", "runtime-smol", "runtime-std", "storage"}


def built_for(package):
    """Returns the crates that a build of `package` compiles: ours without their prefix, and the others."""
    command = ["cargo", "tree", "--locked", f"--package=chatroom-{package}", "--edges=normal,build", "--prefix=none"]
    names = {line.split()[0] for line in subprocess.check_output(command, cwd=ROOT, text=True).splitlines()}
    ours = {name for name in names if name.startswith("chatroom-")}
    return {name.removeprefix("chatroom-") for name in ours}, names - ours


class Layers(unittest.TestCase):
    def test_a_simulation_needs_no_sockets_tls_or_command_line(self):
        self.assertEqual(built_for("simulation"), (SIMULATION, {"crc", "crc-catalog", "memchr"}))

    def test_the_host_knows_no_protocol_and_no_simulator(self):
        self.assertEqual(built_for("host")[0], HOST | {"tls"})

    def test_the_command_line_of_a_protocol_knows_none_of_ours(self):
        self.assertEqual(built_for("cli")[0], HOST | SIMULATION | {"cli", "tls"})

    def test_the_first_run_builds_only_the_chat(self):
        self.assertEqual(built_for("chat-server")[0], HOST | {"chat", "chat-server"})
