#!/usr/bin/env python3
"""Follows docs/operating/go-live.md on a single host, and tests its deploys, its backups and its capacity.

    tests/deploy/one_host.py [-k WORD]

Needs the same as go_live.py, and python3-venv.
"""

import functools
import http.client
import os
import resource
import shutil
import subprocess
import tempfile
import time
import unittest
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from go_live import ALPHA, HOSTS, SITE, Page, Shop, eventually
from hosts import TIMEOUT, Network, isolate

BACKUPS = "/var/lib/chatroom-backup"
PAGES = 10_000
WITHOUT_HOOK = """
import chatroom, taxes

@chatroom.entity
class Tax:
    def rate(self, ctx) -> int:
        return taxes.RATE
"""


@functools.cache
def network() -> Network:
    return Network(HOSTS, SITE)


def ssh(command: str) -> str:
    return network().ssh(ALPHA, f"set -e; {command}").strip()


class Host(unittest.TestCase):
    """Each subclass has a host of its own."""

    @classmethod
    def prepare(cls) -> Page:
        network().boot(ALPHA)
        cls.addClassCleanup(network().destroy, ALPHA)
        cls.home = Path(tempfile.mkdtemp(dir=network().scratch))
        (cls.home / "chatroom.deb").touch()
        page = Page(cls.home)
        cls.addClassCleanup(page.shell.communicate)
        page.run("Prepare", 0, 1)
        subprocess.run(["sed", "-i", "/id = [12],/d", cls.home / "shop/grid.toml"], check=True)
        print(f"hosts={ALPHA}", file=page.shell.stdin)
        return page

    @classmethod
    def setUpClass(cls) -> None:
        cls.prepare().run("Install", 0, 1)
        cls.shop = Shop(cls.home / "shop")

    def mount(self, folder: str, size: int) -> None:
        """Moves a folder's files to a disk of `size` bytes, until the test ends."""
        ssh(f"cp -a {folder} /root/moved; mount -t tmpfs -o size={size},mode=755 none {folder}")
        self.addCleanup(ssh, f"umount --lazy {folder}")
        ssh(f"cp -a /root/moved/. {folder}; rm -r /root/moved")


class Deploys(Host):
    def setUp(self) -> None:
        self.code = shutil.copytree("/usr/share/chatroom/webshop", Path(tempfile.mkdtemp(dir=self.home), "webshop"))

    def add_code(self, text: str) -> None:
        with (self.code / "main.py").open("a") as main:
            print(text, file=main)

    def deploy(self, status: int = 0, **environment: str) -> str:
        done = subprocess.run([self.home / "shop/deploy", ALPHA, self.code], env={**os.environ, **environment},
                              capture_output=True, text=True, timeout=TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stderr)
        return done.stderr

    def expect_failure(self, reason: str, **environment: str) -> None:
        state = "readlink /opt/chatroom/current; systemctl show -p ActiveState chatroom-app"
        before = ssh(state)
        self.assertIn(reason, self.deploy(1, **environment))
        self.assertEqual(ssh(state), before)
        self.assertEqual(ssh("cd /opt/chatroom; ls -d releases/*"), ssh("readlink /opt/chatroom/current"))

    def test_a_release_has_its_own_dependencies(self) -> None:
        with zipfile.ZipFile(self.code / "taxes-1-py3-none-any.whl", "w") as wheel:
            wheel.writestr("taxes.py", "")
            wheel.writestr("taxes-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: taxes\nVersion: 1\n")
            wheel.writestr("taxes-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
            wheel.writestr("taxes-1.dist-info/RECORD", "")
        self.add_code("import taxes")
        requirements = self.code / "requirements.txt"
        requirements.write_text("--no-index\n--find-links .\ntaxes==1\n")
        self.deploy()
        requirements.write_text("--no-index\n--find-links .\ntaxes==2\n")
        self.expect_failure("taxes==2")
        requirements.unlink()
        self.expect_failure("No module named 'taxes'")
        self.shop.visit(ALPHA)

    def test_code_that_hangs_is_rolled_back(self) -> None:
        self.add_code("import threading; threading.Event().wait()")
        self.expect_failure("not healthy after 3 s: the code has not loaded", DEPLOY_TIMEOUT="3")
        eventually(lambda: self.shop.request(ALPHA, "GET", "/readyz")[0] == 200, "the previous release serves")

    def test_a_host_that_is_not_ready_fails_the_deploy(self) -> None:
        ssh("systemctl stop chatroom-grid")
        self.addCleanup(ssh, "systemctl start chatroom-grid; until chatroom health 127.0.0.1:9110; do sleep 1; done")
        self.expect_failure("not healthy after 3 s", DEPLOY_TIMEOUT="3")

    def test_a_stopped_supervisor_checks_the_code_and_stays_stopped(self) -> None:
        ssh("systemctl stop chatroom-app")
        self.addCleanup(ssh, "systemctl start chatroom-app")
        self.deploy()
        self.assertEqual(ssh("systemctl is-active chatroom-app || true"), "inactive")
        self.add_code("import absent_module")
        self.expect_failure("absent_module")

    def test_a_deploy_repairs_a_supervisor_that_keeps_failing(self) -> None:
        ssh("echo broken >/opt/chatroom/current/webshop/main.py; systemctl restart chatroom-app")
        self.deploy()
        self.shop.visit(ALPHA)

    def test_private_files_stay_behind(self) -> None:
        for name in "shop.backup", "static/a b\nc", "keys/readable", "local/pyvenv.cfg", ".git/config":
            (self.code / name).parent.mkdir(exist_ok=True)
            (self.code / name).write_text("SECRET=1")
        (self.code / "link").symlink_to("shop.backup")
        modes = {"shop.backup": 0o600, "static/a b\nc": 0o640, "keys": 0o744, "link": 0o600}
        for name, mode in modes.items():
            (self.code / name).chmod(mode)
        said = self.deploy()
        for name in modes:
            self.assertIn(f"left out {name}, ", said)
        self.assertEqual(ssh("grep -rl SECRET=1 /opt || true"), "")

    def test_only_two_releases_stay(self) -> None:
        previous = ssh("mkdir /opt/chatroom/releases/abandoned; readlink /opt/chatroom/current")
        self.deploy()
        self.assertCountEqual(ssh("cd /opt/chatroom; ls -d releases/*").split(),
                              [previous, ssh("readlink /opt/chatroom/current")])

    def test_a_release_does_not_fill_the_disk(self) -> None:
        self.mount("/opt/chatroom", int(ssh("du -sB1 /opt/chatroom | cut -f1")) + (260 << 20))
        (self.code / "large").write_bytes(bytes(8 << 20))
        self.expect_failure("the release does not fit")

    def test_old_releases_make_room_for_a_new_one(self) -> None:
        self.mount("/opt/chatroom", int(ssh("du -sB1 /opt/chatroom | cut -f1")) + (260 << 20))
        ssh("cd /opt/chatroom/releases; mkdir old; head -c 8M /dev/zero >old/large")
        self.deploy()


class Backups(Host):
    def back_up(self) -> list[str]:
        """Returns the files other than the new backup."""
        before = ssh(f"ls {BACKUPS}").split()
        ssh("systemctl start chatroom-backup")
        after = ssh(f"ls {BACKUPS}").split()
        self.assertEqual(len(set(after) - set(before)), 1)
        return [name for name in after if name in before]

    def add_backups(self, *days: int, size: int = 0) -> None:
        ssh(f"rm -f {BACKUPS}/*; systemctl reset-failed")
        for day in days:
            ssh(f"cd {BACKUPS}; head -c {size} /dev/zero >1-{10 - day}.backup; touch -d '{day} days ago' 1-{10 - day}.backup")

    def test_an_archive_of_the_folder_has_the_backups(self) -> None:
        self.assertIn(".backup", ssh(f"tar -cP {BACKUPS} | tar -tP"))
        self.assertEqual(ssh(f"stat --format %a {BACKUPS}"), "700")

    def test_old_backups_and_drafts_are_deleted(self) -> None:
        self.add_backups(8, 6)
        ssh(f"touch {BACKUPS}/1-1.backup.123.partial")
        self.assertEqual(self.back_up(), ["1-4.backup"])

    def test_the_oldest_backup_makes_room(self) -> None:
        self.add_backups()
        self.back_up()
        size = int(ssh(f"du -B1 {BACKUPS}/*.backup | cut -f1"))
        self.add_backups(3, 2, 1, size=1 << 20)
        # The next backup fits, but leaves no room for another.
        self.mount(BACKUPS, (1 << 30) + (3 << 20) + size + 4096)
        self.assertEqual(self.back_up(), ["1-8.backup", "1-9.backup"])

    def test_a_backup_that_does_not_fit_fails_and_deletes_nothing(self) -> None:
        self.add_backups(8, size=4096)
        self.mount(BACKUPS, (1 << 30) + 4096)
        self.assertEqual(ssh(f"systemctl start chatroom-backup 2>/dev/null || ls {BACKUPS}"), "1-2.backup")
        self.assertIn("1G must stay free", ssh("journalctl --sync; journalctl -u chatroom-backup"))


class StateDisk(Host):
    STATE = "/var/lib/private/chatroom"

    @classmethod
    def setUpClass(cls) -> None:
        page = cls.prepare()
        # On a real host, systemd-tmpfiles has created the outer folder.
        ssh(f"mkdir -m 700 /var/lib/private; mkdir {cls.STATE}; mount -t tmpfs -o mode=755 none {cls.STATE}")
        page.run("Install", 0, 1)

    def test_the_server_keeps_its_state_on_the_disk(self) -> None:
        Shop(self.home / "shop").visit(ALPHA)
        self.assertEqual(ssh("findmnt -no TARGET --target /var/lib/chatroom/"), self.STATE)
        self.assertTrue(ssh(f"find {self.STATE} -type f"))


class EarlierReleases(Host):
    """The package's units find files that an earlier manual told the operator to create."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.prepare()
        ssh("apt-get install nginx prometheus")
        subprocess.run([cls.home / "shop/configure", ALPHA], check=True)

    def expect_service(self, rate: int) -> None:
        ssh("systemctl restart chatroom-grid chatroom-app")
        tls = "--tls-ca ca.pem --tls-cert admin.pem --tls-key admin.key"
        ssh("until chatroom health 127.0.0.1:9110; do sleep 1; done")
        call = f"cd /etc/chatroom; chatroom entity call Tax a rate {tls} || true"
        eventually(lambda: ssh(call) == str(rate), "the application answers")

    def test_an_application_without_a_hook_and_its_backups(self) -> None:
        # 0.1.1 had one file, one environment, and neither app.env nor a gateway.
        ssh(f"""rm /etc/chatroom/app.env
                mkdir /opt/chatroom; cd /opt/chatroom; echo '{WITHOUT_HOOK}' >app.py
                python3 -m venv --without-pip venv; cd venv/lib/python3*/site-packages; echo RATE = 19 >taxes.py""")
        self.expect_service(19)

        # 0.1.2 had releases without an environment, and a dynamic user for backups.
        ssh("""cd /opt/chatroom; mkdir -p releases/old; ln -s releases/old current
               sed 's/RATE/RATE + 1/' app.py >current/app.py
               echo APP=/opt/chatroom/current/app.py >/etc/chatroom/app.env""")
        self.expect_service(20)
        ssh(f"""printf '%s\\n' [Service] Type=oneshot DynamicUser=yes StateDirectory=chatroom-backup \\
                    'ExecStart=touch {BACKUPS}/old.backup' >/etc/systemd/system/old-backup.service
                systemctl start old-backup""")
        self.assertEqual(ssh(f"stat --format %F {BACKUPS}"), "symbolic link")
        ssh("systemctl start chatroom-backup")
        self.assertEqual(ssh(f"stat --format %F {BACKUPS}"), "directory")
        self.assertRegex(ssh(f"ls {BACKUPS}"), r"^\d.*\.backup\nold\.backup$")

        (self.home / "app.py").write_text(WITHOUT_HOOK.replace("RATE", "RATE + 2"))
        subprocess.run([self.home / "shop/deploy", ALPHA, self.home / "app.py"], check=True, timeout=TIMEOUT)
        self.expect_service(21)


class Capacity(Host):
    def open_page(self, number: int) -> http.client.HTTPResponse:
        """Follows a user and an order in one stream, as the shop's page does."""
        connection = http.client.HTTPSConnection(ALPHA, context=self.shop.tls, timeout=TIMEOUT)
        self.addCleanup(connection.close)
        connection.request("GET", f"/events?entity=User/u{number}&entity=Order/shared&after=now",
                           headers={"Host": SITE, **self.shop.credentials})
        response = connection.getresponse()
        self.assertEqual(response.status, 200, number)
        return response

    def test_open_pages_get_events_and_leave_room_for_visitors(self) -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        with ThreadPoolExecutor(16) as pool:
            pages = list(pool.map(self.open_page, range(PAGES)))
        begin = time.monotonic()
        self.shop.call(ALPHA, "/Order/shared/place", item="lamp")
        for page in pages:
            self.assertIn(b'"entity":"Order/shared"', next(line for line in page if line.startswith(b"data:")))
        print(f"\n{PAGES} pages have got an event after {time.monotonic() - begin:.1f} s")
        self.shop.visit(ALPHA)
        self.print_costs(pages[0])

    def print_costs(self, page: http.client.HTTPResponse) -> None:
        """Measures from one comment of an idle stream to the next, which is one period of the hook's checks."""
        def cpu_at_next_comment() -> tuple[float, list[int]]:
            next(line for line in page if line == b":\n")
            return time.monotonic(), [int(ssh(f"grep usage_usec {group}/cpu.stat").split()[1]) for group in groups]

        units = "nginx", "chatroom-app", "chatroom-grid"
        groups = [f"/sys/fs/cgroup/system.slice/{unit}.service" for unit in units]
        (begin, before), (end, after) = cpu_at_next_comment(), cpu_at_next_comment()
        for unit, group, first, last in zip(units, groups, before, after):
            sizes = ssh(f"for id in $(cat {group}/cgroup.procs); do grep ^Pss: /proc/$id/smaps_rollup; done").split()[1::3]
            print(f"{unit}: {sum(map(int, sizes)) >> 10} MiB, {(last - first) / (end - begin) / 1e6:.2f} cores "
                  f"for {end - begin:.0f} s; {last / 1e6:.0f} s of CPU time in total")


if __name__ == "__main__":
    isolate()
    unittest.main(verbosity=2)
