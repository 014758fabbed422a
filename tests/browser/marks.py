"""Compares the marks in the page's logs with each server's own `get`, after faults: `marks.py BINARY [SHOTS]`.

SEEDS lists the seeds of the generated faults, separated by commas."""

from __future__ import annotations

import os
import random
import socket
import sys
import time
import unittest
from collections import Counter
from collections.abc import Callable

from driver import KEYS, TIMEOUT, Browser
from up import SHOTS, Grid, ask

SEEDS = [int(seed) for seed in os.environ.get("SEEDS", "1,2").split(",")]
SERVERS = range(3)
# The number of rows that the page shows.
ROWS = 40
COLUMNS = """return [...document.querySelectorAll(".log")].map((log) =>
    [...log.querySelectorAll("li")].map((cell) => [cell.lastChild.textContent, cell.className]))"""


def eventually(check: Callable[[], object]) -> None:
    """Repeats a check until it passes, since the page follows the servers with a delay."""
    end = time.monotonic() + TIMEOUT
    while True:
        try:
            check()
            return
        except (AssertionError, OSError):
            if time.monotonic() > end:
                raise
        time.sleep(0.05)


class Chat(unittest.TestCase):
    options = ("--order", "fifo")
    get = "get"
    # Few texts, so that they repeat, and ones that look like commands or lists.
    texts: tuple[str, ...] = ("a", "b", "a,b", "crash")
    browser: Browser

    @classmethod
    def setUpClass(cls) -> None:
        cls.browser = Browser().__enter__()
        cls.addClassCleanup(cls.browser.__exit__)
        cls.browser.call("POST", "/goog/cdp/execute", {"cmd": "Emulation.setDeviceMetricsOverride", "params": {
            "width": 1280, "height": 800, "deviceScaleFactor": 1, "mobile": False}})

    def setUp(self) -> None:
        self.grid = Grid("3", *self.options)
        self.addCleanup(self.grid.end)
        self.browser.open(self.grid.address)
        self.browser.until("return document.body.dataset.ready", "the page is ready")
        self.ports = []
        for server in SERVERS:
            self.browser.press(str(server))
            self.browser.until(f"return document.getElementById('who-name').textContent === 'Server {server}'", "a choice")
            self.ports.append(int(self.browser.run("return document.getElementById('who-state').textContent.match(/:(\\d+)/)[1]")))
        self.said: Counter[str] = Counter()
        self.heal()

    def tearDown(self) -> None:
        self.assertEqual([line for line in self.browser.console_errors() if "Uncaught" in line], [])

    def screenshot(self, name: str) -> None:
        if SHOTS:
            self.browser.screenshot(SHOTS / f"marks-{type(self).__name__.lower()}-{name}.png")

    def request(self, server: int, line: str) -> str:
        with socket.create_connection(("127.0.0.1", self.ports[server]), TIMEOUT) as client, client.makefile() as replies:
            client.sendall(f"{line}\n".encode())
            reply = next((each for each in replies if not each.startswith(("ack ", "coordinator "))), None)
        assert reply, f"server {server} has closed the connection"
        return reply.rstrip("\n").partition(" ")[2]

    def log(self, server: int) -> Counter[str]:
        """Counts the parts between commas, since the reply does not show where a message ends."""
        return Counter(filter(None, self.request(server, self.get).split(",")))

    def do(self, line: str) -> None:
        # An action may be impossible, such as killing a dead server.
        self.assertIn(ask(self.grid.address, "do", line.encode())[0], (200, 409))

    def say(self, server: int, text: str) -> None:
        self.said[text] += 1
        self.do(f"say {server} {text}")

    def isolate(self, server: int) -> None:
        for other in set(SERVERS) - {server}:
            self.do(f"cut {server} {other}")
            self.do(f"cut {other} {server}")

    def heal(self) -> None:
        self.do("heal")
        eventually(lambda: self.assertEqual([self.request(server, "alive") for server in SERVERS], ["0,1,2"] * 3))

    def say_to_all(self, server: int, text: str) -> None:
        """Says a text in a whole grid, and checks that its row is complete."""
        part = text.split(",")[0]
        before = [self.log(each)[part] for each in SERVERS]
        self.say(server, text)
        eventually(lambda: self.assertTrue(all(self.log(each)[part] > before[each] for each in SERVERS)))

        def is_complete() -> None:
            self.compare()
            rows = [row for row in zip(*self.browser.run(COLUMNS)) if row[0][0] == text]
            self.assertTrue(rows and all(mark != "missing" for _, mark in rows[-1]), rows)
        eventually(is_complete)

    def compare(self, *unreachable: int) -> None:
        columns = self.browser.run(COLUMNS)
        for server in set(SERVERS) - set(unreachable):
            self.compare_column(server, columns[server])

    def compare_column(self, server: int, cells: list[list[str]]) -> None:
        log, where = self.log(server), f"server {server}: {cells}"
        self.assertLessEqual({text for text, _ in cells}, set(self.said), where)
        shown = Counter(part for text, mark in cells if mark != "missing" for part in text.split(","))
        self.assertEqual(shown, log if len(cells) < ROWS else log & shown, where)
        missing = {text for text, mark in cells if mark == "missing" and text not in self.texts}
        self.assertEqual(missing & set(log), set(), where)

    def burst(self, server: int, count: int) -> None:
        for _ in range(count):
            self.say(server, f"m{len(self.said)}")

    def test_a_restart(self) -> None:
        for text in self.texts:
            self.say_to_all(0, text)
        self.do("restart 2")
        self.heal()
        self.say_to_all(2, self.texts[0])
        self.screenshot("restart")

    def test_a_long_partition(self) -> None:
        self.isolate(2)
        self.burst(2, 10)
        self.burst(0, 65)
        self.burst(2, 10)
        eventually(self.compare)
        self.screenshot("partition")
        self.heal()
        self.say_to_all(1, self.texts[0])

    def test_a_text_is_said_again_after_it_was_lost(self) -> None:
        for restarted in (2, 0):
            self.isolate(2)
            eventually(lambda: self.assertEqual(self.request(2, "alive") + self.request(0, "alive"), "20,1"))
            self.say(2, self.texts[0])
            eventually(self.compare)
            self.do(f"restart {restarted}")
            self.heal()
            self.say_to_all(2, self.texts[0])

    def test_generated_faults(self) -> None:
        for seed in SEEDS:
            generator, dead, stopped = random.Random(seed), set(), set()
            for step in range(40):
                server, other = generator.sample(SERVERS, 2)
                action = generator.choice(["say"] * 6 + ["isolate", "cut", "restart", "kill", "stop", "heal"])
                print(f"{type(self).__name__}, seed {seed}, step {step}: {action} {server}")
                if action == "say":
                    self.say(server, generator.choice(self.texts))
                elif action == "isolate":
                    self.isolate(server)
                elif action == "cut":
                    self.do(f"cut {server} {other}")
                elif action == "heal":
                    self.heal()
                    dead, stopped = set(), set()
                    self.say_to_all(server, generator.choice(self.texts))
                else:
                    self.do(f"{action} {server}")
                    (stopped if action == "stop" else dead).add(server)
                    if action == "restart":
                        dead, stopped = dead - {server}, stopped - {server}
                eventually(lambda: self.compare(*dead, *stopped))  # noqa: B023
            self.screenshot(f"seed-{seed}")
            self.heal()
            self.say_to_all(0, self.texts[0])

    def test_a_double_click_sends_once_and_the_text_waits_for_a_stopped_server(self) -> None:
        unread, text = "return document.getElementById('unread').textContent", self.texts[0]
        self.do("stop 2")
        self.said[text] += 1
        self.browser.type("#words", text)
        self.browser.run("const button = document.querySelector('#speak button'); button.click(); button.click()")
        self.browser.until(unread, "the page shows what waits")
        self.browser.type("#words", self.texts[1] + KEYS["enter"])
        self.said[self.texts[1]] += 1
        eventually(lambda: self.assertEqual(self.browser.run(unread), f"Waiting for stopped server 2: “{text}”, “{self.texts[1]}”"))
        self.screenshot("waiting")
        self.heal()
        self.browser.until(unread + " === ''", "nothing waits")
        eventually(self.compare)


class TotalOrder(Chat):
    options = ("--order", "total")


class Paxos(Chat):
    options = ("--protocol", "paxos")
    get = "get chatLog"


class Commit(Chat):
    options = ("--protocol", "commit")
    texts = ("add a one", "add a,b server=0", "add a two", "delete a", "add crash url")

    def burst(self, server: int, count: int) -> None:
        for _ in range(count):
            self.say(server, f"add s{len(self.said)} url")

    def say_to_all(self, server: int, text: str) -> None:
        _, song, url, *_ = [*text.split(), "NONE"]

        def is_committed() -> None:
            # A transaction is aborted while the members change.
            if any(self.request(each, f"get {song}") != url for each in SERVERS):
                self.say(server, text)
                self.fail(f"{text} is not committed")
        eventually(is_committed)
        eventually(self.compare)

    def compare_column(self, server: int, cells: list[list[str]]) -> None:
        """The commits that a column shows must add up to the server's playlist, and no missing one may show in it."""
        where = f"server {server}: {cells}"
        shown = {text.split()[1]: "NONE" for text in self.said if len(cells) < ROWS}
        for text, mark in cells:
            if text.startswith("commit "):
                song, url, *_ = [*text.split()[3:], "NONE"]
                if mark == "missing":
                    self.assertNotEqual(self.request(server, f"get {song}"), url, where)
                else:
                    shown[song] = url
        self.assertEqual(shown, {song: self.request(server, f"get {song}") for song in shown}, where)


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2, buffer=True)
