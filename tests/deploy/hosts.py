"""Debian hosts in namespaces of this machine, each with its own network, files and systemd. Needs root.

A host sees this machine's /usr and /etc through an overlay, and nothing else of it. `ssh`, `scp` and `apt-get` are
stand-ins: the package's files are there from the start, as Cargo.toml lists them.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import tomllib

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/support/kit"))

from kit import ROOT, until

PROGRAM = Path(os.environ.get("CHATROOM_TEST_BINARY") or ROOT / "target/release/chatroom").resolve()
PATH = "/usr/sbin:/usr/bin"
TIMEOUT = 180

STAND_INS = {
    "ssh": f"""
        init=$(cat "$SCRATCH/${{1#root@}}.pid")
        shift
        exec nsenter --all --target "$init" env -i PATH={PATH} sh -c "$*"
    """,
    "scp": 'ssh "${2%:*}" "cat >${2#*:}/${1##*/}" <"$1"',
    # Debian starts a service when it is installed.
    "apt-get": """
        for word; do
            case $word in
            *.deb) test -f "$word" ;;
            nginx) mkdir -p /var/log/nginx /var/lib/nginx; systemctl start nginx ;;
            prometheus) install -d -o prometheus /var/lib/prometheus; systemctl start prometheus ;;
            prometheus-blackbox-exporter) systemctl start "$word" ;;
            esac
        done
    """,
}

# Runs in a host's new namespaces, in an empty folder. No unit of this machine may start, or change the kernel's settings.
BOOT = """
    mkdir root
    mount -t tmpfs -o mode=755 none root
    for folder in usr etc; do
        mkdir $folder $folder.work root/$folder
        mount -t overlay -o lowerdir=/$folder,upperdir=$folder,workdir=$folder.work none root/$folder
    done
    cd root
    cp -a "$SCRATCH/package/usr/lib" "$SCRATCH/package/usr/share" usr
    for program in chatroom apt-get; do
        touch usr/bin/$program
        mount --bind -o ro "$SCRATCH/package/usr/bin/$program" usr/bin/$program
    done
    rm -rf etc/systemd/system/* usr/lib/systemd/system/*.wants usr/lib/systemd/system-generators etc/fstab etc/hosts
    cp "$SCRATCH/hosts" etc/hosts
    systemd-id128 new >etc/machine-id
    mkdir -p dev proc sys run opt root home var/lib var/log var/cache old
    mkdir -m 1777 tmp var/tmp
    ln -s usr/bin usr/sbin usr/lib usr/lib64 .
    mount -t tmpfs -o mode=755 none dev
    cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
    mkdir dev/pts
    mount -t devpts -o newinstance none dev/pts
    ln -s pts/ptmx dev
    mount -t proc none proc
    mount --bind -o ro proc/sys proc/sys
    mount -t sysfs -o ro none sys
    mount -t cgroup2 none sys/fs/cgroup
    pivot_root . old
    umount --lazy /old
    mount --make-rshared /
    exec setpriv --bounding-set=-sys_time,-sys_module,-sys_rawio,-sys_boot env -i container=test \\
        /usr/lib/systemd/systemd --unit=systemd-journald.service
"""


def sh(script, *arguments):
    subprocess.run(["sh", "-ec", script, "-", *map(str, arguments)], check=True, timeout=TIMEOUT)


def isolate():
    """Runs this program again in new namespaces, with which all its processes, mounts and addresses end."""
    if os.getpid() == 1 and "HOSTS_CGROUP" in os.environ:
        return
    mount = subprocess.check_output(["findmnt", "-nfo", "TARGET", "-t", "cgroup2"], text=True).strip()
    own = Path("/proc/self/cgroup").read_text().partition("0::")[2].strip()
    cgroup = tempfile.mkdtemp(prefix="chatroom-", dir=mount + own)
    try:
        with tempfile.TemporaryDirectory(prefix="chatroom-") as scratch:
            environment = {"PATH": PATH, "SCRATCH": scratch, "HOSTS_CGROUP": cgroup, "CHATROOM_TEST_BINARY": PROGRAM}
            unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
            sys.exit(subprocess.call([*unshare, sys.executable, *sys.argv], env=environment))
    finally:
        sh('find "$1" -depth -type d -delete', cgroup)


def unpack(root):
    """Lays out the files of the Debian package, and the stand-ins."""
    assets = tomllib.loads((ROOT / "Cargo.toml").read_text())["package"]["metadata"]["deb"]["assets"]
    for pattern, folder, mode in assets:
        (root / folder).mkdir(parents=True, exist_ok=True)
        for source in [PROGRAM] if pattern == "target/release/chatroom" else ROOT.glob(pattern):
            target = root / folder / ("chatroom" if source == PROGRAM else source.name)
            shutil.copyfile(source, target).chmod(int(mode, 8))
    for name, script in STAND_INS.items():
        (root / "usr/bin" / name).write_text(f"#!/bin/sh -e\n{script}\n")
        (root / "usr/bin" / name).chmod(0o755)


class Network:
    """Joins the hosts to this process, which plays the operator's machine. `site` is a name for all of them."""

    def __init__(self, names, site):
        self.scratch = Path(os.environ["SCRATCH"])
        self.addresses = {name: f"192.0.2.{number}" for number, name in enumerate(names, 10)}
        self.running = {}
        sh('mount -t tmpfs none "$SCRATCH"')
        unpack(self.scratch / "package")
        lines = [f"{address} {name}\n{address} {site}\n" for name, address in self.addresses.items()]
        (self.scratch / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
        sh("""
            for folder in usr/bin usr/share; do
                mount -t overlay -o "lowerdir=$SCRATCH/package/$folder:/$folder" none /$folder
            done
            mount --bind "$SCRATCH/hosts" /etc/hosts
            ip link set lo up
            ip link add switch address 02:00:00:00:00:01 up type bridge
            ip address add 192.0.2.1/24 dev switch
        """)

    def boot(self, name):
        """Starts an empty host."""
        folder = Path(tempfile.mkdtemp(dir=self.scratch))
        cgroup = Path(os.environ["HOSTS_CGROUP"], folder.name)
        cgroup.mkdir()
        unshare = 'echo $$ >"$1/cgroup.procs"; exec unshare --mount --net --pid --uts --ipc --cgroup --kill-child sh -ec "$2"'
        process = subprocess.Popen(["sh", "-ec", unshare, "-", cgroup, BOOT], cwd=folder, stdin=subprocess.DEVNULL)
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
        until(children.read_text, f"{name} has a process", TIMEOUT)
        init = int(children.read_text())
        journal = Path(f"/proc/{init}/root/run/systemd/journal/socket")
        until(lambda: Path(f"/proc/{init}/comm").read_text() == "systemd\n" and journal.exists(), f"{name} is up", TIMEOUT)
        self.running[name] = process
        (self.scratch / f"{name}.pid").write_text(str(init))
        sh('ip link add "port$1" up master switch type veth peer name eth0 netns "$1"; ip neighbour flush all', init)
        self.ssh(name, f"ip address add {self.addresses[name]}/24 dev eth0 && ip link set eth0 up")

    def destroy(self, name):
        self.ssh(name, "ip link delete eth0")
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def ssh(self, name, command):
        return subprocess.check_output(["ssh", name, command], text=True, stdin=subprocess.DEVNULL, timeout=TIMEOUT)
