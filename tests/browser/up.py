"""Uses the page of `chatroom up` as people would, against live grids: `up.py BINARY [SHOTS]`.

AXE names a file with axe-core, which then checks the page's accessibility."""

import http.server
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.error
import urllib.parse
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tests/support/kit"))

from driver import TIMEOUT, Browser
from kit import Servers, until

BINARY = pathlib.Path(sys.argv[1]).resolve()
SHOTS = pathlib.Path(sys.argv[2]).resolve() if len(sys.argv) > 2 else None
AXE = os.environ.get("AXE")
HOSTILE = [
    "<img src=x onerror=\"document.title='owned'\">",
    "</script><script>document.title='owned'</script>",
    "\x1b]0;owned\x07\x1b[31mred",
    "\u202egnp.exe \u2066 right to left",
    "a" * 60000,
]


class Grid:
    """A grid started by `chatroom up`, with its page."""

    def __init__(self, *options):
        self.process = subprocess.Popen([BINARY, "up", *options], stdout=subprocess.PIPE, text=True)
        self.address = None
        while not self.address:
            line = self.process.stdout.readline()
            if not line:
                raise RuntimeError("chatroom up ended")
            self.address = re.search(r"http://\S+", line)
        self.address = self.address.group(0)

    def servers(self):
        """Returns the process ids of its servers."""
        children = pathlib.Path("/proc/%d/task/%d/children" % (self.process.pid, self.process.pid))
        return [int(pid) for pid in children.read_text().split()]

    def end(self, how=signal.SIGINT):
        self.process.send_signal(how)
        status = self.process.wait(TIMEOUT)
        self.process.stdout.close()
        return status


def ask(address, path="", body=None, **headers):
    """Returns the status and text of a response."""
    request = urllib.request.Request(address + path, body, {name.replace("_", "-"): value for name, value in headers.items()})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(request, timeout=TIMEOUT) as reply:
            return reply.status, reply.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


class PageTest(unittest.TestCase):
    """A grid of five and a browser, shared by the tests of a class."""

    maxDiff = None

    runtime = "std"

    @classmethod
    def setUpClass(cls):
        cls.grid = Grid("5", "--runtime", cls.runtime)
        cls.addClassCleanup(cls.grid.end)
        cls.browser = Browser().__enter__()
        cls.addClassCleanup(cls.browser.__exit__)

    def setUp(self):
        self.assertEqual(ask(self.grid.address, "do", b"heal")[0], 200)
        self.browser.call("POST", "/window/rect", {"width": 1440, "height": 900})
        self.browser.open(self.grid.address)
        self.browser.console_errors()
        self.browser.until("return document.body.dataset.ready", "the page is ready")
        self.wait_connected()
        self.choose(2)

    def tearDown(self):
        self.assertEqual([line for line in self.browser.console_errors() if "409" not in line], [], "the browser reported errors")

    def wait(self, script, what):
        return self.browser.until("return " + script, what)

    def choose(self, server):
        self.browser.click("#servers button:nth-child(%d)" % (server + 1))
        self.wait("document.getElementById('who-name').textContent === 'Server %d'" % server, "it is chosen")

    def wait_state(self, word, server=2):
        self.wait("document.querySelector('#servers button:nth-child(%d)').title.includes(': %s')" % (server + 1, word),
                  "server %d is %s" % (server, word))

    def wait_connected(self):
        """Waits until every server is up and suspects no other."""
        for server in range(5):
            self.wait_state("up", server)
            self.choose(server)
            self.wait("document.querySelectorAll('#links-of i.suspected').length === 0", "server %d hears all" % server)

    def wait_suspected(self, count):
        self.wait("document.querySelectorAll('#links-of i.suspected').length === %d" % count, "it suspects %d" % count)

    def say(self, text, server=2):
        self.browser.run("document.getElementById('speaker').value = '%d'" % server)
        self.browser.run("document.getElementById('words').value = %s" % json.dumps(text))
        self.browser.click("#speak button")

    @staticmethod
    def count_logs(text):
        """Returns a script that counts the logs that show a text."""
        return ("[...document.querySelectorAll('.log')].filter((log) => "
                "[...log.querySelectorAll('li:not(.missing)')].some((entry) => entry.textContent.includes(%s))).length" % json.dumps(text))

    def screenshot(self, name):
        if SHOTS:
            SHOTS.mkdir(parents=True, exist_ok=True)
            self.browser.screenshot(SHOTS / ("%s-%s.png" % (name, self.runtime)))


class Page(PageTest):
    def test_server_buttons(self):
        do = "#actions [data-do=%s]"
        self.browser.click(do % "stop")
        self.wait_state("stopped")
        self.choose(0)
        self.wait_suspected(1)
        self.screenshot("stopped")
        self.choose(2)
        self.browser.click(do % "continue")
        self.wait_state("up")
        self.wait_suspected(0)
        self.browser.click(do % "kill")
        self.wait_state("down")
        self.screenshot("killed")
        self.assertEqual(len(self.grid.servers()), 4)
        self.browser.click(do % "restart")
        self.wait_state("up")
        self.wait_suspected(0)
        before = set(self.grid.servers())
        incarnation = "Number(document.getElementById('who-state').textContent.match(/incarnation (\\d+)/)[1])"
        replaced = self.browser.run("return " + incarnation)
        self.browser.click(do % "restart")
        self.wait("%s > %d" % (incarnation, replaced), "the page shows the new process")
        until(lambda: len(set(self.grid.servers()) - before) == 1, "another process took its place", TIMEOUT)
        self.wait_state("up")
        # A new server suspects all others, as an isolated one does.
        self.wait_suspected(0)
        self.browser.click("#isolate")
        self.wait("document.getElementById('isolate').ariaPressed === 'true'", "all its links are cut")
        self.wait_suspected(4)
        self.screenshot("isolated")
        self.browser.click("#isolate")
        self.wait_suspected(0)

    def test_a_partition_shows_in_the_logs(self):
        grid = Grid("3")
        self.addCleanup(grid.end)
        self.browser.open(grid.address)
        self.wait("document.body.dataset.ready && !document.getElementById('suggestion').hidden", "it suggests something")
        self.screenshot("first-visit")
        for server in range(3):
            self.choose(server)
            self.wait_suspected(0)
        self.say("before")
        self.wait(self.count_logs("before") + " === 3", "all logs have it")
        self.browser.click("#isolate")
        self.wait_suspected(2)
        self.assertTrue(self.browser.run("return document.getElementById('suggestion').hidden"))
        for text, server, count in (("alone", 2, 1), ("together", 0, 2)):
            self.say(text, server)
            self.wait(self.count_logs(text) + " === %d" % count, "one side has it")
        cells = self.browser.run("""return [...document.querySelectorAll(".log")].map((log) => [...log.querySelectorAll("li")]
            .map((cell) => [cell.lastChild.textContent, cell.matches(".missing"), cell.getBoundingClientRect().top]))""")
        self.assertEqual([[text for text, is_missing, _ in log if is_missing] for log in cells], [["alone"], ["alone"], ["together"]])
        self.assertEqual(len({(text, top) for log in cells for text, _, top in log}), 3)
        # Servers give their hints after three links have failed.
        seconds = "Number(document.getElementById('moment').max) / 1000"
        self.wait(seconds + " > %f" % (self.browser.run("return " + seconds) + 8), "the cut has lasted")
        self.screenshot("partition")
        self.assertNotIn("?", self.browser.run("return document.getElementById('events').textContent"))

    def test_one_direction_of_a_link_is_cut_and_slowed(self):
        # The direction from server 2 to server 0.
        self.browser.click("#links-of tr:first-child td:nth-child(2) button")
        self.choose(0)
        self.wait("document.querySelector('#links-of tr:nth-child(2) i').className === 'suspected'", "server 0 suspects 2")
        self.screenshot("cut")
        self.browser.click("#links-of tr:nth-child(2) td:nth-child(3) button")
        self.wait_suspected(0)
        select = "document.querySelector('#links-of tr:nth-child(2) td:nth-child(3) select')"
        self.browser.run(select + ".value = '300'; " + select + ".dispatchEvent(new Event('change'))")
        self.wait("document.getElementById('events').textContent.includes('2 → 0 delayed by 300 ms')", "it is slow")
        # A busy machine can miss the moment when only four logs have the text, but cannot shorten the delay.
        self.browser.run("addEventListener('click', () => { window.sentAt = performance.now(); }, true)")
        self.say("slowly")
        elapsed = self.wait(self.count_logs("slowly") + " === 5 && performance.now() - sentAt", "all logs have it")
        self.assertGreaterEqual(elapsed, 300)
        self.browser.click("#heal")
        self.wait(select + ".value === '0'", "it is quick again")

    def test_texts_are_escaped(self):
        for number, text in enumerate(["hello everybody", *HOSTILE]):
            self.say(text, number % 5)
            start = re.sub("[\x00-\x1f]", lambda c: "\\x%02x" % ord(c.group()), text[:40])
            start = re.sub("[\u202e\u2066]", lambda c: "\\u%x" % ord(c.group()), start)
            self.wait(self.count_logs(start) + " === 5", "all logs show " + repr(text[:40]))
        self.assertEqual(self.browser.run("return document.title"), "Chatroom")
        self.assertEqual(self.browser.run("return document.querySelectorAll('#columns img, #columns script, #events img').length"), 0)
        # What people say is shown without the time and the room.
        self.send_as_client(3, "ann tells #lobby hello, grid")
        self.wait(self.count_logs("ann: hello, grid") + " === 5", "all logs show it")
        self.assertEqual(self.browser.run("return " + self.count_logs("tells #lobby")), 0)
        self.screenshot("said")
        # The short log of a restarted server ends beside the others, below its heading.
        ask(self.grid.address, "do", b"restart 2")
        self.wait(self.count_logs("ann: hello, grid") + " === 4", "server 2 begins a new log")
        self.wait_connected()
        self.say("after the restart")
        self.wait(self.count_logs("after the restart") + " === 5", "all logs show it")
        ends = self.browser.run("""
            const at = (selector, side) => [...document.querySelectorAll(selector)].map((one) => Math.round(one.getBoundingClientRect()[side]));
            return [new Set(at(".log li:last-child", "bottom")).size, new Set([...at("#columns", "top"), ...at(".log h3", "top")]).size];""")
        self.assertEqual(ends, [1, 1])

    def test_the_history_can_be_replayed(self):
        self.say("to be found")
        self.wait(self.count_logs("to be found") + " === 5", "all have it")
        before = self.browser.run("return Number(document.getElementById('moment').max)")
        seek = "const range = document.getElementById('moment'); range.value = %d; range.dispatchEvent(new Event('input'))" % before
        live = "document.getElementById('clock').textContent === 'live'"
        self.browser.click("#actions [data-do=kill]")
        self.wait_state("down")
        self.browser.run(seek)
        self.wait_state("up")
        self.assertRegex(self.browser.run("return document.getElementById('clock').textContent"), r"^−\d")
        self.screenshot("past")
        self.browser.click("#play")
        self.wait_state("down")
        self.browser.click("#live")
        self.wait(live, "the page is live")
        self.browser.click("#back")
        self.wait("!(%s)" % live, "the page shows the last message")
        self.screenshot("message")
        # Actions change the live grid, so the page returns to it. This one no longer makes sense there.
        self.browser.run(seek)
        self.wait_state("up")
        self.browser.click("#actions [data-do=stop]")
        self.wait(live + " && document.getElementById('notice').textContent.includes('the past')", "the page is live, and says why")
        self.wait_state("down")
        self.browser.run(seek)
        self.browser.click("#heal")
        self.wait(live, "the page is live")
        self.wait_state("up")

    def test_keyboard_shortcuts(self):
        self.browser.click("#tab-grid")
        self.browser.press("3", "s")
        self.wait_state("stopped", 3)
        self.browser.press("s")
        self.wait_state("up", 3)
        self.choose(3)
        self.browser.press("right", "k")
        self.wait_state("down", 4)
        self.browser.press("r")
        self.wait_state("up", 4)
        self.browser.press("?")
        self.assertTrue(self.browser.run("return document.getElementById('help').open"))
        self.browser.click("#help button")
        self.browser.press("/")
        self.assertEqual(self.browser.run("return document.activeElement.id"), "words")

    def test_the_actions_form_a_valid_plan(self):
        self.say("for the plan")
        self.wait(self.count_logs("for the plan") + " === 5", "all have it")
        address = self.browser.run("return document.getElementById('plan').href")
        status, plan = ask(address)
        self.assertEqual(status, 200)
        self.assertIn("broadcast for the plan", plan)
        with tempfile.NamedTemporaryFile("w", suffix=".plan") as file:
            file.write(plan)
            file.flush()
            done = subprocess.run([BINARY, "sim", "replay", file.name], capture_output=True, text=True, timeout=TIMEOUT,
                                  check=False)
        self.assertIn("no violation", done.stdout, plan + done.stderr)

    def test_other_origins_have_no_access(self):
        class Elsewhere(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response(200)
                self.send_header("Content-Type", "text/html")
                self.end_headers()
                self.wfile.write(b"<!doctype html><title>elsewhere</title>")

            def log_message(self, *_):
                pass

        # The browser may open a spare connection and leave it idle, which would block a single thread.
        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Elsewhere) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            self.browser.open("http://127.0.0.1:%d/" % server.server_port)
            # Even with the token, which could have leaked.
            tried = self.browser.call("POST", "/execute/async", {"args": [self.grid.address], "script": """
                const [address, done] = arguments, tries = [
                  fetch(address), fetch(address + "plan"),
                  fetch(address + "do", { method: "POST", body: "kill 0" }),
                  fetch(address + "do", { method: "POST", mode: "no-cors", body: "kill 1" }).then((answer) => answer.text()).then((text) => { if (!text) throw 0; }),
                ];
                Promise.allSettled(tries).then((all) => done(all.map((one) => one.status)));"""})
            server.shutdown()
        self.assertEqual(tried, ["rejected"] * 4)
        self.browser.console_errors()
        self.assertEqual(len(self.grid.servers()), 5)
        address = urllib.parse.urlsplit(self.grid.address)
        self.assertEqual(ask(self.grid.address, Host="elsewhere.example")[0], 421)
        self.assertEqual(ask(self.grid.address, "do", b"kill 0", Origin="http://elsewhere.example")[0], 403)
        self.assertEqual(ask("http://%s/" % address.netloc)[0], 404)
        self.assertEqual(len(self.grid.servers()), 5)

    def send_as_client(self, server, words):
        """Says something as another person's client."""
        Page.told = max(time.time(), getattr(Page, "told", 0) + 0.002)
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(Page.told)) + ".%03dZ" % (Page.told % 1 * 1000)
        status, error = ask(self.grid.address, "do", ("say %d %s %s" % (server, stamp, words)).encode())
        self.assertEqual((status, error), (200, ""))

    def test_seven_tabs_work(self):
        # A browser opens only six HTTP connections to one address.
        self.browser.run("for (let i = 0; i < 6; i++) open(location.href)")
        first, *others = self.browser.call("GET", "/window/handles")
        self.assertEqual(len(others), 6)
        for tab in [*others, first]:
            self.browser.call("POST", "/window", {"handle": tab})
            self.wait("document.body.dataset.ready", "the page is ready")
        self.say("from the first tab")
        self.browser.call("POST", "/window", {"handle": others[-1]})
        self.wait(self.count_logs("from the first tab") + " === 5", "the last one shows it")
        for tab in others:
            self.browser.call("POST", "/window", {"handle": tab})
            self.browser.call("DELETE", "/window")
        self.browser.call("POST", "/window", {"handle": first})

    def test_the_chat_fails_over_to_another_server(self):
        lines = "document.getElementById('lines').textContent.includes(%s)"
        people = "document.getElementById('people').textContent"
        self.browser.click("#tab-chat")
        self.wait(people + ".includes('guest')", "they are here")
        self.browser.run("const name = document.getElementById('my-name'); name.value = 'ann'; name.dispatchEvent(new Event('change'))")
        self.wait(people + ".includes('ann')", "they have another name")
        self.send_as_client(3, "bob joins #lobby")
        self.send_as_client(3, "bob tells #lobby look at https://example.org/a?b=c, <b>ann</b>")
        self.wait(lines % "'<b>ann</b>'", "bob is heard")
        self.assertEqual(self.browser.run("return document.querySelector('#lines a').href"), "https://example.org/a?b=c")
        self.assertEqual(self.browser.run("return document.querySelectorAll('#lines .said b').length"), 0)
        self.send_as_client(3, "bob tells #other elsewhere")
        self.wait("document.querySelector('#rooms em')?.textContent === '1'", "a room has something unread")
        self.browser.type("#my-words", "hello bob\ue007")
        self.wait(lines % "'hello bob'", "ann is heard")
        self.screenshot("chat")
        ask(self.grid.address, "do", b"kill 3")
        self.wait(lines % "'server 3 is down'", "bob has left, and why")
        at = self.browser.run("return document.getElementById('entrance').value")
        ask(self.grid.address, "do", b"kill " + at.encode())
        self.wait("document.getElementById('entrance').value !== '%s'" % at, "ann is on another server")
        self.wait("document.querySelector('#rooms em')?.textContent === '1'", "the other room is still unread")
        self.browser.type("#my-words", "still here\ue007")
        self.wait(lines % "'still here'", "ann is heard there")
        self.wait(people + ".includes('ann')", "ann is here")
        self.assertFalse(self.browser.run("return document.querySelector('#lines .gap')"), "that server has the whole history")
        self.browser.click("#tab-grid")

    def test_rooms_continue_on_another_server(self):
        script = (pathlib.Path(__file__).resolve().parents[2] / "cli/up/src/page/rooms.js").read_text(encoding="utf-8")
        found = self.browser.run(script + """
            const connect = (earlier, texts) => {
              const rooms = new Rooms();
              for (const text of texts) rooms.delivered(0, text, true);
              rooms.follow(earlier);
              return rooms;
            };
            const ago = (minutes, words) => `${new Date(Date.now() - minutes * 60_000).toISOString()} ${words}`;
            const log = [ago(40, "bob joins #lobby"), ago(1, "bob tells #lobby hi"), ...Array.from({ length: 3000 }, (_, i) => `${i}`)];
            const short = connect(new Rooms(), log.slice(-9)), rooms = connect(short, [...log, "new"]);
            rooms.forget();
            const { people, unread, lines } = rooms.enter(LOBBY);
            return [people.size, unread, lines.slice(-2).map(({ said }) => said)];""")
        self.assertEqual(found, [1, 1, ["2999", "new"]])

    def test_texts_are_parsed_as_specified(self):
        folder = pathlib.Path(__file__).resolve().parents[2]
        vectors = json.loads((folder / "cli/rooms/tests/vectors.json").read_text(encoding="utf-8"))
        script = (folder / "cli/up/src/page/rooms.js").read_text(encoding="utf-8")
        found = self.browser.run(script + "; return %s.map(parseText)" % json.dumps([one["text"] for one in vectors]))
        for vector, meaning in zip(vectors, found):
            expected = None if "plain" in vector else {name: value for name, value in vector.items() if name != "text"}
            self.assertEqual(meaning, expected, vector)

    def test_accessibility_and_small_screens(self):
        for name, width, height, scheme in [
                ("wide", 1280, 900, "light"), ("wide-dark", 1280, 900, "dark"), ("phone", 390, 844, "light"), ("phone-dark", 390, 844, "dark")]:
            self.browser.set_color_scheme(scheme)
            self.browser.call("POST", "/window/rect", {"width": width, "height": height})
            for view in ["chat", "grid"]:
                self.browser.click("#tab-" + view)
                self.assertLessEqual(self.browser.run("return document.documentElement.scrollWidth - innerWidth"), 0, name)
                self.screenshot("%s-%s" % (name, view))
                if width == 390:
                    # One can type without scrolling.
                    self.assertLess(self.browser.run("return document.querySelector('%s').getBoundingClientRect().bottom" % (
                        "#speak" if view == "grid" else "#tell")), height, name)
                if AXE:
                    self.browser.run(pathlib.Path(AXE).read_text(encoding="utf-8"))
                    found = self.browser.call("POST", "/execute/async", {"args": [], "script": """
                        const done = arguments[0];
                        axe.run().then(({ violations }) => done(violations.map(({ id, nodes }) => [id, nodes.map((node) => node.html)])));"""})
                    self.assertEqual(found, [], (name, view))
        self.browser.set_color_scheme("light")


class OnSmol(PageTest):
    runtime = "smol"
    test_server_buttons = Page.test_server_buttons
    test_one_direction_of_a_link_is_cut_and_slowed = Page.test_one_direction_of_a_link_is_cut_and_slowed
    test_the_actions_form_a_valid_plan = Page.test_the_actions_form_a_valid_plan


class OtherProtocols(unittest.TestCase):
    def test_the_leader_is_marked_and_takes_commands(self):
        everywhere = "[...document.querySelectorAll('.log')].filter((log) => log.textContent.includes('%s')).length === 3"
        with Browser() as browser:
            for options, command, shown in [
                    (["--protocol", "paxos"], "hello", everywhere % "hello"),
                    (["--protocol", "commit"], "add song url", everywhere % "add song url"),
                    (["--protocol", "kv"], "put key value", "document.getElementById('events').textContent.includes('ok')"),
                    (["--order", "total"], "hello", everywhere % "hello")]:
                grid = Grid("3", *options)
                self.addCleanup(grid.end)
                browser.open(grid.address)
                browser.until("return [...document.querySelectorAll('#servers button')].some((one) => one.title.includes(', leads: '))",
                              "a leader with %s" % options)
                browser.run("document.getElementById('words').value = '%s'" % command)
                browser.click("#speak button")
                browser.until("return " + shown, "%s with %s" % (command, options))
                if options[0] == "--protocol":
                    self.assertIn("note protocol %s\n" % options[1], ask(grid.address, "plan")[1])
                if "paxos" in options:
                    browser.until("return document.getElementById('meanings').textContent.includes('p2bacc')", "its messages are explained")
                    for server in range(2):
                        ask(grid.address, "do", b"kill %d" % server)
                    browser.until("return document.getElementById('majority').textContent.includes('1 of 3')", "it lacks a majority")
                if "commit" in options:
                    browser.type("#words", "add song\ue007")
                    browser.until("return document.querySelector('#notice.error')?.textContent && document.getElementById('words').value === 'add song'",
                                  "the page shows the error, and the text can be corrected")


class Foreign(unittest.TestCase):
    """Servers that others wrote, which know the lab's commands only."""

    def test_servers_in_any_language_are_shown(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        root = pathlib.Path(folder.name)
        (root / "server.py").symlink_to(pathlib.Path(__file__).resolve().parents[1] / "support/foreign/foreign.py")
        for name, line in [("build", "touch built"), (
                "process", 'test -e built && echo "server $1 begins" && (setsid sleep 600 &) && python3 server.py "$@"')]:
            (root / name).write_text("#!/bin/sh\n%s\n" % line)
            (root / name).chmod(0o755)
        grid = Grid("3", "--servers", folder.name)
        self.addCleanup(grid.process.kill)
        with Browser() as browser:
            def wait(script, what):
                browser.until("return " + script, what)

            def wait_logs(text, count):
                wait(PageTest.count_logs(text) + " === %d" % count, text)

            def wait_links(suspected):
                wait("document.querySelectorAll('#links-of i.suspected').length === %d" % suspected, "server 0 suspects %d" % suspected)

            browser.open(grid.address)
            wait("document.querySelectorAll('#servers .up').length === 3", "all are up")
            wait_links(0)
            wait("document.getElementById('events').textContent.includes('server 2 begins')", "what they print is shown")
            browser.type("#words", "hello, all\ue007")
            wait_logs("0hello, all", 3)
            browser.click("#links-of button")
            wait_links(1)
            browser.type("#words", "not to 1\ue007")
            wait_logs("not to 1", 2)
            browser.click("#heal")
            wait_links(0)
            # Other clients can connect too.
            address = browser.run("return document.getElementById('who-state').textContent.match(/127.0.0.1:(\\d+)/)[1]")
            with socket.create_connection(("127.0.0.1", int(address)), TIMEOUT) as client:
                client.sendall(b"alive\n")
                self.assertEqual(client.makefile().readline(), "alive 0,1,2\n")
            browser.click("#actions [data-do=kill]")
            wait("document.querySelectorAll('#servers .down').length === 1", "one is down")
            browser.click("#actions [data-do=restart]")
            wait_links(0)
        processes = grid.servers()
        self.assertGreaterEqual(len(processes), 6, "each server has left a process behind")
        self.assertEqual(grid.end(), 0)
        self.assertEqual([pid for pid in processes if pathlib.Path("/proc/%d" % pid).exists()], [])

    def test_later_labs_are_shown(self):
        for lab, text, where, shown, count in [("paxos", "hello", ".log", "hello", 3), ("commit", "add song url", "#events", "ack commit", 1)]:
            with self.subTest(lab), tempfile.TemporaryDirectory() as folder:
                process = pathlib.Path(folder) / "process"
                process.write_text('#!/bin/sh\nexec "%s" serve --protocol "$CHATROOM_PROTOCOL" --state state "$@"\n' % BINARY)
                process.chmod(0o755)
                grid = Grid("3", "--servers", folder, "--protocol", lab)
                self.addCleanup(grid.process.kill)
                with Browser() as browser:
                    browser.open(grid.address)
                    browser.until("return document.querySelectorAll('#servers .up').length === 3", "all are up")
                    browser.type("#words", text + "\ue007")
                    browser.until("return [...document.querySelectorAll('%s')].filter((it) => it.textContent.includes('%s')).length === %d"
                                  % (where, shown, count), "the text takes effect")
                self.assertEqual(grid.end(), 0)

    def test_errors_name_the_program(self):
        with tempfile.TemporaryDirectory() as folder:
            process = pathlib.Path(folder) / "process"
            for content, mode, error in [(None, 0, "No such file"), ("#!/bin/sh\n", 0o644, "not executable"), ("#!/bin/sh\r\n", 0o755, "CR LF")]:
                if content:
                    process.write_bytes(content.encode())
                    process.chmod(mode)
                done = subprocess.run([BINARY, "up", "--servers", folder], capture_output=True, text=True,
                                      timeout=TIMEOUT, check=False)
                self.assertEqual(done.returncode, 1)
                self.assertRegex(done.stderr, "process: .*" + error)


class ExternalGrid(unittest.TestCase):
    """Grids that `chatroom up` did not start."""

    def setUp(self):
        self.servers = Servers(3, BINARY)
        self.addCleanup(self.servers.close)
        self.folder = self.servers.folder
        self.browser = Browser().__enter__()
        self.addCleanup(self.browser.__exit__)

    def serve(self, server):
        self.servers.start(server, "--record", "%d.chatrec" % server)
        return self.servers.processes[server]

    def show(self, *options):
        grid = Grid(*options)
        self.addCleanup(grid.end)
        self.browser.open(grid.address)
        self.browser.until("return document.body.dataset.ready", "the page is ready")
        return grid

    def wait(self, script, what):
        return self.browser.until("return " + script, what)

    def wait_state(self, server, word):
        self.wait("document.querySelector('#servers button:nth-child(%d)').title.includes(': %s')" % (server + 1, word), "%d is %s" % (server, word))

    def logged(self, text, count):
        self.wait("[...document.querySelectorAll('.log')].filter((log) => log.textContent.includes('%s')).length === %d" % (text, count), text)

    def buttons(self):
        """Returns the controls on the page that change something."""
        return self.browser.run("return [...document.querySelectorAll('[data-may], #peers button')].filter((one) => one.offsetParent).map((one) => one.id || one.dataset.do)")

    def test_an_external_grid_and_its_recordings_are_shown(self):
        self.servers.write()
        servers = [self.serve(id) for id in range(3)]
        grid = self.show("--grid", self.servers.file)
        for server in range(3):
            self.wait_state(server, "up")
        self.assertIn("· test", self.browser.run("return document.getElementById('about').textContent"))
        self.assertEqual(self.buttons(), ["speak"])
        self.browser.type("#words", "hello office\ue007")
        self.logged("hello office", 3)
        for word in ["kill 0", "stop 0", "cut 0 1", "heal"]:
            self.assertEqual(ask(grid.address, "do", word.encode())[0], 409, word)
        servers[1].send_signal(signal.SIGSTOP)
        self.wait_state(1, "stopped")
        servers[1].send_signal(signal.SIGCONT)
        self.wait_state(1, "up")
        servers[2].kill()
        self.wait_state(2, "down")
        self.wait("document.querySelector('#links-of tr:last-child td').textContent === 'suspected'", "the others have seen it")
        servers[2].wait()
        # An existing recording is never overwritten.
        (self.folder / "2.chatrec").rename(self.folder / "2.first")
        self.serve(2)
        self.wait_state(2, "up")
        self.assertEqual(grid.end(), 0)
        for server in servers[:2]:
            server.terminate()
            server.wait()

        self.show("--recording", *(str(self.folder / name) for name in ["0.chatrec", "1.chatrec", "2.first"]))
        self.assertEqual(self.buttons(), [])
        self.seek("max")
        self.logged("hello office", 3)
        self.wait_state(2, "down")
        self.assertEqual(self.browser.console_errors(), [])

    def seek(self, where):
        self.browser.run("const range = document.getElementById('moment'); range.value = range.%s; range.dispatchEvent(new Event('input'))" % where)

    def test_a_simulated_run_is_shown(self):
        plan, trace = self.folder / "run.plan", self.folder / "run.json"
        for protocol, seed, log in [("chat", "3", "m1"), ("paxos", "4", r"^w\d+$"), ("commit", "3", "add"), ("kv", "3", r"^put \S+ \S+$")]:
            subprocess.run([BINARY, "sim", "run", "--seed", seed, "--profile", "crash", "--protocol", protocol, "--output", plan],
                           check=True, stdout=subprocess.DEVNULL, cwd=self.folder)
            with trace.open("w") as file:
                subprocess.run([BINARY, "sim", "trace", "--protocol", protocol, "--format", "json", plan], check=True, stdout=file)
            grid = self.show("--recording", str(trace))
            self.assertIn(protocol, self.browser.run("return document.getElementById('about').textContent"))
            self.wait("Number(document.getElementById('moment').value) > 500", "it plays")
            self.seek("max")
            self.wait("[...document.querySelectorAll('.log .said')].some((entry) => /%s/.test(entry.textContent))" % log, "its logs are those of the servers")
            self.assertEqual(grid.end(), 0)


class Reload(unittest.TestCase):
    def test_the_page_of_a_recording_can_be_reloaded_often(self):
        plan = pathlib.Path(__file__).resolve().parents[2] / "docs/exercises/answer-first.plan"
        with tempfile.NamedTemporaryFile("w", suffix=".json") as trace:
            subprocess.run([BINARY, "sim", "trace", plan, "--format", "json"], check=True, stdout=trace)
            grid = Grid("--recording", trace.name)
        self.addCleanup(grid.end)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for _ in range(100):
            opener.open(grid.address + "frames", timeout=TIMEOUT).close()
        self.assertEqual(ask(grid.address)[0], 200)
        with opener.open(urllib.request.Request(grid.address, method="HEAD"), timeout=TIMEOUT) as reply:
            self.assertEqual((reply.status, reply.headers.get_content_type()), (200, "text/html"))


class End(unittest.TestCase):
    def test_every_signal_stops_all_servers(self):
        # Otherwise `nohup` makes the server ignore it.
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        for how in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
            grid = Grid("3")
            servers = grid.servers()
            self.assertEqual(len(servers), 3)
            # Servers that are stopped must end too.
            os.kill(servers[1], signal.SIGSTOP)
            self.assertEqual(grid.end(how), 0)
            self.assertEqual([pid for pid in servers if pathlib.Path("/proc/%d" % pid).exists()], [])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
