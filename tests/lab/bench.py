"""A folder with the lab's tools, and a `process` that runs the fake server."""
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest

LAB = os.path.dirname(os.path.abspath(__file__))
ROOT = os.path.dirname(os.path.dirname(LAB))
if ROOT not in sys.path:
    sys.path.insert(0, ROOT)

import master  # noqa: E402, F401 (it loads the package chatroom_lab)
from chatroom_lab import grader_addresses  # noqa: E402

# A shell without job control starts background jobs with SIGINT ignored. Processes started here
# would inherit that, but the tests check what the signals do.
for _signal in (signal.SIGINT, signal.SIGHUP, signal.SIGQUIT):
    if signal.getsignal(_signal) == signal.SIG_IGN:
        signal.signal(_signal, signal.SIG_DFL)

FAKE = os.path.join(LAB, "fake_server.py")


def copy_tools(checkout):
    """Copies the files that the scripts need into a folder."""
    for tool in ("master.py", "grading.py"):
        shutil.copy(os.path.join(ROOT, tool), checkout)
    shutil.copytree(os.path.join(ROOT, "lab"), os.path.join(checkout, "lab"), ignore=shutil.ignore_patterns("*.pyc", "__pycache__"))


def possible(*options):
    """Whether `unshare` can create such namespaces here."""
    try:
        with open(os.devnull, "w") as null:
            return subprocess.call(["unshare"] + list(options) + ["true"], stdout=null, stderr=null) == 0
    except OSError:
        return False


def is_running(pid):
    """A process that has died stays a zombie until it is reaped, which process 1 may do late for an orphan."""
    try:
        os.kill(pid, 0)
        if not os.path.isdir("/proc/self"):
            return True
        with open("/proc/%d/stat" % pid, "rb") as stat:
            return stat.read().rpartition(b") ")[2][:1] not in (b"Z", b"X")
    except EnvironmentError:
        return False


class Bench(unittest.TestCase):
    """A test case with a private folder and loopback address."""

    withholds_verdicts = False      # most tests need a wrong server to fail on a busy machine too
    shares_folder = True            # most submissions run a server that is kept beside the tools
    parent = None                   # of the folder, if not the usual one for temporary files

    def setUp(self):
        self.folder = tempfile.mkdtemp(dir=self.parent)
        self.addCleanup(shutil.rmtree, self.folder)
        copy_tools(self.folder)
        self.change("lab/master_options.py", 'default="3"', 'default="30"')     # the start limit, for a busy machine
        if self.shares_folder:
            self.change("lab/visibility.py", 'LAB_FILES = (', 'LAB_FILES = ("", ')
        if not self.withholds_verdicts:
            self.change("lab/runner.py", "case.withhold_verdict(", "str(")
            self.change("lab/runner.py", "LINGER = 20", "LINGER = 0")
        self.write("process", '#!/bin/sh\nexec "%s" "%s" "$@"\n' % (sys.executable, FAKE), 0o755)
        self.grid = self.path("grid")
        os.mkdir(self.grid)
        self.host, holder = grader_addresses.Addresses(3000).take()
        self.addCleanup(holder.close)

    def living(self):
        """Returns the process ids of the fake servers that still run."""
        found = []
        for name in os.listdir(self.grid):
            if name.startswith("."):
                continue  # Not renamed yet.
            with open(os.path.join(self.grid, name)) as source:
                pid = int(source.read())
            if is_running(pid):
                found.append(pid)
        return found

    def path(self, *names):
        return os.path.join(self.folder, *names)

    def write(self, name, text, mode=0o644):
        with open(self.path(name), "wb") as out:
            out.write(text if isinstance(text, bytes) else text.encode("utf-8"))
        os.chmod(self.path(name), mode)

    def change(self, name, old, new):
        with open(self.path(name)) as source:
            text = source.read()
        self.assertIn(old, text)
        self.write(name, text.replace(old, new))

    def environment(self, modes="", **more):
        held = dict((name, value) for name, value in os.environ.items()
                    if not name.startswith("CHATROOM_"))
        held.update(CHATROOM_HOST=self.host, FAKE_FOLDER=self.grid, FAKE_MODES=modes)
        return dict(held, **more)

    def redirected(self, tool, redirection, script=b""):
        """Runs a tool in a shell with this redirection. Returns its status and standard error.

        Its standard output is a pipe that nobody reads.
        """
        shell = subprocess.Popen(["sh", "-c", 'exec "$@" ' + redirection, "sh", sys.executable]
                                 + [self.path(tool[0])] + list(tool[1:]),
                                 stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                 stderr=subprocess.PIPE, env=self.environment())
        shell.stdout.close()
        shell.stdout = None
        _, err = shell.communicate(script)
        return shell.returncode, err

    def run_tool(self, tool, arguments, script=b"", modes="", **more):
        """Runs a tool to its end. Returns its status, standard output and standard error."""
        tool = subprocess.Popen([sys.executable, self.path(tool)] + list(arguments),
                                stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                stderr=subprocess.PIPE, env=self.environment(modes, **more))
        out, err = tool.communicate(script)
        return tool.returncode, out, err

    def master(self, script, arguments=(), modes="", **more):
        return self.run_tool("master.py", arguments, script, modes, **more)
