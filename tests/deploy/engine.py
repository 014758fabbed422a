"""Stands in for a container engine: runs the images that .ci/images has built, with bubblewrap."""

import json
import os
import signal
import subprocess
import sys
import time
import unittest
from pathlib import Path

from tests.support import ROOT
from tests.support.entities import TIMEOUT, children, until

IMAGES = ROOT / "target/images"
PROBE_PERIOD = 0.25


def ip(words):
    subprocess.check_call(["ip", *words.split()])


def buildah(*arguments):
    store = ["--root", IMAGES / "storage", "--runroot", IMAGES / "run", "--storage-driver", "overlay"]
    return subprocess.check_output(["buildah", *store, *arguments], text=True).strip()


def poll(holds, *arguments):
    """Waits for a condition that is costly to check."""
    until(lambda: holds(*arguments) or time.sleep(PROBE_PERIOD), f"{holds.__name__}{arguments}")


def isolated_main(subject):
    """Runs this program's tests in namespaces, which no process, address or mount outlasts."""
    if os.getuid() != 0:
        print(f"SKIPPED {subject}: they need root")
    elif os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", sys.executable, *sys.argv])
    else:
        subprocess.check_call(["mount", "-t", "tmpfs", "tmpfs", "/run"])
        ip("link set lo up")
        unittest.main()


class Engine:
    """An image, volumes and a network, which end with `test`. This process has the network's first address."""

    def __init__(self, test, folder, image, subnet):
        self.test = test
        self.folder = folder
        self.subnet = subnet
        self.hosts = {}
        mounted = buildah("from", "--pull-never", f"localhost/{image}")
        test.addCleanup(buildah, "rm", mounted)
        self.root = Path(buildah("mount", mounted))
        self.config = json.loads(buildah("inspect", mounted))["OCIv1"]["config"]
        ip("link add name engine type bridge")
        test.addCleanup(ip, "link delete engine")
        ip(f"address add {subnet[1]}/{subnet.prefixlen} dev engine")
        ip("link set engine up")

    def add_host(self, name, dns_name, address=None):
        """Creates a network namespace, unless it exists, and returns its address."""
        if name not in self.hosts:
            link = f"host{len(self.hosts)}"
            address = self.hosts[name] = address or self.subnet[128 + len(self.hosts)]
            ip(f"netns add {name}")
            self.test.addCleanup(ip, f"netns delete {name}")
            ip(f"link add name {link} master engine up type veth peer name eth0 netns {name}")
            self.test.addCleanup(ip, f"link delete {link}")
            ip(f"-n {name} address add {address}/{self.subnet.prefixlen} dev eth0")
            ip(f"-n {name} link set eth0 up")
            ip(f"-n {name} link set lo up")
            with open(self.folder / "hosts", "a") as hosts:
                print(address, dns_name, file=hosts)
        return self.hosts[name]

    def volume(self, name, owner=0):
        path = self.folder / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            os.chown(path, owner, owner)
        return path


class Container:
    """Runs as the image's user, with a read-only root. Each mount is a source, a target, and whether it is read-only."""

    def __init__(self, engine, host, command, environment, mounts, init=False):
        self.command = command
        self.init = init
        self.process = None
        engine.test.addCleanup(self.kill)
        self.prefix = ["ip", "netns", "exec", host, "bwrap", "--unshare-uts", "--hostname", host, "--unshare-pid"]
        # Only for chroot, which changes the user even if the image has no program for that.
        for path in ("/usr", "/lib", "/lib64"):
            self.prefix += ["--ro-bind-try", path, path]
        self.prefix += ["--bind", str(engine.root), "/image"]
        for source, target, is_read_only in [(engine.folder / "hosts", "/etc/hosts", True), *mounts]:
            self.prefix += ["--dir", f"/image{Path(target).parent}"]
            self.prefix += ["--ro-bind" if is_read_only else "--bind", str(source), f"/image{target}"]
        self.prefix += ["--proc", "/image/proc", "--dev", "/image/dev", "--remount-ro", "/image", "--clearenv"]
        for name, value in [*(each.split("=", 1) for each in engine.config["Env"]), *environment.items()]:
            self.prefix += ["--setenv", name, value]
        if not init:
            self.prefix.append("--as-pid-1")
        self.prefix += ["/usr/sbin/chroot", f"--userspec={engine.config['User']}", "--groups=", "/image"]

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def start(self):
        self.process = subprocess.Popen([*self.prefix, *self.command])
        # Signals go to the child of bubblewrap.
        until(lambda: not self.is_running() or children(self.process.pid), f"{self.command} starts")

    def succeeds(self, command):
        """Runs a probe or a hook."""
        assert self.is_running(), f"{self.command} has exited with {self.process.returncode}"
        return subprocess.run([*self.prefix, *command], capture_output=True, timeout=TIMEOUT, check=False).returncode == 0

    def stop(self):
        [pid] = children(self.process.pid)
        if self.init:
            [pid] = children(pid)
        os.kill(pid, signal.SIGTERM)
        return self.process.wait(TIMEOUT)

    def kill(self):
        if self.is_running():
            for pid in children(self.process.pid):
                os.kill(pid, signal.SIGKILL)
            self.process.wait(TIMEOUT)
