"""Runs the images of .ci/images as the manifests for Compose and Kubernetes describe, and follows the manual. As root:

    .ci/release containers
"""

import ipaddress
import json
import os
import re
import select
import shlex
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from cluster import Cluster
from compose import PASSWORD, Project
from engine import PROBE_PERIOD, Engine, isolated_main, poll
from kubelet import Kubelet, request
from tests.support import ROOT
from tests.support.entities import TIMEOUT, basic, until

# `ask` sends its arguments to the test, and runs the command with which that replies.
ASK = """
    ask() { local reply; echo "${*@Q}" >&"$TEST"; read -r reply <&"$TEST"; eval "$reply"; }
"""


def manual(heading):
    """Returns the blocks of commands in a section of the manual."""
    page = (ROOT / "docs/operating/containers.md").read_text()
    section = re.search(rf"^#+ {heading}\n(.*?)^#+ ", page, re.MULTILINE | re.DOTALL)[1]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def metric(url, name):
    return int(re.search(rf"^chatroom_{name} (\d+)$", request(url, "/metrics")[1], re.MULTILINE)[1])


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        (self.folder / "docs").symlink_to(ROOT / "docs")


class Chat(Case):
    def test_three_servers_find_each_other_with_nothing_but_their_image(self):
        project = Project(self, self.folder, ROOT / "docs/deploy/container/compose.yaml")
        project.up()
        self.assertEqual(dict(project.stop()), {"alpha": 0, "beta": 0, "gamma": 0})


class Shop(Case):
    """A subclass provides `PRELUDE`, `environment`, `answer` for `ask`, and `gateways`: the URLs that visitors reach."""

    token = ""
    visitors = 0

    def call(self, url, path, headers=None, **arguments):
        status, body = request(url, path, arguments, headers or {"Cookie": f"login={self.token}"})
        self.assertEqual(status, 200, body)
        return json.loads(body)

    def is_paid(self, url, order):
        return self.call(url, f"/Order/manager%2F{order}/get")[0] == "paid"

    def buy(self, url, order):
        self.assertEqual(request(url, "/")[0], 200)
        if not self.token:
            challenge = self.call(url, "/User/manager/challenge")
            self.token = self.call(url, "/User/manager/login", basic("manager", PASSWORD), **challenge)
        self.call(url, f"/Order/manager%2F{order}/place", item="lamp")
        poll(self.is_paid, url, order)

    def visit(self):
        """Signs up a new user, if the shop is open, and returns whether it was."""
        self.visitors += 1
        name = f"visitor{self.visitors}"
        for url in self.gateways()[:1]:
            status, challenge = request(url, f"/User/{name}/challenge", {})
            if status == 200:
                return request(url, f"/User/{name}/login", json.loads(challenge), basic(name, PASSWORD))[0] == 200
        return False

    def tick(self):
        """Is called while a script runs."""

    def shell(self, *blocks):
        script = ASK + self.PRELUDE + "\n".join(blocks)
        ours, theirs = socket.socketpair()
        with theirs:
            bash = subprocess.Popen(["bash", "-euo", "pipefail", "-c", script], cwd=self.folder, stdin=subprocess.DEVNULL,
                                    env={**self.environment, "TEST": str(theirs.fileno())}, pass_fds=[theirs.fileno()])
        self.addCleanup(bash.kill)

        def has_ended():
            self.tick()
            if select.select([ours], [], [], PROBE_PERIOD)[0] and (line := lines.readline()):
                words = shlex.split(line)
                command = None
                if words == ["visit"]:
                    self.visit()
                else:
                    command = self.answer(words)
                print(shlex.join(command or ["true"]), file=lines, flush=True)
            return bash.poll() is not None

        with ours, ours.makefile("rw") as lines:
            deadline = time.monotonic() + 4 * TIMEOUT
            while not has_ended():
                self.assertLess(time.monotonic(), deadline, "the script hangs")
        self.assertEqual(bash.returncode, 0, script)

    def restore(self, admin, steps, backup):
        """Restores a backup of the order `first` from another site, while a visitor tries to call before every command."""
        self.buy(self.gateways()[0], "late")
        _, _, listing, copy_out, copy_in = manual("Backups")
        lose = "admin rm /backups/$backup"
        steps = [f"ask visit\n{line}" for line in "".join(steps).splitlines()]
        self.shell(admin, listing, f"backup={backup}", copy_out, lose, copy_in, *steps)
        self.assertTrue(self.visit())
        self.assertTrue(self.is_paid(self.gateways()[0], "first"))
        self.assertFalse(self.is_paid(self.gateways()[0], "late"))
        self.buy(self.gateways()[0], "next")


class Compose(Shop):
    PRELUDE = """
        docker() { test -f "$COMPOSE_FILE"; ask "$@"; }
    """

    def setUp(self):
        super().setUp()
        self.project = Project(self, self.folder, ROOT / "docs/deploy/compose-shop/compose.yaml")
        self.environment = {"PATH": os.environ["PATH"]}
        self.answer = self.project.docker

    def gateways(self):
        return [self.project.published[8080]]

    def test_backups_rotate_and_an_order_outlasts_a_restart_and_a_restore(self):
        project = self.project
        backups = project.volume("backups", "/backups")
        for name, days in [("old.backup", 15), ("recent.backup", 13)]:
            (backups / name).touch()
            os.utime(backups / name, (0, time.time() - days * 86400))
        project.up()
        self.buy(project.published[8080], "first")
        self.assertIn("chatroom_http_requests_total", request(project.published[9111], "/metrics")[1])
        poll(metric, project.published[9110], "backup_last_success_seconds")
        until(lambda: not (backups / "old.backup").exists(), "the old backup is deleted")
        self.assertEqual(len(list(backups.iterdir())), 2)
        self.assertEqual(project.stop(), [("backup", 143), ("app", 0), ("server", 0)])

        for path in backups.iterdir():
            path.unlink()
        project.up()
        self.assertTrue(self.is_paid(project.published[8080], "first"))
        until(lambda: list(backups.glob("*.backup")), "a start takes a backup")
        [backup] = backups.glob("*.backup")
        self.restore(manual("Backups")[0], manual("Restore with Compose"), backup.name)
        self.assertEqual(list(project.containers), ["server", "app", "backup"])


class Kubernetes(Shop):
    PRELUDE = """
        chatroom() { "$PROGRAM" "$@"; }
        kubectl() { if [ "$1" = exec ]; then ask "$@"; else command kubectl --warnings-as-errors "$@"; fi; }
    """
    CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop -out shop.pem -keyout shop.key"

    def setUp(self):
        super().setUp()
        self.cluster = Cluster(self, self.folder)
        self.cluster.start_controllers()
        engine = Engine(self, self.folder, "chatroom-shop", ipaddress.ip_network("192.0.2.0/24"))
        self.kubelet = Kubelet(engine, self.cluster)
        self.environment = {**self.cluster.environment, "PROGRAM": engine.root / "usr/local/bin/chatroom"}
        self.answer = self.kubelet.exec
        self.tick = self.kubelet.sync

    def gateways(self):
        return self.kubelet.endpoints("shop", "https")

    def test_the_shop_serves_through_a_rolling_restart_and_is_backed_up_and_restored(self):
        _, start = manual("Kubernetes")
        self.shell(self.CERTIFICATE, start, "kubectl rollout status statefulset chatroom")
        gateways = self.gateways()
        self.buy(gateways[0], "first")
        for number, pod in enumerate(self.kubelet.selected({"app": "chatroom"})):
            pod.stop()
            self.buy(gateways[number - 1], number)
            pod.start()
            poll(pod.is_ready)
            self.assertTrue(self.is_paid(gateways[number], "first"))

        self.cluster.kubectl("create", "job", "first", "--from=cronjob/chatroom-backup")
        job = self.kubelet.wait_for_pod({"job-name": "first"})
        [container] = job.containers
        self.assertEqual(container.process.wait(TIMEOUT), 0)
        [backup] = job.volume({"name": "backups", "persistentVolumeClaim": {"claimName": "chatroom-backups"}}).iterdir()
        poll(metric, self.kubelet.endpoints("chatroom", "metrics")[0], "backup_last_success_seconds")
        self.assertTrue(metric(self.kubelet.endpoints("chatroom", "app-metrics")[0], "supervisor_certificate_not_after_seconds"))

        self.restore(manual("Backups")[1], manual("Restore on Kubernetes"), backup.name)
        self.assertEqual(self.cluster.kubectl("get", "cronjob/chatroom-backup", "--output=jsonpath={.spec.suspend}"), "false")
        self.assertEqual(self.cluster.kubectl("get", "deployment/chatroom-admin", "--output=jsonpath={.spec.replicas}"), "0")


if __name__ == "__main__":
    isolated_main("the containers")
