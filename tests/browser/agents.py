"""Uses the page of `chatroom up` on grids with agents: `agents.py BINARY [SHOTS]`, with AXE as for up.py."""

import json
import pathlib
import re
import subprocess
import sys
import tempfile
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tests/support/kit"))

from driver import TIMEOUT, Browser
from kit import Servers
from up import AXE, BINARY, SHOTS, Grid, ask

# The cells of each hop, and the replicas in each box.
WAY = "[...document.querySelectorAll('#way tbody tr')].map((row) => [...row.cells].map((cell) => cell.textContent))"
BOXES = "[...document.querySelectorAll('.box')].map((box) => [...box.querySelectorAll('.replica')].map((one) => one.firstChild.data.replace('★ ', '')))"


class Agents(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.browser = Browser().__enter__()
        cls.addClassCleanup(cls.browser.__exit__)

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def show(self, *options):
        self.grid = Grid(*options)
        self.addCleanup(self.grid.end)
        self.addCleanup(self.browser.open, "about:blank")
        self.browser.open(self.grid.address)
        self.wait("document.querySelector('#tree')?.textContent.includes('version 1') && !document.querySelector('.headless')", "all groups have leaders")
        self.wait("document.querySelectorAll('.box.up').length === 3", "all servers are ready and traced")

    def wait(self, script, what):
        return self.browser.until("return " + script, what)

    def text(self, id):
        return self.browser.run("return document.getElementById('%s').textContent" % id)

    def wait_text(self, id, words):
        self.wait("document.getElementById('%s').textContent.includes(%s)" % (id, json.dumps(words)), "#%s says %s" % (id, words))

    def press(self, key):
        """Presses a button by the keyboard."""
        button = "document.querySelector('[data-key=\"%s\"]')" % key
        self.wait("(%s?.focus(), document.activeElement === %s)" % (button, button), key)
        self.browser.press("enter")

    def hosts(self, group):
        return [id for id, replicas in enumerate(self.browser.run("return " + BOXES)) if group in replicas]

    def ask(self, agent, message, server=0):
        self.browser.run("document.getElementById('ask-agent').value = '%s'; document.getElementById('ask-server').value = %d" % (agent, server))
        self.browser.type("#ask-words", message + "\ue007")
        self.wait("!document.getElementById('ask-words').value", "the message is sent")

    def apply(self, step, version):
        self.wait_text("change", step)
        self.press("apply")
        self.wait("document.querySelector('#change .done')", "the change is done")
        self.wait_text("tree", "version %d" % version)

    def screenshot(self, name):
        if SHOTS:
            SHOTS.mkdir(parents=True, exist_ok=True)
            self.browser.screenshot(SHOTS / ("agents-%s.png" % name))

    def simulate(self, command):
        plan = self.folder / "up.plan"
        plan.write_text(ask(self.grid.address, "plan")[1])
        return subprocess.run([BINARY, "sim", *command, plan], capture_output=True, text=True, timeout=TIMEOUT, check=False).stdout

    def test_a_grid_of_own_agents_shows_its_boxes_and_the_way_of_a_request(self):
        servers = Servers(3, BINARY.parent / "examples/shop")
        self.addCleanup(servers.close)
        servers.file.write_text((pathlib.Path(__file__).resolve().parents[2] / "examples/shop/shop.toml").read_text().replace("127.0.0.1", servers.host))
        servers.start_all("--state", "state", "--log", "off")
        self.show("--grid", servers.file)
        self.assertEqual(self.browser.run("return " + BOXES), [["till", "stock/0", "stock/1", "stock/2", "stock/3", "receipts"]] * 3)
        self.assertRegex(self.text("tree"), "^shop .*till.*sends to receipts, stock.*type stock · 3 voters · 4 shardsstock/0on .*★")
        self.ask("stock", "add <i>tea</i> 1")
        self.wait_text("answer", "1 <i>tea</i>")
        self.ask("till", "buy <i>tea</i>", 1)
        self.wait_text("way", "receipts → till")
        self.wait_text("way", "answer → client")
        way = self.browser.run("return " + WAY)
        self.assertEqual([(re.sub(r"/\d", "", row[1]), row[3]) for row in way], [
            ("client → till", "buy <i>tea</i>"), ("till → stock", "take <i>tea</i>"), ("stock → till", "took <i>tea</i>"),
            ("till → receipts", "put 1 <i>tea</i>"), ("receipts → till", "ok"), ("answer → client", "receipt 1: <i>tea</i>, come again")])
        self.assertGreater(sum(float(row[4].removesuffix(" ms")) for row in way), 0)
        self.assertEqual(self.browser.run("return document.querySelectorAll('.replica i').length"), 5)
        self.screenshot("way")
        # The page may learn of an earlier request after it has sent another, so it shows the newest.
        ask(self.grid.address, "do", b"ask 2 stock add jam 1")
        self.wait_text("way", "add jam 1")
        self.press("request 0")
        self.wait(WAY + ".length === 2", "the first request is selected")
        # This page may only speak.
        self.assertEqual(ask(self.grid.address, "do", b"split stock"), (409, "this page is not allowed to change"))
        self.assertEqual(self.browser.run("return document.querySelectorAll('#tree button, #boxes button').length"), 0)
        self.assertEqual(self.browser.console_errors(), [])

    def test_other_news_of_a_server_is_not_shown_as_its_answer(self):
        self.show("3", "--protocol", "agents")
        self.assertLess(ask(self.grid.address, "do", b"stop 0")[0], 300)
        self.ask("till", "dance")
        # The page hears that the server continues before it hears the reply.
        self.assertLess(ask(self.grid.address, "do", b"continue 0")[0], 300)
        self.wait_text("answer", "error ")

    def test_agents_are_changed_under_the_eyes_of_the_judge(self):
        self.show("3", "--protocol", "agents")
        [first] = self.hosts("ledger")
        second = (first + 1) % 3
        # Points instead of elements, which the page replaces whenever a leader changes.
        start, end = self.browser.run("""return ['[data-key="replica ledger %d"]', '.box[data-server="%d"] h3']
            .map((selector) => document.querySelector(selector).getBoundingClientRect())
            .map(({ x, y, width, height }) => ({ x: Math.round(x + width / 2), y: Math.round(y + height / 2) }))""" % (first, second))
        self.browser.call("POST", "/actions", {"actions": [{"type": "pointer", "id": "mouse", "actions": [
            {"type": "pointerMove", **start}, {"type": "pointerDown", "button": 0},
            {"type": "pointerMove", **end}, {"type": "pointerUp", "button": 0}]}]})
        self.apply("move ledger from server %d to server %d" % (first, second), 4)
        self.assertEqual(self.hosts("ledger"), [second])
        self.press("replica ledger %d" % second)
        self.screenshot("held")
        self.press("here %d" % first)
        self.wait_text("change", "to server %d" % first)
        self.press("cancel")
        self.wait("document.getElementById('change').hidden", "the change is cancelled")
        self.press("split stock")
        self.apply("split stock from 2 to 4 shards", 7)
        self.assertEqual(self.hosts("stock/3"), [0, 1, 2])
        # Without the only replica, requests and the change wait.
        self.press("power %d" % second)
        self.wait("document.querySelector('.box.down') && document.querySelector('#waiting li')", "requests wait")
        self.press("replicate ledger")
        self.wait_text("change", "to servers 0, 1, 2")
        self.press("apply")
        self.wait_text("change", "without a link to server %d" % second)
        self.screenshot("waiting")
        self.press("power %d" % second)
        self.wait("document.querySelector('#change .done')", "the change is done")
        self.assertEqual(self.hosts("ledger"), [0, 1, 2])
        self.wait("Number(document.getElementById('explained').textContent.replace(',', '')) > 50", "the judge counts")
        self.assertEqual(self.text("violation"), "")
        self.assertIn("no violation", self.simulate(["replay"]))
        for line, error in [("replicate ledger", "in each zone already"), ("move till 0 1", "already"), ("split nobody", "no agent"), ("apply 1", "no decision")]:
            self.assertIn(error, ask(self.grid.address, "do", line.encode())[1])
        self.assertEqual(self.browser.console_errors(), [])
        self.browser.click("#traffic")
        self.wait("document.querySelectorAll('.box.up').length === 3", "the restarted server is ready and traced")
        self.ask("till", "buy tea 1")
        self.wait_text("way", "timer → stock")
        self.check_accessibility()

    def check_accessibility(self):
        for name, width, scheme in [("phone", 390, "dark"), ("wide", 1440, "light")]:
            self.browser.set_color_scheme(scheme)
            self.browser.call("POST", "/window/rect", {"width": width, "height": 900})
            self.assertLessEqual(self.browser.run("return document.documentElement.scrollWidth - innerWidth"), 0, name)
            self.screenshot(name)
            if AXE:
                self.browser.run(pathlib.Path(AXE).read_text(encoding="utf-8"))
                found = self.browser.call("POST", "/execute/async", {"args": [], "script": """
                    axe.run().then(({ violations }) => arguments[0](violations.map(({ id, nodes }) => [id, nodes[0].html])));"""})
                self.assertEqual(found, [], name)

    def test_a_planted_bug_is_shown_and_its_plan_shrinks(self):
        self.show("3", "--protocol", "agents", "--broken", "all-send")
        self.wait_text("violation", "Wrong (delivery)")
        self.assertEqual(self.browser.run("return document.querySelector('#violation a').href"), self.grid.address + "plan")
        self.screenshot("wrong")
        shrunk = re.match(r"delivery: from (\d+) events on 3 servers to (\d+)", self.simulate(["shrink", "--time", "10s"]))
        self.assertLess(int(shrunk.group(2)), int(shrunk.group(1)))


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
