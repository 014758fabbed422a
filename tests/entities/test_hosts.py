"""Supervisors beside servers that run separately: who adds types, who is ready, and failing over."""

import re
import subprocess
import unittest

from tests.support import ENVIRONMENT, Servers, program
from tests.support.entities import HTTP_PORT, TIMEOUT, App, until

AUTO_CREATE = "auto-create-types = true"
HOOK = """
@chatroom.authorize
def authorize(request: chatroom.Request) -> str:
    return "ann"
"""


def code(*types):
    body = "    count: int = 0\n    def add(self, ctx) -> int:\n        self.count += 1\n        return self.count\n"
    return "import chatroom\n" + "".join(f"@chatroom.entity\nclass {name}:\n{body}" for name in types)


def table(name, shards=1):
    return f'[agent.{name}]\ntype = "entity"\nvoters = 1\nshards = {shards}\n'


class Hosts(unittest.TestCase):
    def serve(self, count, head="", tail=""):
        self.grid = Servers(count)
        self.addCleanup(self.grid.close)
        self.grid.write(head, tail)
        self.grid.start_all("--state", ".", "--log", "error")

    def attach(self, source, number=0):
        app = App(self, source, start=False)
        app.options = ["--grid", self.grid.file, "--id", str(number), "--http", f"{app.host}:{HTTP_PORT}"]
        app.start()
        return app

    def apply(self, app, *options):
        return app.chatroom("grid", "apply", self.grid.file, *options).returncode

    def test_types_come_with_the_code_and_go_only_by_name(self):
        self.serve(1, AUTO_CREATE)
        app = self.attach(code("Lamp"))
        self.assertEqual(app.post("/Lamp/a/add"), (200, 1))
        self.grid.write(AUTO_CREATE, table("Fan", shards=2))
        self.assertEqual(self.apply(app, "--delete"), 0)
        self.assertEqual(app.post("/Lamp/a/add"), (200, 2))

        app.write(code("Fan", "Door"))
        app.wait_for("--delete-type Lamp")
        self.assertEqual(app.post("/Door/a/add"), (200, 1))
        self.assertEqual(self.apply(app, "--delete-type", "Lamp"), 2)
        self.assertEqual(self.apply(app, "--delete", "--delete-type", "Lamp"), 0)
        self.assertEqual(app.post("/Lamp/a/add")[0], 404)
        self.assertEqual(app.post("/Door/a/add"), (200, 2))

    def plan(self, *options):
        command = [program(), "grid", "plan", self.grid.file, *options]
        return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def test_a_plan_says_which_types_it_does_not_delete(self):
        self.serve(1, AUTO_CREATE, table("Fan"))
        done = self.plan("--delete-type", "Fan,Fa")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertIn("Fan is not deleted, because the file has [agent.Fan]", done.stdout)
        self.assertIn('found no entity type "Fa"', done.stdout)

    def test_a_plan_has_a_limit_on_entity_types(self):
        self.serve(1, AUTO_CREATE)
        for names, reason in [
            ([f"T{number}" for number in range(1_000)], "1000 entity types: expected at most 400"),
            ([f"T{number:0>200}" for number in range(400)], "the routes among 400 entity types"),
        ]:
            done = self.plan("--add-type", ",".join(names))
            self.assertEqual(done.returncode, 2)
            self.assertIn(reason, done.stderr)

    def test_a_plan_mentions_that_an_agent_without_shards_can_never_be_split(self):
        self.serve(1, AUTO_CREATE)
        self.grid.await_ready(TIMEOUT)
        self.grid.write(AUTO_CREATE, table("Fan") + '[agent.stock]\ntype = "kv"\nvoters = 1\n')
        steps = self.plan("--add-type", "Lamp").stdout.splitlines()[1:]
        notes = {step.split()[1]: "can never be split" in step for step in steps}
        self.assertEqual(notes, {"Fan,": False, "stock,": True, "Lamp,": False})

        self.grid.write(AUTO_CREATE, '[agent.cache]\ntype = "kv"\nvoters = 1\ndurable = false\n')
        self.assertRegex(self.plan().stdout, "add cache, .*it is not durable, so it can never be split\n")

    def test_a_restore_into_a_new_grid_names_the_types_to_add(self):
        self.serve(1, AUTO_CREATE)
        app = self.attach(code("Lamp", "Fan") + "@chatroom.task\ndef mail(task: chatroom.Task) -> None: ...\n")
        self.assertEqual(app.post("/Lamp/a/add"), (200, 1))
        backup = f"{self.grid.file}.backup"
        self.assertEqual(app.chatroom("backup", "--grid", self.grid.file, backup).returncode, 0)

        self.serve(1, AUTO_CREATE)
        self.grid.await_ready(TIMEOUT)
        restore = ["restore", "--grid", self.grid.file, backup]
        refusal = app.chatroom(*restore).stderr
        self.assertIn("no agents or entity types yet", refusal)
        self.assertEqual(self.apply(app, "--add-type", re.search("--add-type (.*)`", refusal)[1]), 0)
        self.assertEqual(app.chatroom(*restore).returncode, 0)
        self.assertEqual(self.attach(code("Lamp")).post("/Lamp/a/add"), (200, 2))

    def test_the_first_type_of_five_servers_gets_and_keeps_five_voters(self):
        self.serve(5, AUTO_CREATE)
        self.assertEqual(self.attach(code("Lamp")).post("/Lamp/a/add"), (200, 1))
        for tail in ["", table("Lamp").replace("voters = 1", "voters = 5")]:
            self.grid.write(AUTO_CREATE, tail)
            self.assertIn("nothing to do", self.plan().stdout)

    def test_only_an_operator_adds_the_voters_that_a_running_grid_lacks(self):
        # The voters of `locks` can't change, which must neither block the change nor be reported.
        tables = table("Lamp") + '[agent.locks]\ntype = "locks"\ndurable = false\nvoters = 1\n'
        self.serve(3, AUTO_CREATE, tables)
        app = self.attach(code("Lamp"))
        self.assertEqual(app.post("/Lamp/a/add"), (200, 1))
        self.grid.write(AUTO_CREATE, tables.replace("voters = 1\n", ""))
        self.grid.processes[1].terminate()
        self.grid.processes[1].wait()
        self.grid.start(1, "--state", ".", "--log", "error")
        app.write(code("Lamp", "Fan"))
        app.wait_for("added Fan")

        def status() -> str:
            return str(app.chatroom("status", "--grid", self.grid.file).stdout)

        until(lambda: "Lamp has 1 of 3" in status(), "the status shows the difference")
        self.assertRegex(self.plan().stdout, r"move Lamp/0 from server \d to servers 0, 1, 2")
        self.assertEqual(self.apply(app), 0)
        until(lambda: "too few voters" not in status(), "the difference is gone")
        self.assertEqual(app.post("/Lamp/a/add"), (200, 2))

    def test_a_stale_file_undoes_no_change(self):
        self.serve(1, AUTO_CREATE, table("Lamp", shards=2))
        app = self.attach(code("Lamp"))
        self.grid.write(AUTO_CREATE)
        app.write(code("Lamp", "Fan"))
        app.wait_for("its file has other changes too")
        self.grid.write(AUTO_CREATE, table("Lamp", shards=2))
        app.wait_for("added Fan")

    def test_readiness_needs_a_supervisor_but_not_for_every_type(self):
        self.serve(1, tail=table("Lamp") + table("Fan"))
        app = self.attach(code("Lamp"))
        self.grid.await_ready(TIMEOUT)
        app.stop()
        until(lambda: "no%20worker" in self.grid.ask(0, "status"), "the server is not ready")

    def test_a_gateway_with_a_hook_starts_without_its_own_server(self):
        self.serve(3, AUTO_CREATE)
        self.attach(code("Lamp") + HOOK, 1)
        self.grid.kill(0)
        app = App(self, code("Lamp") + HOOK, start=False)
        app.options = ["--grid", self.grid.file, "--id", "0", "--http", f"{app.host}:{HTTP_PORT}"]
        app.start("waiting for the server")
        until(lambda: app.post("/Lamp/a/add")[0] == 200, "another server answers")

    def test_a_file_that_prevents_failover_gets_a_warning(self):
        with Servers(2) as grid:
            grid.write(AUTO_CREATE, 'address = "elsewhere.invalid:3000"\n')
            app = App(self, code("Lamp"), start=False)
            app.options = ["--grid", grid.file, "--id", "0"]
            app.start("can't fail over to server 1")
