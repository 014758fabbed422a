"""Runs an application of entities with `chatroom run`, on a loopback address of its own."""

import base64
import http.client
import json
import shutil
import subprocess
import tempfile
import textwrap
from pathlib import Path

from tests.support import ENVIRONMENT, HOSTS, MASTERS, program
from tests.support import until as wait

# The time limit for what must happen, on a busy machine too, in seconds.
TIMEOUT = 90
HTTP_PORT = 8080


def until(holds, what):
    """Waits until `holds()` is true."""
    wait(holds, what, TIMEOUT)


def basic(name, password):
    """Returns the header of Basic authentication."""
    return {"Authorization": "Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()}


def without_progress(output):
    """Removes the lines in which `chatroom test` says how far it has got, or that this system lacks namespaces."""
    local = ("progress: ", "note: the application gets no private copy")
    return "".join(line for line in output.splitlines(keepends=True) if not line.startswith(local))


def children(pid):
    """Returns the command line of each live child of a process's main thread, by its id."""
    found = {}
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        try:
            words = Path(f"/proc/{child}/cmdline").read_text().split("\0")[:-1]
        except OSError:
            continue
        if words:
            found[int(child)] = words
    return found


def workers(pid):
    """Returns the process ids of the workers of a `chatroom run`."""
    # At its start, it checks the interpreter with `python3 -c`.
    return [child for child, words in children(pid).items() if {"serve", "run", "grid", "-c"}.isdisjoint(words)]


class App:
    """A `chatroom run` in a new folder, which is ready when the constructor returns.

    `code` is the `Path` of an application, or Python source. `test` is a test case, or its class in `setUpClass`,
    with which the application ends; with None, call `close`. With `http`, the gateway listens at `url`.
    `prefix` is a command that runs the program."""

    def __init__(self, test, code, *options, servers=1, http=False, env=None, start=True, prefix=()):
        self.program = program()
        self.folder = Path(tempfile.mkdtemp(prefix="chatroom-")).resolve()
        self.host, self.process = next(HOSTS), None
        self.prefix = prefix
        if test is not None:
            (test.addClassCleanup if isinstance(test, type) else test.addCleanup)(self.close)
        self.file = code if isinstance(code, Path) else self.folder / "app.py"
        if not isinstance(code, Path):
            self.write(code)
        self.addresses = [f"{self.host}:{MASTERS + number}" for number in range(servers)]
        self.grid = self.folder / "state/grid.toml"
        self.url = f"http://{self.host}:{HTTP_PORT}"
        self.environment = {**ENVIRONMENT, **(env or {})}
        self.options = ["--state", "state", "--host", self.host, "--servers", str(servers), *options]
        if http:
            self.options += ["--http", f"{self.host}:{HTTP_PORT}"]
        (self.folder / "log").touch()
        if start:
            self.start()

    def write(self, source):
        """Replaces the source that was given to the constructor."""
        draft = self.folder / "draft"
        draft.write_text(textwrap.dedent(source))
        draft.replace(self.folder / "app.py")

    def start(self, awaited="ready: "):
        before = self.log().count(awaited)
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(
                [*self.prefix, self.program, "run", self.file, *self.options],
                cwd=self.folder, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.wait_for(awaited, before + 1)

    def log(self):
        """Returns the standard output and standard error of all starts."""
        return (self.folder / "log").read_text(errors="replace")

    def wait_for(self, text, count=1):
        """Waits until the log contains `text` at least `count` times."""
        try:
            until(lambda: self.log().count(text) >= count or self.process.poll() is not None, text)
        finally:
            assert self.log().count(text) >= count, f"expected {text!r} in:\n{self.log()}"

    def stop(self):
        """Stops the application with SIGTERM, and returns its exit status."""
        self.process.terminate()
        return self.process.wait(TIMEOUT)

    def close(self):
        if self.process:
            # Its children end with it.
            self.process.kill()
            self.process.wait()
        until(lambda: shutil.rmtree(self.folder, ignore_errors=True) or not self.folder.exists(), "the folder is gone")

    def servers(self):
        """Returns the process id of each running server, by the server's id."""
        return {int(words[2]): pid for pid, words in children(self.process.pid).items() if words[1:2] == ["serve"]}

    def workers(self):
        return workers(self.process.pid)

    def chatroom(self, *words):
        """Runs another subcommand, with CHATROOM_SERVERS set, and returns its `CompletedProcess`."""
        if words[0] == "entity" and "--timeout" not in words:
            # The default is too short for a busy machine.
            words = (*words[:2], "--timeout", f"{TIMEOUT}s", *words[2:])
        return subprocess.run(
            [self.program, *words], cwd=self.folder,
            env={**self.environment, "CHATROOM_SERVERS": ",".join(self.addresses)},
            capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def post(self, path, arguments=None, headers=None):
        """Calls a handler over HTTP, and returns the status and the parsed body."""
        connection = http.client.HTTPConnection(self.host, HTTP_PORT, timeout=TIMEOUT)
        try:
            headers = {"Content-Type": "application/json", **(headers or {})}
            connection.request("POST", path, json.dumps(arguments or {}), headers)
            response = connection.getresponse()
            return response.status, json.load(response)
        finally:
            connection.close()
