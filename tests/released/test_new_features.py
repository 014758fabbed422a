"""What needs more than the servers of an earlier release have waits for their upgrade, and loses nothing."""

import http.client
import subprocess
import unittest

from tests.support import program, until
from tests.support.releases import TIMEOUT, Grid, released_program

import chatroom

CODE = """
import chatroom

@chatroom.authorize
def authorize(request: chatroom.Request) -> str:
    return "ann"

@chatroom.entity
class Payer:
    notes: chatroom.Map[str] = chatroom.Map()

    def pay(self, ctx) -> None:
        ctx.send(Payee, ctx.key).note()
        ctx.send(Payee, ctx.key, delay=0.001).date()
        ctx.send(Payer, ctx.key).read()

    def read(self, ctx) -> None:
        ctx.send(Payee, ctx.key).note(text=self.notes.get("a", "read"))

@chatroom.entity
class Payee:
    notes: list[str] = []

    def begin(self, ctx) -> None:
        ctx.send(Payer, ctx.key).pay()

    def note(self, ctx, text: str = "sent") -> None:
        self.notes.append(text)

    def date(self, ctx) -> None:
        self.notes.append("delayed")

    @chatroom.query
    def get(self, ctx) -> list[str]:
        return [ctx.caller, *sorted(self.notes)]
"""
HTTP_PORT = 8080


class TestNewFeatures(unittest.TestCase):
    def get(self):
        connection = http.client.HTTPConnection(self.grid.host, HTTP_PORT, timeout=TIMEOUT)
        self.addCleanup(connection.close)
        connection.request("POST", "/Payee/a/get", "{}", {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read().strip()

    def test_calls_wait_and_the_hook_admits_nobody(self):
        old, grid = released_program("2b7bf95"), Grid(self, 2)
        self.grid, log = grid, grid.folder / "log"
        for number in range(2):
            grid.serve(number, old)
        (grid.folder / "app.py").write_text(CODE)
        with open(log, "w") as output:
            grid.supervisors[0] = subprocess.Popen(
                [program(), "run", "app.py", "--grid", grid.file, "--id", "0", "--http", f"{grid.host}:{HTTP_PORT}"],
                cwd=grid.folder, env=grid.environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        client = chatroom.Entities(grid.addresses, timeout=TIMEOUT)
        self.addCleanup(client.close)
        client.get("Payee", "a").begin()
        for text in ["calls wait at", "waiting for the grid: tasks"]:
            until(lambda: text in log.read_text(), text, TIMEOUT)

        for number in range(2):
            self.assertEqual(client.get("Payee", "a").get(), [""])
            self.assertEqual(self.get()[0], 503)
            self.assertNotIn("ready: ", log.read_text())
            grid.serve(number, program())
        until(lambda: "ready: " in log.read_text(), "the supervisor is ready", TIMEOUT)
        until(lambda: len(client.get("Payee", "a").get()) >= 4, "the calls have run", TIMEOUT)
        self.assertEqual(self.get(), (200, b'["ann","delayed","read","sent"]'))


class TestImport(unittest.TestCase):
    def test_it_has_no_effect_until_the_last_server_is_upgraded(self):
        old, grid = released_program("da9498a"), Grid(self, 2)

        def load(server, seconds):
            return subprocess.run(
                [program(), "entity", "import", "--server", grid.addresses[server], "--timeout", f"{seconds}s"],
                input='{"kind":"state","type":"Payer","key":"a","value":{}}', env=grid.environment,
                capture_output=True, text=True, timeout=2 * TIMEOUT, check=False)

        grid.serve(0, old)
        grid.serve(1, program())
        for server, seconds in (0, TIMEOUT), (1, 2):
            self.assertNotEqual(load(server, seconds).returncode, 0)
        grid.serve(0, program())
        done = load(1, TIMEOUT)
        self.assertIn("1 added", done.stdout, done.stderr)
