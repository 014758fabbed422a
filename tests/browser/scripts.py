"""Replays the labs' scripts with `chatroom up --script`: `scripts.py BINARY [SHOTS]`."""

import contextlib
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import unittest
import urllib.request
import uuid
from unittest import mock

from driver import TIMEOUT, Browser
from up import BINARY, SHOTS, Grid, ask, until

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "lab"))

from solutions import hand_in

DOWN, UP, STOPPED = 0, 2, 3
CUT = 2
# Passes each broadcast to the other of two servers, and prints more lines than a frame has events.
UDP_SERVER = """
import socket, sys
me = int(sys.argv[1])
log = b""
link = socket.socket(type=socket.SOCK_DGRAM)
link.bind(("127.0.0.1", 25000 + me))
master = socket.create_server(("127.0.0.1", int(sys.argv[3]))).accept()[0]
for line in master.makefile("rb"):
    print("noise\\n" * 100)
    if line.startswith(b"broadcast "):
        log = line.split()[1]
        link.sendto(log, ("127.0.0.1", 25001 - me))
    else:
        log = log or link.recv(100)
        master.sendall(b"%d-messages %s" % (9 + len(log), log))
"""


def setUpModule():
    cache = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(cache.cleanup)
    os.environ["XDG_CACHE_HOME"] = cache.name
    # Submissions use this interpreter, and the sandbox shows only those on the PATH.
    os.environ["PATH"] = os.path.dirname(sys.executable) + os.pathsep + os.environ["PATH"]


def new_folder():
    folder = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(folder.cleanup)
    return pathlib.Path(folder.name)


def save(script):
    """Returns a file with a script, whose lines are given with `; ` between them."""
    path = new_folder() / "case.input"
    path.write_text(script.replace("; ", "\n"))
    return path


def submission(**programs):
    folder = new_folder()
    for name, text in programs.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    return folder


def is_running(name):
    for path in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):      # it has just ended
            if name.encode() in (path / "cmdline").read_bytes():
                return True
    return False


class Replay(Grid):
    """A running script, with the frames that were read of it."""

    def __init__(self, script, servers=None):
        super().__init__("--script", save(script), *(["--servers", servers] if servers else []))
        unittest.addModuleCleanup(self.end)

    def read(self, last="the script has "):
        """Reads the frames up to the event that begins with `last`."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(self.address + "frames", timeout=TIMEOUT) as stream:
            messages = (json.loads(line[len("data: "):]) for line in stream if line.startswith(b"data: "))
            self.about = next(messages)
            self.frames = []
            while not any(text.startswith(last) for *_, text in self.all("e")):
                self.frames.append(next(messages))
        return self

    def all(self, field):
        return [each for frame in self.frames for each in frame.get(field, [])]

    def last(self, field):
        return [frame[field] for frame in self.frames if field in frame][-1]

    def events(self, *levels):
        return [(server, text) for _, server, level, text in self.all("e") if level in levels]

    def statuses(self):
        """Returns the final status and incarnation of each server."""
        return [tuple(server[:2]) for server in self.last("s")]

    def messages(self):
        return [(sender, receiver, text) for sender, receiver, kind, _, text, _ in self.all("m") if kind != "ping"]


class OurServers(unittest.TestCase):
    def test_lines_and_replies_are_on_the_page_and_the_terminal(self):
        replay = Replay("0 start 2 10000; # a comment; 0 broadcast hello; 0 get").read()
        shown = [(-1, "line 1: 0 start 2 10000"), (-1, "line 3: 0 broadcast hello"), (-1, "line 4: 0 get"),
                 (0, "messages hello"), (-1, "the script has ended")]
        self.assertEqual(replay.events("done", "reply", "error"), shown)
        self.assertEqual(replay.statuses(), [(UP, 1), (DOWN, 0)])
        self.assertEqual(ask(replay.address, "do", b"kill 0")[0], 409)
        replay.process.send_signal(signal.SIGINT)
        self.assertEqual(replay.process.stdout.read().splitlines()[-5:],
                         [text if server < 0 else "    server 0: " + text for server, text in shown])
        self.assertEqual(replay.process.wait(TIMEOUT), 0)

    def test_faults_are_drawn(self):
        replay = Replay("0 start 3 10000; 1 start 3 10001; 2 start 3 10002; 0 msg 1 word; 0 waitForAck 1; "
                        "1 crash; 1 start 3 10003; 2 pause; 0 cut 1; 1 heal 0 one-way").read()
        self.assertEqual((replay.about["protocol"], replay.about["servers"]), ("paxos", 3))
        self.assertEqual(replay.statuses(), [(UP, 1), (UP, 2), (STOPPED, 1)])
        self.assertEqual([divmod(at, 3) for at, bits in enumerate(replay.last("w")) if int(bits) & CUT], [(0, 1)])
        self.assertIn("p2a", [kind for _, _, kind, *_ in replay.all("m")])
        self.assertIn("word", [text for *_, text in replay.all("x")], "the logs are read at the end")

    def test_the_coordinator_gets_its_commands(self):
        replay = Replay("vote length; 0 start 1 10000; -1 add song longer; -1 pause").read()
        self.assertIn((0, "ack abort"), replay.events("reply"))
        self.assertEqual(replay.statuses(), [(STOPPED, 1)])

    def test_a_cut_that_is_impossible_ends_the_script(self):
        hooks = new_folder()
        (hooks / "sitecustomize.py").write_text("import ctypes, socket\nctypes.CDLL.unshare = None\n"
                                                "del socket.AF_NETLINK\n")
        with mock.patch.dict(os.environ, PYTHONPATH=str(hooks)):
            replay = Replay("0 cut 1; 0 start 2 10000").read()
        self.assertEqual(replay.events("done"), [(-1, "line 1: 0 cut 1"), (-1, "the script has failed")])


class StudentsServers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        # They run side by side, since the courses' pauses are long.
        two = "0 start 2 10000; 1 start 2 10001; "
        cls.chat = Replay("# check: chat; " + two + "0 broadcast two words; 1 get; 0 get",
                          hand_in(new_folder(), "chat", "first_word_only"))
        cls.chain = Replay("# check: chain; addReplica 10000; addReplica 10001; add song url1; crash 0; get song",
                           hand_in(new_folder(), "chain"))
        cls.udp = Replay(two + "0 broadcast hello; 1 get; 0 get",
                         submission(build="", process="#!" + sys.executable + UDP_SERVER))

    def test_a_counterexample_can_be_rewound(self):
        self.chat.read()
        (_, error), = self.chat.events("error")
        self.assertIn("violates 1-no-creation", error)
        self.assertEqual(self.chat.events("done")[-2:], [(-1, "line 5: 1 get"), (-1, "the script has failed")])
        with Browser() as browser:
            browser.open(self.chat.address)
            browser.until("return document.body.dataset.ready", "the page is ready")
            for end, servers, violates in [("max", 2, "true"), ("min", 0, "false")]:
                browser.until("const moment = document.getElementById('moment');"
                              "moment.value = moment.%s; moment.dispatchEvent(new Event('input'));"
                              "return document.querySelectorAll('#servers .up').length === %d &&"
                              " document.getElementById('events').textContent.includes('violates') === %s"
                              % (end, servers, violates), "the timeline is at its " + end)
                if SHOTS:
                    browser.screenshot(SHOTS / ("script-%s.png" % end))
            self.assertEqual(browser.console_errors(), [])

    def test_a_chain_gets_the_pauses_of_its_course(self):
        self.chain.read()
        self.assertIn((0, "resp url1"), self.chain.events("reply"))
        self.assertIn((1, 0, "url1"), self.chain.messages())
        self.assertGreater(self.chain.last("t"), 5 * 2000)

    def test_datagrams_are_drawn_and_output_hides_no_reply(self):
        self.udp.read()
        self.assertEqual(self.udp.messages(), [(0, 1, "hello")])
        self.assertEqual(self.udp.events("reply", "error"), [(1, "messages hello"), (0, "messages hello")])
        self.assertIn((0, "noise"), self.udp.events("output"))

    def test_a_failed_start_shows_its_reason(self):
        replay = Replay("0 start 1 10000; 0 get", submission(process="echo no such module >&2; exit 1")).read()
        self.assertEqual(replay.events("output"), [(0, "no such module")])
        self.assertIn("see the page's events", replay.events("error")[-1][1])
        self.assertEqual(replay.statuses(), [(DOWN, 1)])

    def test_no_server_outlives_the_page(self):
        for how in (signal.SIGTERM, signal.SIGKILL):
            name = uuid.uuid4().hex     # its process id is another in the sandbox
            servers = submission(process='#!/bin/sh\nexec ./%s "$@"\n' % name,
                                 **{name: "#!" + sys.executable + UDP_SERVER})
            replay = Replay("0 start 1 10000; sleep 100000", servers).read("line 2")
            self.assertTrue(is_running(name))
            replay.end(how)
            until(lambda: not is_running(name), "the server has ended")


class Mistakes(unittest.TestCase):
    def test_they_are_refused_before_the_build(self):
        servers = submission(build="#!/bin/sh\nexit 3\n")
        for script, error in [
            (save("0 start 2 10000; ; 0 gte"), "case.input:3: Invalid command: 0 gte\nhint: did you mean `0 get`?"),
            (save("0 start 2 10000; 1 start 3 10001"), ":2: a grid of 3: expected 2"),
            (save("0 start 65 10000"), ":1: a grid of 65: expected at most 64"),
            (save("0 start 2 10000; 1 get"), ":2: server 1 has not been started"),
            (save("addReplica 10000; 0 cut 1"), ":2: there is no link from 0 to 1"),
            (save("# check: chat; 0 start 1 10000; 0 resume"), ":3: the lab does not say"),
            (save("exit; 0 start 1 10000"), "it starts no server"),
            (save("127.0.0.1:5000 start 10000"), "expected chat, commit, paxos or chain"),
            (servers / "missing", "missing: No such file"),
            (servers, "expected a regular file"),
        ]:
            with self.subTest(error):
                done = subprocess.run([BINARY, "up", "--script", script, "--servers", servers], capture_output=True,
                                      text=True, timeout=TIMEOUT, check=False)
                self.assertIn(error, done.stderr)
                self.assertEqual((done.returncode, done.stdout), (2, ""))

    def test_a_failed_build_opens_no_page(self):
        servers = submission(build="#!/bin/sh\ntouch built; exit 3\n")
        done = subprocess.run([BINARY, "grade", save("0 start 1 10000"), "--submission", servers, "--browser"],
                              capture_output=True, text=True, timeout=TIMEOUT, check=False)
        self.assertIn("./build failed with status 3", done.stderr)
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertFalse((servers / "built").exists(), "only a copy is built")


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
