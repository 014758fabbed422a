"""Rust programs on real servers and in the simulator. `cargo build -p chatroom-entity --examples` builds them."""

import http.server
import json
import os
import shutil
import subprocess
import tempfile
import threading
import unittest
import urllib.error
import urllib.request

from tests.support import ENVIRONMENT, ROOT, program, rust_example
from tests.support.entities import TIMEOUT, App, until

PYTHON = ROOT / "examples/bank/bank.py"
ORDER = {"source": "ann", "target": "bob", "amount": 3}


def run(*words):
    with tempfile.TemporaryDirectory() as folder:
        return subprocess.run(
            words, cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT * 3, check=False)


class Approvals(http.server.BaseHTTPRequestHandler):
    """Records each request, and answers with the server's `status`, or not at all if that is None."""

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status = self.server.status
        self.server.requests.append((self.headers["Idempotency-Key"], body))
        if status is None:
            self.rfile.read()
            return
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class RustBank(unittest.TestCase):
    def bank(self, code, status):
        """Returns a bank in which ann has 10, and its approval service."""
        service = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Approvals)
        service.status, service.requests = status, []
        threading.Thread(target=service.serve_forever, daemon=True).start()
        self.addCleanup(service.server_close)
        self.addCleanup(service.shutdown)
        env = {"APPROVAL_URL": f"http://127.0.0.1:{service.server_port}/", "no_proxy": "*"}
        app = App(self, code, http=True, env=env)
        self.assertEqual(app.post("/Account/ann/deposit", {"amount": 10}), (200, 10))
        return app, service

    def assert_moved(self, app, amount):
        self.assertEqual([app.post(f"/Account/{key}/get")[1] for key in ("ann", "bob")], [10 - amount, amount])

    def test_a_transfer_is_done_declined_or_timed_out(self):
        app, service = self.bank(rust_example("bank"), 200)
        for service.status, outcome in ((200, "done"), (403, "declined"), (503, "timed out")):
            # On a busy machine, any transfer may time out.
            replies = (app.post(f"/Transfer/{service.status}-{attempt}/start", ORDER) for attempt in range(5))
            self.assertIn((200, outcome), replies)
            self.assert_moved(app, 3)
        self.assertEqual(service.requests[0][1], {"transfer": "200-0", **ORDER})

    def test_either_language_asks_again_after_a_malformed_response(self):
        for code in (rust_example("bank"), PYTHON):
            app, service = self.bank(code, 0)
            self.assertEqual(app.post("/Transfer/t/start", ORDER), (200, "timed out"), code)
            until(lambda requests=service.requests: len(requests) > 1, "the request is repeated")

    def test_wrong_calls_are_rejected(self):
        app = App(self, rust_example("bank"), http=True)
        for path, arguments, code, reason in (
            ("/Account/ann/deposit", {"amount": "5"}, "invalid", "field `amount`"),
            ("/Transfer/t/start", {**ORDER, "fee": 1}, "invalid", "unknown field `fee`"),
            ("/Account/ann/withdraw", {"amount": 1}, "not-found", "get, deposit"),
            ("/Transfer/t/decided", {"result": {"Ok": True}}, "not-found", "start"),
            ("/Transfer/t/start", {**ORDER, "target": ""}, "refused", "1 to 256 bytes"),
            ("/Transfer/t/start", ORDER, "refused", "insufficient funds"),
            ("/Transfer/t/start", ORDER, "refused", "already used"),
        ):
            _, error = app.post(path, arguments)
            self.assertEqual(error["code"], code)
            self.assertIn(reason, error["message"])

    def test_the_typed_client_calls_either_language(self):
        app = App(self, rust_example("bank"))
        first = run(rust_example("bank-client"), *app.addresses)
        done = "Done\nyacht: insufficient funds\nevent 1: +100 makes 100\nevent 2: -30 makes 70\nann has 70, bob has 30\n"
        late = done.replace("Done", "TimedOut").replace("ann has 70, bob has 30", "event 3: +30 makes 100\nann has 100, bob has 0")
        self.assertIn(first.stdout, [f"salary: ann has 100\nrent: {rest}" for rest in (done, late)], first.stderr)
        app.stop()
        app.file = PYTHON
        app.start()
        self.assertEqual(run(rust_example("bank-client"), *app.addresses).stdout, first.stdout)

    def take_over(self, first, second):
        app, service = self.bank(first, None)
        start = ["entity", "call", "Transfer", "t", "start", json.dumps(ORDER), "--idempotency-key", "once"]
        start += ["--timeout", f"{TIMEOUT}s"]
        with subprocess.Popen([program(), *start], env={**ENVIRONMENT, "CHATROOM_SERVERS": app.addresses[0]}) as caller:
            until(lambda: service.requests, "the transfer waits for its approval")
            caller.kill()
        app.stop()
        app.file, service.status, before = second, 200, len(service.requests)
        app.start()
        until(lambda: len(service.requests) > before, "the other language repeats the request")
        self.assertEqual(service.requests[-1], service.requests[0])
        outcome = json.loads(app.chatroom(*start).stdout)
        self.assert_moved(app, {"done": 3, "timed out": 0}[outcome])

    def test_rust_finishes_a_transfer_that_python_began(self):
        self.take_over(PYTHON, rust_example("bank"))

    def test_python_finishes_a_transfer_that_rust_began(self):
        self.take_over(rust_example("bank"), PYTHON)

    def test_the_simulator_finds_no_violation(self):
        result = run(program(), "test", rust_example("bank"), "--seeds", "5", "--deny-warnings")
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        self.assertNotIn("accepted", result.stdout)

    def test_started_alone_it_names_the_command(self):
        result = run(rust_example("bank"))
        self.assertEqual(result.returncode, 2)
        self.assertIn(f"chatroom run {rust_example('bank')}", result.stderr)


class Studio(unittest.TestCase):
    """studio.rs uses each feature of the SDK."""

    def test_each_feature_works_on_three_servers(self):
        app = App(self, rust_example("studio"), servers=3, http=True)
        result = run(rust_example("studio"), app.addresses[0])
        self.assertEqual(result.returncode, 0, result.stderr + app.log())

        def find(owner):
            request = urllib.request.Request(f"{app.url}/Film?owner={owner}&length.ge=4", headers={"Cookie": "user=eve"})
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT) as reply:
                return json.load(reply)["keys"]

        status, error = app.post("/Film/new/shoot", {"frames": 4})
        self.assertEqual((status, error["message"]), (403, "log in"))
        self.assertEqual(app.post("/Film/new/shoot", {"frames": 4}, {"Cookie": "user=eve"}), (200, 4))
        self.assertEqual(find("eve"), ["new"])
        with self.assertRaisesRegex(urllib.error.HTTPError, "403"):
            find("ann")

    def test_the_simulator_finds_no_violation(self):
        result = run(program(), "test", rust_example("studio"), "--seeds", "8", "--accept=handler-never-succeeds:Film.hang")
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)


class Deploys(unittest.TestCase):
    """purse.rs has the versions. The old one counts euros."""

    def rehearse(self, new, status, *options):
        with tempfile.TemporaryDirectory() as folder:
            new, old = (shutil.copy(rust_example("studio"), os.path.join(folder, name)) for name in (new, "euros"))
            result = run(program(), "test", new, "--old", old, "--seeds", "12", *options)
        # Long lines are wrapped.
        output = " ".join((result.stdout + result.stderr).split())
        self.assertEqual(result.returncode, status, output)
        return output

    def test_a_field_whose_meaning_changes_is_found(self):
        self.assertIn("violates money is conserved", self.rehearse("cents", 1))

    def test_an_upgrade_mends_it_and_an_invariant_on_a_mock_is_set_aside(self):
        self.assertIn('"each deposit has a receipt" is set aside', self.rehearse("upgraded-cents", 1))
        self.rehearse("upgraded-cents", 0, "--accept=invariant-set-aside")

    def test_the_old_version_cannot_come_back_after_an_upgrade(self):
        self.assertIn("it has version 2", self.rehearse("upgraded-cents", 1, "--rollback"))
