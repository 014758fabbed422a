#!/usr/bin/env python3
"""Runs every command of docs/operating/go-live.md on three hosts, under a load of which no request may fail.

Needs root, systemd, nginx, and Prometheus with its blackbox exporter.
"""

import base64
import http.client
import itertools
import json
import os
import re
import shutil
import ssl
import subprocess
import threading
import time
from contextlib import contextmanager

from hosts import ROOT, TIMEOUT, Network, isolate, until

HOSTS = ALPHA, BETA, GAMMA = [f"{name}.example.org" for name in ("alpha", "beta", "gamma")]
SITE = "shop.example.org"
# The pause of each client between two rounds, and how long a server stays dead, in seconds.
PAUSE = 0.02
OUTAGE = 20
NEW_TYPE = """

@chatroom.entity
class Coupon:
    def get(self, ctx: chatroom.Context) -> int:
        return 5
"""


class Page:
    """The page's blocks of commands, which one shell runs."""

    def __init__(self, home):
        self.blocks = {}
        for section in (ROOT / "docs/operating/go-live.md").read_text().split("\n## "):
            title = section.partition("\n")[0]
            for number, block in enumerate(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)):
                self.blocks[title, number] = block
        self.unused = set(self.blocks)
        self.done = home / "done"
        self.shell = subprocess.Popen(["bash", "-e"], stdin=subprocess.PIPE, text=True, cwd=home,
                                      env={**os.environ, "HOME": str(home)})

    def run(self, title, *numbers):
        for number in numbers:
            print(f"{{\n{self.blocks[title, number]}}} </dev/null; touch ~/done", file=self.shell.stdin, flush=True)
            until(lambda: self.done.exists() or self.shell.poll() is not None, f"{title} is done", TIMEOUT)
            assert self.done.exists(), f"a command has failed in:\n{self.blocks[title, number]}"
            self.done.unlink()
            self.unused.discard((title, number))


class Shop:
    """The manager's view of the shop, through each host's nginx. No request is repeated, or has an idempotency key."""

    def __init__(self, folder):
        self.tls = ssl.create_default_context(cafile=folder / "site.pem")
        self.tls.check_hostname = False
        password = re.search("SHOP_MANAGER_PASSWORD=(.*)", (folder / "app.env").read_text())[1]
        self.credentials = {"Authorization": "Basic " + base64.b64encode(f"manager:{password}".encode()).decode()}
        token = self.call(ALPHA, "/User/manager/login", **self.call(ALPHA, "/User/manager/challenge"))
        self.credentials = {"Cookie": f"login={token}"}
        self.orders = itertools.count()
        self.restocked = []

    def request(self, host, method, path, body=None):
        connection = http.client.HTTPSConnection(host, context=self.tls, timeout=TIMEOUT)
        try:
            headers = {"Host": SITE, "Content-Type": "application/json", **self.credentials}
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def call(self, host, path, **arguments):
        status, body = self.request(host, "POST", path, json.dumps(arguments))
        assert status == 200, (host, path, status, body)
        return json.loads(body)

    def visit(self, host):
        order = f"/Order/manager%2F{next(self.orders)}"
        self.call(host, "/Stock/chair/add", count=1)
        self.restocked.append(host)
        self.call(host, f"{order}/place", item="lamp")
        assert self.call(host, f"{order}/get")[1] == "lamp"
        for path in "/", "/Order?owner=manager&limit=1":
            status, body = self.request(host, "GET", path)
            assert status == 200, (host, path, status, body)

    @contextmanager
    def load(self, what, hosts=HOSTS):
        """Keeps a client busy at each host, from before the block until after it."""
        visits = dict.fromkeys(hosts, 0)
        failures = []
        stop = threading.Event()

        def client(host):
            while not stop.wait(PAUSE):
                try:
                    self.visit(host)
                except (AssertionError, OSError, http.client.HTTPException) as error:
                    failures.append(error)
                visits[host] += 1

        def await_visits():
            before = dict(visits)
            until(lambda: all(visits[host] >= before[host] + 2 for host in hosts), "all clients are served", TIMEOUT)

        threads = [threading.Thread(target=client, args=[host], daemon=True) for host in hosts]
        for thread in threads:
            thread.start()
        await_visits()
        yield await_visits
        await_visits()
        stop.set()
        for thread in threads:
            thread.join()
        print(f"== {what}: {len(failures)} of {sum(visits.values())} visits failed", flush=True)
        assert not failures, failures[:10]


def eventually(holds, what):
    """Like `until`, for a condition that is costly to check."""
    until(lambda: holds() or time.sleep(0.5), what, TIMEOUT)


def prometheus(path):
    curl = f"curl -fsS --retry 10 --retry-connrefused 'http://127.0.0.1:9090/api/v1/{path}'"
    return json.loads(subprocess.check_output(["ssh", ALPHA, curl], stdin=subprocess.DEVNULL, timeout=TIMEOUT))["data"]


def values(query):
    """Returns a metric's value for each instance."""
    return {it["metric"]["instance"]: float(it["value"][1]) for it in prometheus(f"query?query={query}")["result"]}


class Recipe:
    def __init__(self, network):
        self.network = network
        self.home = network.scratch / "home"
        self.home.mkdir()
        (self.home / "chatroom.deb").touch()
        self.page = Page(self.home)
        self.page.run("Prepare", 0, 1)
        self.page.run("Install", 0, 1)
        self.await_ready()
        self.shop = Shop(self.home / "shop")

    def await_ready(self):
        for host in HOSTS:
            self.network.ssh(host, "until chatroom health 127.0.0.1:9110; do sleep 1; done")

    def deploy(self, block):
        self.page.run("Deploy and roll back", block)

    def deploy_broken_code(self):
        code = self.home / "broken/webshop"
        code.mkdir(parents=True)
        (code / "main.py").write_text("import absent_module")
        before = self.network.ssh(ALPHA, "readlink /opt/chatroom/current")
        failed = subprocess.run([self.home / "shop/deploy", *HOSTS, code], capture_output=True, text=True,
                                timeout=TIMEOUT, check=False)
        assert failed.returncode == 1 and "absent_module" in failed.stderr, failed
        assert f"stopped at {ALPHA}" in failed.stderr and not failed.stdout, failed
        assert self.network.ssh(ALPHA, "readlink /opt/chatroom/current") == before

    def entity(self, certificate, *words):
        """Runs `chatroom entity` on the operator's machine."""
        tls = ["--tls-ca=shop-ca.pem", f"--tls-cert={certificate}.pem", f"--tls-key={certificate}.key"]
        return subprocess.run(["chatroom", "entity", *words, "--grid=grid.toml", *tls], cwd=self.home / "shop",
                              capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def coupon_statuses(self):
        return {self.shop.request(host, "POST", "/Coupon/a/get", "{}")[0] for host in HOSTS}

    def change_code(self):
        code = shutil.copytree("/usr/share/chatroom/webshop", self.home / "webshop")
        with self.shop.load("a deploy of broken code"):
            self.deploy_broken_code()
        with self.shop.load("a deploy"):
            self.deploy(0)
        with (code / "main.py").open("a") as main:
            main.write(NEW_TYPE)
        with self.shop.load("a new type"):
            self.deploy(0)
            eventually(lambda: self.coupon_statuses() == {200}, "the new type is served")
        with self.shop.load("a rollback"):
            self.deploy(1)

    def restart(self):
        with self.shop.load("a rolling restart"):
            self.page.run("Renew certificates", 0)
            self.page.run("Restart and upgrade", 0)

    def kill_a_server(self):
        with self.shop.load("a dead server") as await_visits:
            self.network.ssh(ALPHA, "systemctl kill --signal=KILL chatroom-grid; systemctl stop chatroom-grid")
            time.sleep(OUTAGE)
            await_visits()
            self.network.ssh(ALPHA, "systemctl start chatroom-grid")
            self.await_ready()

    def change_types(self):
        self.page.run("Entity types", 0, 1)
        eventually(lambda: self.coupon_statuses() == {404}, "the type is gone")

    def keep_admin_certificate(self, name):
        for kind in "pem", "key":
            (self.home / f"shop/{name}.{kind}").write_text(self.network.ssh(GAMMA, f"cat /etc/chatroom/admin.{kind}"))
        assert self.entity(name, "show", "Stock", "chair").returncode == 0

    def replace_a_host(self):
        with self.shop.load("a lost host", [ALPHA, BETA]):
            self.network.destroy(GAMMA)
            self.network.boot(GAMMA)
            self.page.run("Replace a lost host", 0)
        self.shop.visit(GAMMA)

    def check_monitoring_and_backups(self):
        eventually(lambda: [it["health"] for it in prometheus("targets")["activeTargets"]] == ["up"] * 10, "scrapes")
        assert prometheus("rules")["groups"]
        everywhere = dict.fromkeys([SITE, *HOSTS], 1)
        eventually(lambda: values("probe_success") == everywhere, "the site is visited")
        assert values("probe_ssl_earliest_cert_expiry").keys() == everywhere.keys()
        listeners = self.network.ssh(ALPHA, "ss -Hltn 'sport = 9090 or sport = 9115'").splitlines()
        assert {line.split()[3] for line in listeners} == {"127.0.0.1:9090", "127.0.0.1:9115"}, listeners
        self.network.ssh(ALPHA, "ls /var/lib/chatroom-backup/*.backup && systemctl is-active chatroom-backup.timer")

    def stop_an_nginx(self):
        def alerts():
            return {(it["labels"]["alertname"], it["labels"].get("instance")) for it in prometheus("alerts")["alerts"]}

        self.network.ssh(BETA, "systemctl stop nginx")
        eventually(lambda: ("ChatroomSiteDown", BETA) in alerts(), "an alert is pending")
        self.network.ssh(BETA, "systemctl start nginx")

    def lose_a_name(self):
        """Alpha no longer finds gamma's address. It can still restart and be configured, and fails over to beta."""
        self.network.ssh(ALPHA, "sed -i.whole /gamma/d /etc/hosts && systemctl restart nginx")
        with self.shop.load("a lost name"):
            done = subprocess.run([self.home / "shop/configure", ALPHA], capture_output=True, text=True,
                                  timeout=TIMEOUT, check=False)
            assert done.returncode == 0 and f"no address for {GAMMA}" in done.stderr, done
            self.network.ssh(ALPHA, "systemctl restart chatroom-grid chatroom-app")
            self.await_ready()
        self.network.ssh(ALPHA, "mv /etc/hosts.whole /etc/hosts")

    def run(self):
        self.change_code()
        self.keep_admin_certificate("first")
        self.restart()
        self.kill_a_server()
        self.check_monitoring_and_backups()
        self.stop_an_nginx()
        self.lose_a_name()
        self.change_types()
        self.keep_admin_certificate("renewed")
        self.replace_a_host()
        for certificate in "first", "renewed":
            refused = self.entity(certificate, "show", "Stock", "chair")
            assert "revoked" in refused.stderr.lower(), refused
        # Each call took effect once, on top of the 10 chairs with which the shop begins.
        chairs = self.entity("shop-client-admin", "show", "Stock", "chair")
        assert f'{{"count":{10 + len(self.shop.restocked)}}}' in chairs.stdout, chairs
        assert not self.page.unused, self.page.unused


def main():
    isolate()
    network = Network(HOSTS, SITE)
    try:
        for host in HOSTS:
            network.boot(host)
        Recipe(network).run()
    except BaseException:
        for host in network.running:
            print(f"== {host}", network.ssh(host, "journalctl -n 40 -u chatroom-*; tail /var/log/nginx/error.log || true"), sep="\n")
        raise
    print("the recipe works")


if __name__ == "__main__":
    main()
