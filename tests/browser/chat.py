"""Tests the chat on the page of `chatroom up`: names, commands and gaps. Usage: `chat.py BINARY [SHOTS]`."""

import json
import pathlib
import sys
import unittest

from driver import KEYS, Browser
from up import SHOTS, Grid, ask

ROOT = pathlib.Path(__file__).resolve().parents[2]


class Chat(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.browser = Browser().__enter__()
        cls.addClassCleanup(cls.browser.__exit__)

    def tearDown(self):
        self.assertEqual([line for line in self.browser.console_errors() if "Uncaught" in line], [])
        self.browser.call("DELETE", "/cookie")

    def start(self, servers, name="guest"):
        self.grid = Grid(str(servers))
        self.addCleanup(self.grid.end)
        self.open(name)

    def open(self, name):
        self.browser.open(self.grid.address)
        self.browser.until("return document.body.dataset.ready", "the page is ready")
        self.browser.click("#tab-chat")
        self.wait("#people", name)

    def wait(self, selector, text):
        self.browser.until("return document.querySelector(%r)?.textContent.includes(%r)" % (selector, text), text)

    def texts(self, selector):
        return self.browser.run("return [...document.querySelectorAll(%r)].map((one) => one.textContent)" % selector)

    def type(self, line):
        self.browser.type("#my-words", line + KEYS["enter"])

    def say(self, text):
        self.type(text)
        self.wait("#lines", text)

    def rename(self, name):
        self.type("/nick " + name)
        self.browser.until("return document.getElementById('my-name').value === %r" % name, "the name has changed")
        self.wait("#people", name)

    def test_the_name_survives_a_reload_and_a_new_grid(self):
        self.start(1)
        self.rename("ann")
        self.open("ann")
        self.assertEqual(self.browser.run("return document.getElementById('my-name').value"), "ann")
        self.start(1, "ann")

    def test_two_tabs_can_be_two_people(self):
        self.start(1)
        self.rename("ann")
        first = self.browser.call("GET", "/window")
        self.browser.call("POST", "/window", self.browser.call("POST", "/window/new", {}))
        self.open("ann")
        self.rename("bob")
        self.wait("#people", "ann")
        self.browser.call("DELETE", "/window")
        self.browser.call("POST", "/window", {"handle": first})
        self.open("ann")
        self.assertEqual(self.browser.run("return document.getElementById('my-name').value"), "ann")

    def test_commands_are_not_posted(self):
        self.start(1)
        self.rename("ann")
        for line, selector, expected in [
            ("/help", "#lines", "/join ROOM"),
            ("/leave", "#lines", "your last room"),
            ("/join no room", "#notice", "A room is"),
            ("/nick 9", "#notice", "A name is"),
            ("/me", "#lines", "needs a text"),
            ("/jion rust", "#lines", "Not sent: /jion rust"),
            ("/who", "#lines", "1 here: ann"),
            ("/join Rust", "#room-name", "#rust"),
            ("in rust", "#lines", "in rust"),
            ("/rooms", "#lines", "#lobby (1), #rust (1)"),
            ("/leave", "#room-name", "#lobby"),
            ("/me waves", "#lines", "waves"),
            ("//usr/bin", "#lines", "/usr/bin"),
            ("/quit bye", "#lines", "You have left"),
        ]:
            self.type(line)
            self.wait(selector, expected)
        self.browser.click("#tab-grid")
        self.wait(".log", "ann quits")
        self.assertEqual([text for text in self.texts(".log .said") if "ann:" in text], ["ann: in rust", "ann: /usr/bin"])
        self.wait(".log", "ann leaves #rust")
        self.browser.click("#tab-chat")
        self.say("back again")
        if SHOTS:
            self.browser.screenshot(SHOTS / "chat-commands.png")

    def test_a_restart_leaves_a_mark_that_stays_in_place(self):
        self.start(1)
        self.say("before")
        ask(self.grid.address, "do", b"restart 0")
        self.wait("#lines .gap", "may be missing")
        self.say("after")
        # This reconnection misses nothing.
        self.type("/quit")
        self.say("later")
        lines = self.texts("#lines li:not(.aside) .said")
        self.assertEqual([line.split()[-1] for line in lines], ["before", "missing", "after", "later"])
        if SHOTS:
            self.browser.screenshot(SHOTS / "chat-gap.png")
        self.type("/join new")
        self.wait("#room-name", "#new")
        self.assertEqual(len(self.texts("#lines .gap")), 1)

    def test_an_outage_and_its_undelivered_messages_are_shown(self):
        for stop, resume in [(b"kill", b"restart"), (b"stop", b"continue")]:
            self.start(2)
            self.assertEqual(self.texts("#delivery"), [""])
            for server in [b" 0", b" 1"]:
                ask(self.grid.address, "do", stop + server)
            self.type("anybody there?")
            self.wait("#delivery", "no server answers, 1 undelivered")
            self.type("<b>hello</b>")
            self.wait("#delivery", "no server answers, 2 undelivered")
            self.assertEqual(self.texts("#undelivered .said"), ["anybody there?", "<b>hello</b>"])
            if SHOTS:
                self.browser.screenshot(SHOTS / "chat-outage.png")
            ask(self.grid.address, "do", resume + b" 1")
            self.wait("#lines", "<b>hello</b>")
            self.assertEqual(self.texts("#lines li:not(.aside, .gap) .said"), ["anybody there?", "<b>hello</b>"])
            self.assertEqual(self.texts("#delivery, #undelivered"), ["", ""])

    def test_a_web_socket_closes_cleanly(self):
        self.start(1)
        self.browser.run("""
            const socket = new WebSocket(new URL("frames", location.href.replace(/^http/, "ws")));
            socket.onopen = () => { socket.send("ignored"); socket.close(4000, "done"); };
            socket.onclose = ({ wasClean, code, reason }) => { window.closedAs = [wasClean, code, reason]; };""")
        self.browser.until("return window.closedAs", "the socket is closed")
        self.assertEqual(self.browser.run("return window.closedAs"), [True, 4000, "done"])

    def test_replays_are_judged_as_specified(self):
        cases = json.loads((ROOT / "cli/rooms/tests/replays.json").read_text(encoding="utf-8"))
        script = "".join((ROOT / "cli/up/src/page" / name).read_text(encoding="utf-8") for name in ["rooms.js", "continuity.js"])
        for case in cases:
            found = self.browser.run(script + """
                const continuity = new Continuity();
                return %s.map((lines) => {
                  continuity.beginReplay();
                  lines.forEach((line) => continuity.push(line));
                  return continuity.endReplay() !== null;
                });""" % json.dumps([case["before"], case["replay"]]))
            self.assertEqual(found, [False, case["gap"]], case["name"])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
