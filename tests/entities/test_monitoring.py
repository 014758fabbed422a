"""What Prometheus learns of certificates and backups, in a grid with TLS."""

import os
import re
import ssl
import subprocess
import time
import unittest
import urllib.request

from tests.support import ROOT, program
from tests.support.entities import TIMEOUT, App, until

CODE = """
    import chatroom

    @chatroom.entity
    class Counter:
        count: int = 0

        def add(self, ctx) -> None:
            self.count += 1
"""
GRID = """
name = "shop"
state = "state"
tls-ca = "shop-ca.pem"
tls-cert = "shop-node-0.pem"
tls-key = "shop-node-0.key"
tls-crl = "shop-crl.pem"
server = [{{ id = 0, listen = "{host}:3000", clients = "{host}:10000", metrics = "{host}:9100" }}]
agent.Counter = {{ type = "entity", voters = 1, shards = 1 }}
"""
ADMIN = ["--tls-ca", "shop-ca.pem", "--tls-cert", "shop-client-admin.pem", "--tls-key", "shop-client-admin.key"]


class Monitoring(unittest.TestCase):
    def setUp(self):
        self.app = app = App(self, CODE, start=False)
        (app.folder / "grid.toml").write_text(GRID.format(host=app.host))
        for words in ["ca shop --days 900", "revoke shop", "node shop 0 --days 50", "node shop 1 --days 40",
                      "client shop admin --days 3"]:
            self.chatroom("cert", *words.split())
        server = subprocess.Popen([program(), "serve", "0", "--grid", "grid.toml", "--log", "off"],
                                  cwd=app.folder, env=app.environment)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        app.options = ["--grid", "grid.toml", "--id", "0", *ADMIN, "--metrics", f"{app.host}:9101",
                       "--http", f"{app.host}:8443", "--http-no-client-certs", "--http-insecure",
                       "--http-cert", "shop-node-1.pem", "--http-key", "shop-node-1.key"]
        app.start()

    def chatroom(self, *words):
        done = self.app.chatroom(*words)
        self.assertEqual(done.returncode, 0, done.stderr)

    def fetch(self, url, body=None):
        request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
        https = urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), https).open(request, timeout=TIMEOUT) as response:
            return response.read().decode()

    def call(self):
        self.fetch(f"https://{self.app.host}:8443/Counter/a/add", b"{}")

    def metrics(self):
        text = "".join(self.fetch(f"http://{self.app.host}:{port}/metrics") for port in (9100, 9101))
        return {name: float(value) for name, value in re.findall(r"^chatroom_(\w+).* (\S+)$", text, re.MULTILINE)}

    def expect_days_until(self, name, days):
        until(lambda: round((self.metrics().get(f"{name}_seconds", 0) - time.time()) / 86400) == days, f"{name} is in {days} days")

    def test_each_certificate_shows_its_end_and_its_renewal(self):
        self.app.wait_for("shop-client-admin.pem: the certificate expires on ")
        for name, days in {"authority": 900, "certificate": 50, "gateway_certificate": 40, "supervisor_certificate": 3}.items():
            self.expect_days_until(f"{name}_not_after", days)
        (self.app.folder / "old.pem").write_bytes((self.app.folder / "shop-client-admin.pem").read_bytes())
        for words in ["node shop 0", "node shop 1", "client shop admin"]:
            self.chatroom("cert", *words.split(), "--renew")
        for name in ["certificate", "gateway_certificate", "supervisor_certificate"]:
            self.expect_days_until(f"{name}_not_after", 365)
        # The server then closes the old certificate's connections, as it does at its end.
        self.chatroom("cert", "revoke", "shop", "old.pem")
        self.app.wait_for("lost the server")
        self.call()

    def test_only_a_complete_backup_on_disk_counts(self):
        self.assertEqual(self.app.chatroom("backup", "no/such/folder", *ADMIN).returncode, 1)
        self.chatroom("backup", "--alone", "alone.backup", *ADMIN)
        self.call()
        until(lambda: self.metrics().get("entity_keys"), "the metrics are newer than these backups")
        self.assertEqual(self.metrics()["backup_last_success_seconds"], 0)
        self.chatroom("backup", "shop.backup", *ADMIN)
        self.expect_days_until("backup_last_success", 0)
        self.expect_days_until("backup_certificate_not_after", 3)

    def test_the_alerts_and_the_dashboard_query_metrics_that_exist(self):
        self.call()
        self.chatroom("backup", "shop.backup", *ADMIN)
        self.expect_days_until("backup_last_success", 0)
        queries = "".join((ROOT / "docs/deploy" / file).read_text() for file in ("alerts.yml", "dashboard.json"))
        missing = set(re.findall(r"\bchatroom_(\w+)", queries)) - set(self.metrics())
        if not os.statvfs(self.app.folder).f_files:
            missing -= {"disk_free_inodes", "disk_size_inodes"}
        # This server has no peers; see tests/operations/metrics.rs.
        self.assertEqual(missing, {"peer_up", "peer_removed"})
