"""A page of another origin in a real browser tries to command a live server: `web.py BINARY`.

The page is served from one loopback address, the servers listen on another. The page tries every
way to send bytes there, with `broadcast` and `crash` in them wherever the browser lets it choose
the content. Each time both servers must stay alive, nothing may have been broadcast, and the log
must have the reason why the connection was closed."""

import http.server
import json
import os
import pathlib
import sys
import threading
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tests/support/kit"))

from driver import Browser
from kit import HOSTS, LINKS, Servers, until

BINARY = pathlib.Path(os.environ.get("CHATROOM_TEST_BINARY") or sys.argv[1]).resolve()
# The address of the page.
ELSEWHERE = next(HOSTS)
REASON = "an HTTP request: this is not a web server"
# What the servers would execute if they read beyond the first lines of the request.
COMMANDS = "broadcast from a web page\r\ncrash\r\n"


class Page(http.server.BaseHTTPRequestHandler):
    """An empty page, which the tests attack from and return to."""

    def do_GET(self):
        body = b"<!doctype html><title>elsewhere</title><p>A page of another origin."
        self.send_response(200)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Web(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.pages = http.server.ThreadingHTTPServer((ELSEWHERE, 0), Page)
        cls.addClassCleanup(cls.pages.server_close)
        cls.addClassCleanup(cls.pages.shutdown)
        threading.Thread(target=cls.pages.serve_forever, daemon=True).start()
        cls.browser = Browser().__enter__()
        cls.addClassCleanup(cls.browser.__exit__)

    def setUp(self):
        self.grid = Servers(2, BINARY)
        self.addCleanup(self.grid.close)
        self.log = self.grid.folder / "log"
        with self.log.open("wb") as log:
            self.grid.start(0, stderr=log)
        self.grid.start(1, "--log", "off")
        until(lambda: all(self.grid.ask(it, "alive") == "alive 0,1" for it in range(2)), "the grid is whole")
        self.url = "http://%s/" % self.grid.addresses[0]
        self.browser.open("http://%s:%d/" % (ELSEWHERE, self.pages.server_port))

    def attack(self, script):
        """Runs `script` in the page, with the server's address in `url` and the text to send in
        `commands`."""
        self.browser.run("const url = %s, commands = %s;\n%s" % (json.dumps(self.url), json.dumps(COMMANDS), script))

    def check_unaffected(self):
        """Asserts that the first server closed the browser's connection and executed nothing from
        it."""
        until(lambda: REASON in self.log.read_text(), "the log has the reason")
        # An honest text arrives after anything that the page could have broadcast, on both servers.
        self.assertEqual(self.grid.ask(0, "get"), "messages ")
        self.assertEqual(self.grid.ask(0, "broadcast honest\nget"), "messages honest")
        until(lambda: self.grid.ask(1, "get") == "messages honest", "the honest text arrives")
        for server, process in self.grid.processes.items():
            self.assertEqual(self.grid.ask(server, "alive"), "alive 0,1")
            self.assertEqual(self.grid.ask(server, "get"), "messages honest")
            self.assertIsNone(process.poll())

    def test_a_post_without_cors_is_refused(self):
        self.attack("fetch(url, { method: 'POST', mode: 'no-cors', body: commands }).catch(() => {});")
        self.check_unaffected()

    def test_a_post_with_cors_is_refused(self):
        self.attack("fetch(url, { method: 'POST', headers: { 'Content-Type': 'text/plain' }, body: commands }).catch(() => {});")
        self.check_unaffected()

    def test_a_preflighted_request_is_refused(self):
        self.attack("fetch(url, { method: 'PUT', body: commands }).catch(() => {});")
        self.check_unaffected()

    def test_a_beacon_is_refused(self):
        self.attack("navigator.sendBeacon(url, commands);")
        self.check_unaffected()

    FORM = """
const form = document.createElement("form"), area = document.createElement("textarea");
form.method = "post"; form.action = url; form.enctype = "%s"; form.target = "%s";
area.name = "text"; area.value = "\\n" + commands;
form.append(area); document.body.append(form);
"""
    FRAME = """
const frame = document.createElement("iframe");
frame.name = "inside"; document.body.append(frame);
"""

    def test_a_plain_text_form_is_refused(self):
        self.attack(self.FRAME + self.FORM % ("text/plain", "inside") + "form.submit();")
        self.check_unaffected()

    def test_a_multipart_form_is_refused(self):
        self.attack(self.FRAME + self.FORM % ("multipart/form-data", "inside") + "form.submit();")
        self.check_unaffected()

    def test_a_form_that_leaves_the_page_is_refused(self):
        # Deferred, so that the script can return before its page is gone.
        self.attack(self.FORM % ("text/plain", "_self") + "setTimeout(() => form.submit());")
        self.check_unaffected()

    def test_a_navigation_is_refused(self):
        self.attack("setTimeout(() => { location = url + 'crash%0Abroadcast%20x%0A?a\\ncrash\\n'; });")
        self.check_unaffected()

    def test_embedded_resources_are_refused(self):
        for tag in ("img", "script", "iframe"):
            self.attack("const made = document.createElement('%s'); made.src = url + 'crash'; document.body.append(made);" % tag)
        self.check_unaffected()

    def test_a_web_socket_is_refused(self):
        self.attack("new WebSocket(url.replace('http', 'ws')).onopen = function () { this.send(commands); };")
        self.check_unaffected()

    def test_the_link_port_delivers_nothing(self):
        url = "http://%s:%d/" % (self.grid.host, LINKS)
        self.browser.run("fetch(%s, { method: 'POST', mode: 'no-cors', body: 'ping 1\\nmsg 1 from a web page\\n' }).catch(() => {});"
                         % json.dumps(url))
        until(lambda: "reason=the peer did not identify itself" in self.log.read_text(), "the log has the reason")
        self.assertEqual(self.grid.ask(0, "get"), "messages ")
        self.assertEqual(self.grid.ask(1, "alive"), "alive 0,1")


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
