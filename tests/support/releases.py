"""Finds the last release, and runs ledger.py on a grid whose processes may be of that release or of this one."""

import os
import subprocess
import unittest

from tests.support import ENVIRONMENT, ROOT, Servers, until

COMMIT = (ROOT / ".ci/releases").read_text().strip()
LEDGER = ROOT / "tests/released/ledger.py"
# The time limit for what must happen, on a busy machine too, in seconds.
TIMEOUT = 90


def require(is_there, what):
    """Skips the test if something of the last release is missing, except in .ci/release."""
    assert is_there or "REQUIRE_RELEASES" not in os.environ, what
    if not is_there:
        raise unittest.SkipTest(what)


def released_program():
    path = ROOT / "target/releases" / COMMIT / "chatroom"
    require(path.exists(), f"release {COMMIT} is missing: .ci/last-release builds it")
    return path


def unpack(folder, path):
    """Replaces `folder` with one that has a path of the last release, and returns that path."""
    unpacked = subprocess.run([ROOT / ".ci/unpack", COMMIT, folder, path], check=False)
    require(unpacked.returncode == 0, f"this clone lacks {COMMIT}")
    return folder / path


def package(folder):
    """Unpacks the last release's Python package into `folder`, and returns the value for PYTHONPATH."""
    return str(unpack(folder, "cli/python/chatroom").parent)


class Grid(Servers):
    """Servers with the types of ledger.py and the store `house`, and a supervisor for each. They end with the test."""

    def __init__(self, test, count):
        super().__init__(count)
        test.addCleanup(self.close)
        self.supervisors = {}
        entity = f'type = "entity"\nvoters = {count}\nshards = 2\n'
        self.write(tail=f'[agent.house]\ntype = "kv"\nvoters = {count}\n[agent.Payer]\n{entity}[agent.Payee]\n{entity}')
        # A supervisor then gives its workers the package that it carries.
        self.environment = {**ENVIRONMENT, "XDG_CACHE_HOME": str(self.folder), "PYTHONPATH": ""}
        self.environment.pop("VIRTUAL_ENV", None)

    def serve(self, number, binary):
        """Starts a server, in place of the one that runs."""
        stop(self.processes.get(number))
        self.program = binary
        self.start(number, "--state", ".", "--log", "error", "--runtime", "smol" if number == 1 else "std")

    def supervise(self, number, binary, **variables):
        """Starts a supervisor, in place of the one that runs, and waits until it has a worker for its server."""
        stop(self.supervisors.get(number))
        log = self.folder / f"supervisor-{number}.log"
        with open(log, "w") as output:
            self.supervisors[number] = subprocess.Popen(
                [binary, "run", LEDGER, "--grid", self.file, "--id", str(number), "--no-reload"],
                cwd=self.folder, env={**self.environment, "PYTHONDONTWRITEBYTECODE": "1", **variables},
                stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        until(lambda: "ready: " in log.read_text() or self.supervisors[number].poll() is not None, "a worker", TIMEOUT)
        assert self.supervisors[number].poll() is None, log.read_text()

    def close(self):
        for supervisor in self.supervisors.values():
            supervisor.kill()
            supervisor.wait()
        super().close()


def stop(process):
    if process:
        process.terminate()
        assert process.wait(TIMEOUT) == 0, f"{process.args} did not stop cleanly"
