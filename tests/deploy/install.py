#!/usr/bin/env python3
"""Installs the program in each way that the manual names, and does the lab and runs entities with it.

    python3 tests/deploy/install.py [-k WORD]

Each test has an empty folder and an empty home. What is installed runs in Linux namespaces without a network,
cargo and this checkout. The ways through git install the last commit. Needs ./build to have run, and cargo-deb.
"""
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
BUILT = ROOT / "target/release/chatroom"
# Runs a command after the arguments CHECKOUT and CARGO, which it hides.
ALONE = ["unshare", "--map-root-user", "--net", "--mount", "sh", "-ec",
         'ip link set lo up; mount -t tmpfs none "$1"; mount --bind /dev/null "$2"; shift 2; exec "$@"', "-"]
# Serves bank.py for one deposit over HTTP, and prints the reply.
DEPOSIT = """
import subprocess, urllib.request
with subprocess.Popen(["chatroom", "run", "bank.py", "--http", "127.0.0.1:8080"], stdout=subprocess.PIPE) as bank:
    try:
        assert any(line.startswith(b"ready:") for line in bank.stdout)
        request = urllib.request.Request("http://127.0.0.1:8080/Account/ann/deposit", b'{"amount": 5}',
                                         {"Content-Type": "application/json"})
        print(int(urllib.request.urlopen(request, timeout=60).read()))
    finally:
        bank.terminate()
"""


def tracked(*patterns):
    command = ["git", "ls-files", *(f":(glob){pattern}" for pattern in patterns)]
    return subprocess.check_output(command, cwd=ROOT, text=True).splitlines()


class Installation(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        folder = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, folder)
        self.prefix, self.home, self.work = folder / "installed here", folder / "home", folder / "work"
        self.programs = self.prefix / "bin"
        self.home.mkdir()
        self.work.mkdir()

    def install(self, *command, **environment):
        subprocess.run(command, cwd=ROOT, env=dict(os.environ, **environment), check=True)

    def run_alone(self, *command, status=0, script=b""):
        """Returns what a command prints, on standard error if it is expected to fail."""
        python = pathlib.Path(sys.executable).resolve().parent
        environment = {"HOME": str(self.home), "PATH": f"{self.programs}:{python}:/usr/bin:/bin:/usr/sbin:/sbin"}
        done = subprocess.run([*ALONE, ROOT, shutil.which("cargo"), *command], cwd=self.work, env=environment,
                              input=script, capture_output=True, check=False)
        self.assertEqual(done.returncode, status, done)
        return (done.stderr if status else done.stdout).decode()

    def check_lab(self):
        script, printed = (ROOT / "tests/message.input").read_bytes(), (ROOT / "tests/message.output").read_text()
        self.assertEqual(self.run_alone("chatroom", "master", script=script), printed)
        page = (ROOT / "docs/labs/teaching.md").read_text()
        command, shown = re.search(r"\n\$ (.* chatroom master)\n(.*\n)", page).groups()
        self.assertEqual(self.run_alone("bash", "-c", command), shown)
        self.assertEqual(list(self.work.iterdir()), [])

        # The shortest case of each lab, with our servers.
        cases = sorted(tracked("tests/*/*.input"), key=lambda name: -(ROOT / name).stat().st_size)
        for folder, case in dict(map(os.path.split, cases)).items():
            self.assertIn("1 passed, 0 failed", self.run_alone("chatroom", "grade", folder, "--case", case))

        # Servers that others wrote: one that works, and one that ends at once.
        for name in ("ann", "bob"):
            (self.work / name).mkdir()
        shutil.copy(ROOT / "tests/support/foreign/foreign.py", self.work / "ann/process")
        (self.work / "bob/process").write_text("#!/bin/sh\n")
        (self.work / "bob/process").chmod(0o755)
        said = self.run_alone("chatroom", "grade", "--submission", "ann", "--submission", "bob", "--reference",
                              "--case", "message", "--marks", "marks.csv", status=1)
        self.assertNotIn("Submissions can therefore", said)
        marks = [line.split(",")[:2] for line in (self.work / "marks.csv").read_text().splitlines()[1:]]
        self.assertEqual(marks, [["ann", "1"], ["bob", "0"]])
        self.assertEqual((self.work / "test_output/reference/message.output").read_text(), printed)

        self.assertIn("lab/assignments/", self.run_alone("chatroom", "lab", "course"))
        for name in tracked("master.py", "grading.py", "process", "stopall", "lab/**", "tests/*put", "tests/*/*put",
                            "tests/*/points", "tests/**/beyond-handout"):
            self.assertEqual((self.work / "course" / name).read_bytes(), (ROOT / name).read_bytes(), name)
        self.assertEqual(self.run_alone("course/master.py", script=script), printed)


class Ways(Installation):
    def pip(self, *arguments, **environment):
        if not self.prefix.exists():
            self.install(sys.executable, "-m", "venv", self.prefix)
        self.install(self.programs / "python3", "-m", "pip", "--quiet", *arguments, **environment)

    def check_client(self):
        found = self.run_alone("python3", "-c", "import chatroom; print(chatroom.__file__)")
        self.assertTrue(found.startswith(str(self.prefix)), found)

    def check_entities(self):
        shutil.rmtree(self.work)
        self.work.mkdir()
        for name in ("bank.py", "test_bank.py"):
            shutil.copy(ROOT / "examples/bank" / name, self.work)
        # The second start finds the state of the first.
        self.assertEqual([self.run_alone("python3", "-c", DEPOSIT) for _ in range(2)], ["5\n", "10\n"])
        summary = self.run_alone("chatroom", "test", "bank.py", "--seeds", "3", "--allow-unconfined")
        self.assertIn("no violation in 3 seeds", summary)
        bank = self.work / "bank.py"
        bank.write_text(bank.read_text().replace("amount > self.balance", "False"))
        said = self.run_alone("python3", "-c", "import test_bank; test_bank.test_bank()", status=1)
        self.assertIn("violates no_overdraft", said)

    def test_wheel(self):
        self.pip("wheel", "--wheel-dir", self.home, ".")
        (wheel,) = self.home.glob("chatroom-*-py3-none-manylinux_*.whl")
        self.pip("install", "auditwheel")
        report = " ".join(self.run_alone("auditwheel", "show", wheel).split())
        self.assertIn(f'consistent with the following platform tag: "{wheel.stem.split("-")[-1]}"', report)
        self.pip("install", "--no-index", wheel)
        self.check_lab()
        self.check_client()
        self.check_entities()

    def test_pip_from_git(self):
        # pip's clone would compile everything again. `test_wheel` runs ./build, `test_cargo_from_git` a clone.
        self.pip("install", f"git+{ROOT.as_uri()}", PREBUILT_CHATROOM=str(BUILT))
        self.check_lab()
        self.check_client()

    def test_cargo_from_git(self):
        # `cargo install` would take our crates there for current, whichever commit they were compiled from.
        self.install("cargo", "clean", "--quiet", "--workspace", "--target-dir", "target/outside")
        self.install("cargo", "install", "--quiet", "--locked", "--git", ROOT.as_uri(), "chatroom",
                     "--root", self.prefix, "--debug", "--target-dir", "target/outside")
        self.check_lab()

    def debian_package(self):
        package = self.home / "chatroom.deb"
        self.install("cargo", "deb", "--quiet", "--no-build", "--fast", "--output", package)
        return package

    def test_debian_package_restarts_and_stops_servers(self):
        package, calls = self.debian_package(), self.home / "calls"
        self.programs.mkdir(parents=True)
        (self.programs / "systemctl").write_text(f'#!/bin/sh\necho "$@" >>{calls}\n')
        (self.programs / "systemctl").chmod(0o755)
        (self.work / "var/lib/dpkg/updates").mkdir(parents=True)

        def dpkg(*arguments, systemd="mkdir -p /run/systemd/system"):
            calls.write_text("")
            self.run_alone("sh", "-ec", f'mount -t tmpfs none /run; {systemd}; exec "$@"', "-", "dpkg", "--root",
                           self.work, "--log", self.home / "log", "--force-script-chrootless",
                           "--ignore-depends=libc6", *arguments)
            return [call for call in calls.read_text().splitlines() if call != "daemon-reload"]

        self.assertEqual(dpkg("--install", package), [])
        self.assertEqual(dpkg("--install", package),
                         ["try-restart chatroom-grid.service chatroom-app.service chatroom@*.service"])
        self.assertEqual(dpkg("--install", package, systemd="true"), [])
        self.assertEqual(dpkg("--remove", "chatroom"),
                         ["disable --now chatroom-grid.service chatroom-app.service chatroom-backup.timer",
                          "stop chatroom@*.service"])
        self.assertFalse((self.work / "usr/bin/chatroom").exists())

    def test_debian_package(self):
        package = self.debian_package()
        self.assertEqual(self.run_alone("dpkg-deb", "--field", package, "Recommends"), "python3\n")
        self.assertRegex(self.run_alone("dpkg-deb", "--field", package, "Depends"), r"libc6 \(>= 2\.")
        # An installation would also tell this machine's systemd.
        self.install("dpkg-deb", "--extract", package, self.prefix)
        for file in "go-live/configure", "go-live/nginx.conf", "webshop/main.py", "webshop/static/index.html":
            self.assertTrue((self.prefix / "usr/share/chatroom" / file).is_file(), file)
        for script in "back-up", "install-release":
            self.assertTrue(os.access(self.prefix / "usr/lib/chatroom" / script, os.X_OK), script)
        self.programs = self.prefix / "usr/bin"
        self.check_lab()


class Unpacking(Installation):
    def setUp(self):
        super().setUp()
        self.programs.mkdir(parents=True)
        shutil.copy(BUILT, self.programs)

    def test_no_file_is_replaced(self):
        own = self.work / "process"
        own.write_text("my server")
        said = self.run_alone("chatroom", "lab", ".", status=1)
        self.assertEqual(said, "error: ./process exists, and is not the lab's\nhint: choose another folder\n")
        self.assertEqual((list(self.work.iterdir()), own.read_text()), ([own], "my server"))

    def test_missing_files_are_written_again(self):
        self.run_alone("chatroom", "lab", ".")
        (self.work / "stopall").unlink()
        self.run_alone("chatroom", "lab", ".")
        self.assertTrue(os.access(self.work / "stopall", os.X_OK))

    def test_an_upgrade_replaces_the_cached_lab(self):
        self.assertIn("--lab", self.run_alone("chatroom", "master", "--help"))
        (cached,) = self.home.glob(".cache/chatroom/*/master.py")
        cached.write_text("print('the old release')")
        self.assertEqual(self.run_alone("chatroom", "master"), "the old release\n")
        shutil.copy2(BUILT, self.programs)
        self.assertIn("--lab", self.run_alone("chatroom", "master", "--help"))
        self.assertEqual(list(self.home.glob(".cache/chatroom/*/master.py")), [cached])

    def test_first_commands_may_start_together(self):
        said = self.run_alone("sh", "-c", "for i in 1 2 3 4; do chatroom grade --help & done; wait")
        self.assertEqual(said.count("usage: chatroom grade"), 4)

    def test_own_cases_come_before_those_of_the_same_name(self):
        cases = self.work / "tests/commit"
        cases.mkdir(parents=True)
        (cases / "own.input").write_text("0 start 1 10000\n0 alive\nexit\n")
        (cases / "own.output").write_text("alive 0\n")
        said = self.run_alone("chatroom", "grade", "tests/commit", "--output", "kept")
        self.assertEqual(said, "own correct\n1 passed, 0 failed\n")
        self.assertEqual((self.work / "kept/own.output").read_text(), "alive 0\n")

    def test_what_is_missing_is_named(self):
        said = self.run_alone("env", f"PATH={self.programs}", "chatroom", "master", status=1)
        self.assertIn("this command needs Python", said)
        said = self.run_alone("env", "XDG_CACHE_HOME=/dev/null", "chatroom", "master", status=1)
        self.assertIn("hint: set XDG_CACHE_HOME", said)


if __name__ == "__main__":
    unittest.main()
