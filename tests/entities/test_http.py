"""The HTTP gateway of `chatroom run`, on real servers and a Python worker."""

import contextlib
import http.client
import json
import os
import resource
import signal
import socket
import ssl
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

from tests.support.entities import HTTP_PORT, TIMEOUT, App, until

# isort: split
from tests.support import Servers

SOURCE = """
    import chatroom

    @chatroom.entity
    class Counter:
        total: int = 0
        waiter: str = ""

        def add(self, ctx, by: int = 1) -> int:
            if by < 0:
                raise chatroom.Refused('"by" is negative')
            self.total += by
            ctx.publish(self.total)
            return self.total

        def name(self, ctx) -> str:
            return ctx.key

        def shout(self, ctx) -> None:
            ctx.publish("x" * 200_000)

        def say(self, ctx, text: str) -> None:
            ctx.publish(text)

        def fill(self, ctx) -> str:
            return ctx.key.ljust(250_000)

        def divide(self, ctx) -> int:
            return 1 // 0

        def wait(self, ctx) -> int:
            self.waiter = ctx.defer()
            ctx.publish("waiting")
            return chatroom.LATER

        def release(self, ctx) -> None:
            ctx.reply(self.waiter, 7)

        @chatroom.query
        def positive(self, ctx) -> int:
            if not self.total:
                raise chatroom.Retry("nothing was added")
            return self.total

        @chatroom.internal
        def reset(self, ctx) -> None:
            self.total = 0
"""


def next_event(stream):
    """Returns the id, or else the type, and the data of the next event; or None at the end of the stream."""
    fields, deadline = {}, time.monotonic() + TIMEOUT
    while line := stream.readline().decode():
        assert time.monotonic() < deadline, "only keep-alives arrive"
        name, _, value = line.rstrip("\n").partition(": ")
        fields[name] = value
        if line == "\n":
            if "data" in fields:
                return fields.get("event") or int(fields["id"]), json.loads(fields["data"])
            fields = {}
    return None


class Case(unittest.TestCase):
    app: App

    def send(self, method, path, body=None, headers=None, tls=None):
        kind, options = (http.client.HTTPSConnection, {"context": tls}) if tls else (http.client.HTTPConnection, {})
        connection = kind(self.app.host, HTTP_PORT, timeout=TIMEOUT, **options)
        self.addCleanup(connection.close)
        connection.request(method, path, body, headers or {})
        return connection

    def request(self, *args, **kwargs):
        response = self.send(*args, **kwargs).getresponse()
        self.addCleanup(response.close)
        return response

    def subscribe(self, key, query="", **kwargs):
        stream = self.request("GET", f"/Counter/{key}/events{query}", **kwargs)
        self.assertEqual((stream.status, stream.getheader("Content-Type")), (200, "text/event-stream; charset=utf-8"))
        return stream

    def assert_error(self, response, status, code, text=""):
        error = json.load(response)
        self.assertEqual((response.status, error["code"]), (status, code), error)
        self.assertIn(text, error["message"])

    def raw(self, data):
        connection = socket.create_connection((self.app.host, HTTP_PORT), TIMEOUT)
        self.addCleanup(connection.close)
        connection.sendall(data)
        return connection


class Gateway(Case):
    @classmethod
    def setUpClass(cls):
        # However long a test takes, the gateway must not give up on its slow reader.
        options = ["--static", "web", "--http-host", "own.test", "--http-insecure", "--http-timeout", "10m"]
        cls.app = App(cls, SOURCE, *options, http=True, start=False)
        web = cls.app.folder / "web"
        (web / "a/b").mkdir(parents=True)
        for name in "index.html", "a/b/c d.js", ".hidden.json", "node.key", "../outside.txt", "data.json":
            (web / name).write_text(name)
        (web / "link.txt").symlink_to("../outside.txt")
        os.mkfifo(web / "pipe.txt")
        cls.app.start()

    def test_bodies_of_every_form_reach_the_handler(self):
        as_curl = {"Content-Type": "application/x-www-form-urlencoded"}
        for body, total in (None, 1), ('{\n\t"by": 5}', 6), (iter([b'{"by"', b":9007199254740993}"]), 2**53 + 7):
            self.assertEqual(self.request("POST", "/Counter/forms/add", body, as_curl).read(), b"%d\n" % total)
        key = "a/b c+ü?%"
        self.assertEqual(self.app.post(f"/Counter/{quote(key, safe='+')}/name"), (200, key))

    def test_quotes_around_an_idempotency_key_are_syntax(self):
        for key in '"a \\"b\\""', 'a "b"':
            self.assertEqual(self.app.post("/Counter/quoted/add", headers={"Idempotency-Key": key}), (200, 1))

    def test_a_client_that_has_shut_down_its_sending_half_gets_responses_and_events(self):
        call, events = (
            f"{line} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()
            for line in ("POST /Counter/half/add", "GET /Counter/half/events"))
        subscriber = self.raw(events)
        subscriber.shutdown(socket.SHUT_WR)
        with http.client.HTTPResponse(subscriber) as stream:
            stream.begin()
            caller = self.raw(call * 2)
            caller.shutdown(socket.SHUT_WR)
            with caller.makefile("rb") as responses:
                self.assertEqual(responses.read().count(b"200 OK"), 2)
            self.assertEqual([next_event(stream)[1], next_event(stream)[1]], [1, 2])

    def test_a_waiting_query_probes_a_client_whose_input_has_ended_with_its_first_byte(self):
        caller = self.raw(b"POST /Counter/probed/positive HTTP/1.1\r\nHost: localhost\r\n\r\n" * 2)
        caller.shutdown(socket.SHUT_WR)
        self.assertEqual(caller.recv(9, socket.MSG_PEEK), b"H")
        self.app.post("/Counter/probed/add")
        with caller.makefile("rb") as responses:
            self.assertRegex(responses.read(), rb"^(HTTP/1.1 200 OK\r\n(.+\r\n)+\r\n1\n){2}$")

    def test_errors_have_statuses_and_no_effect(self):
        for path, body, *expected in [
            ("/Counter/e/add", '{"by": "5"}', 400, "invalid", "by"),
            ("/Counter/e/add", '{"amount": 5}', 400, "invalid", "amount"),
            ("/Counter/e/add", "by=5", 400, "invalid", "JSON object"),
            ("/Counter/e/add", '{"by": }', 400, "invalid", "column 8"),
            ("/Counter/e/add", '{"by":' + "[" * 64 + "]" * 64 + "}", 400, "invalid", "at most 64"),
            ("/Counter/e/add?by=5", None, 400, "invalid", "body"),
            ("/Counter/e%09x/add", None, 400, "invalid", "key"),
            ("/Counter/%ff/add", None, 400, "invalid", "UTF-8"),
            ("/Counter/e/add", " " * 262_145, 413, "too-long", "262144"),
            ("/Counter/e/add", iter([b" " * 100_000] * 3), 413, "too-long", "262144"),
            ("/Counter/e/add", '{"by": -1}', 409, "refused", '"by" is negative'),
            ("/Counter/e/divide", None, 500, "failed"),
            ("/Counter/e/reset", None, 404, "not-found", "reset"),
            ("/Nothing/e/add", None, 404, "not-found", "Nothing"),
            ("/Counter/add", None, 404, "not-found", "/TYPE/KEY/HANDLER"),
        ]:
            with self.subTest(path=path, expected=expected):
                self.assert_error(self.request("POST", path, body), *expected)
        self.assert_error(self.request("PUT", "/Counter/e/add"), 405, "invalid")
        self.assert_error(self.request("GET", "/Counter/e/add"), 404, "not-found", "POST")
        self.assertEqual(self.request("POST", "/Counter/e/add", headers={"Cookie": "x" * 100_000}).status, 431)
        self.assertEqual(self.request("POST", "/Counter/e/add", " " * 262_144).read(), b"1\n")

    def test_only_pages_of_the_same_origin_are_served(self):
        rebound = {"Host": "other.test", "Origin": "http://other.test", "Sec-Fetch-Site": "same-origin"}
        for headers in {"Origin": f"http://{self.app.host}:1"}, {"Sec-Fetch-Site": "cross-site"}, rebound:
            self.assert_error(self.request("POST", "/Counter/o/add", headers=headers), 403, "forbidden")
            self.assert_error(self.request("GET", "/Counter/o/events", headers=headers), 403, "forbidden")
        self.assert_error(self.request("GET", "/", headers=rebound), 403, "forbidden", "--http-host")
        self.assertEqual(self.app.post("/Counter/o/add", headers={"Origin": self.app.url}), (200, 1))
        self.assertEqual(self.app.post("/Counter/o/add", headers={"Host": "own.test"}), (200, 2))

    def test_a_page_is_served_through_a_proxy_that_changes_the_host(self):
        page = {"Host": "own.test", "Origin": "http://own.test:81"}
        self.assert_error(self.request("POST", "/Counter/p/add", headers=page), 403, "forbidden", "X-Forwarded-Host")
        for total, proof in enumerate([{"Sec-Fetch-Site": "same-origin"}, {"X-Forwarded-Host": "own.test:81"}], 1):
            self.assertEqual(self.app.post("/Counter/p/add", headers={**page, **proof}), (200, total))

    def test_only_web_files_inside_the_directory_are_served(self):
        page = self.request("GET", "/?room=1", headers={"Sec-Fetch-Site": "cross-site"})
        self.assertEqual((page.read(), page.getheader("Content-Type")), (b"index.html", "text/html; charset=utf-8"))
        self.assertEqual(page.getheader("Content-Security-Policy"), "frame-ancestors 'self'")
        self.assertEqual(self.request("HEAD", "/a/b/c%20d.js").getheader("Content-Length"), "10")
        self.assertEqual(self.request("GET", "/data.json").read(), b"data.json")
        outside = ["../outside.txt", "a%2f%2e%2e%2f..%2foutside.txt", self.app.folder / "outside.txt", "link.txt"]
        for path in *outside, ".hidden.json", "node.key", "pipe.txt", "a/", "index.html%00":
            with self.subTest(path=path):
                self.assert_error(self.request("GET", f"/{path}"), 404, "not-found")

    def test_events_begin_where_the_subscriber_asks(self):
        early = self.subscribe("s", "?after=now")
        for _ in range(3):
            self.app.post("/Counter/s/add")
        first, _ = next_event(early)
        resumed = self.subscribe("s", "?after=now", headers={"Last-Event-ID": str(first + 1)})
        now = self.subscribe("s", "?after=now")
        self.assertEqual([now.readline(), now.readline()], [b"retry: 1000\n", b"id: %d\n" % (first + 2)])
        streams = [self.subscribe("s"), self.subscribe("s", f"?after={first}"), resumed, now]
        self.app.post("/Counter/s/add")
        for skipped, stream in enumerate(streams):
            for index in range(skipped, 4):
                self.assertEqual(next_event(stream), (first + index, index + 1))
        self.assert_error(self.request("GET", f"/Counter/s/events?after={first + 9}"), 410, "expired")
        self.assert_error(self.request("GET", "/Counter/s/events?after=x"), 400, "invalid", "after=NUMBER")
        self.assert_error(self.request("GET", "/Nothing/s/events"), 404, "not-found")

    def test_an_event_is_one_line_for_clients_that_split_at_any_unicode_line_break(self):
        text = "a\x85b\u2028c\u2029\xe9"
        self.request("POST", "/Counter/lines/say", json.dumps({"text": text})).read()
        line = next(line for line in self.subscribe("lines") if line.startswith(b"data: "))
        self.assertEqual([json.loads(part[6:]) for part in line.decode().splitlines()], [text])

    def test_a_slow_reader_gets_an_error_instead_of_a_gap_and_delays_nobody(self):
        slow, fast = self.subscribe("slow"), self.subscribe("slow")
        numbers = []
        # More than the sockets' buffers and the retained history together.
        for _ in range(40):
            self.app.post("/Counter/slow/shout")
            numbers.append(next_event(fast)[0])
        *events, (kind, error) = iter(lambda: next_event(slow), None)
        self.assertEqual([number for number, _ in events], numbers[:len(events)])
        self.assertEqual((kind, error["code"]), ("error", "expired"))
        self.assert_error(self.request("GET", f"/Counter/slow/events?after={numbers[0]}"), 410, "expired")

    def test_thousands_of_subscribers(self):
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4096), hard))
        connections = [self.send("GET", f"/Counter/many{n % 10}/events") for n in range(2000)]
        streams = [connection.getresponse() for connection in connections]
        for n in range(10):
            self.app.post(f"/Counter/many{n}/add", {"by": n})
        self.assertEqual([next_event(stream)[1] for stream in streams], list(range(10)) * 200)

    def test_wrong_options_are_named(self):
        for options, text in [
            (["--http", f"{self.app.host}:{HTTP_PORT}"], "cannot listen on --http"),
            (["--http", f"{self.app.host}:1080", "--static", "missing"], "--static missing"),
            (["--http", f"{self.app.host}:1080", "--http-host", "shop.test"], "expected a hook"),
        ]:
            ended = self.app.chatroom("run", "app.py", "--grid", self.app.grid, "--id", "0", *options)
            self.assertEqual(ended.returncode, 1)
            self.assertIn(text, ended.stderr)


class Faults(Case):
    def test_a_restart_finishes_calls_and_keeps_idempotency_keys_and_events(self):
        self.app = App(self, SOURCE, http=True)
        once = {"Idempotency-Key": "order 1"}
        self.assertEqual(self.app.post("/Counter/k/add", {"by": 5}, once), (200, 5))
        stream = self.subscribe("k")
        number, _ = next_event(stream)
        waiting = self.send("POST", "/Counter/w/wait")
        self.assertEqual(next_event(self.subscribe("w"))[1], "waiting")
        unanswered = self.send("POST", "/Counter/never/wait")
        self.assertEqual(next_event(self.subscribe("never"))[1], "waiting")
        client = socket.create_connection(tuple(self.app.addresses[0].split(":")), TIMEOUT)
        self.addCleanup(client.close)
        self.app.process.terminate()
        self.assertIsNone(next_event(stream))
        client.sendall(b"@grid entities\ncall\t1\tCounter\tw\trelease\t{}\tc\t1\t1\n")
        self.assertEqual(waiting.getresponse().read(), b"7\n")
        self.assert_error(unanswered.getresponse(), 504, "uncertain", "stopping")
        self.assertEqual(self.app.process.wait(TIMEOUT), 0)

        self.app.start()
        self.assertEqual(self.request("POST", "/Counter/k/add", '{ "by":5 }', once).read(), b"5\n")
        self.assert_error(self.request("POST", "/Counter/k/add", '{"by": 6}', once), 422, "rejected")
        self.assertEqual(self.app.post("/Counter/k/add"), (200, 6))
        self.assertEqual(next_event(self.subscribe("k", headers={"Last-Event-ID": str(number)})), (number + 1, 6))

    def test_calls_count_once_while_servers_are_paused_and_killed(self):
        self.app = App(self, SOURCE, servers=3, http=True)
        stream, servers = self.subscribe("k"), self.app.servers()
        for turn, fault in enumerate([signal.SIGSTOP, signal.SIGKILL]):
            totals = range(60 * turn + 1, 60 * turn + 61)
            with ThreadPoolExecutor(8) as pool:
                results = pool.map(self.app.post, ["/Counter/k/add"] * 60)
                events = [next_event(stream)[1] for _ in range(10)]
                os.kill(servers[turn], fault)
                try:
                    self.assertEqual(sorted(results), [(200, total) for total in totals])
                    events += [next_event(stream)[1] for _ in range(50)]
                    # The blocking client also begins at server 0.
                    called = self.app.chatroom("entity", "call", "Counter", "shell", "add", "--timeout", "60s")
                finally:
                    os.kill(servers[0], signal.SIGCONT)
            self.assertEqual(events, list(totals))
            self.assertEqual(called.stdout, f"{turn + 1}\n", called.stderr)

    def test_time_limits(self):
        options = ["--http-timeout", "1s", "--http-max-connections", "8", "--static", "web"]
        self.app = App(self, SOURCE, *options, http=True, start=False)
        (self.app.folder / "web").mkdir()
        self.app.start()
        head = b"POST /Counter/k/add HTTP/1.1\r\nHost: localhost\r\n"
        slow_head, slow_body = self.raw(head), self.raw(head + b"Content-Length: 2\r\n\r\n{")
        once = {"Idempotency-Key": "1"}
        until(lambda: self.app.post("/Counter/k/wait", headers=once)[0] == 504, "the call times out")
        self.assertEqual((slow_head.recv(12), slow_body.recv(12)), (b"", b"HTTP/1.1 408"))
        until(lambda: self.app.post("/Counter/k/release")[0] == 200, "the reply is sent")
        until(lambda: self.app.post("/Counter/k/wait", headers=once) == (200, 7), "a retry gets the result")
        until(lambda: self.app.post("/Counter/none/positive")[0] == 503, "a query that pauses has no effect")

        # These take all connections and never read, so the next request needs one of them to be closed.
        (self.app.folder / "web/big.png").write_bytes(bytes(12 << 20))
        for _ in range(8):
            self.raw(b"GET /big.png HTTP/1.1\r\nHost: localhost\r\n\r\n")
        self.assertEqual(self.request("GET", "/missing").status, 404)
        self.app.wait_for("8 HTTP connections are open")

    def test_health_checks_need_no_host_and_readiness_needs_a_server(self):
        self.app = App(self, SOURCE, http=True)
        until(lambda: self.request("GET", "/readyz", headers={"Host": "balancer.test"}).status == 200, "it is ready")
        server = self.app.servers()[0]
        os.kill(server, signal.SIGSTOP)
        self.addCleanup(os.kill, server, signal.SIGCONT)
        until(lambda: self.request("HEAD", "/readyz").status == 503, "it is not ready")
        self.assertEqual(self.raw(b"GET /healthz HTTP/1.0\r\n\r\n").recv(12), b"HTTP/1.0 200")

    def test_a_directory_with_the_application_or_its_data_is_never_served(self):
        self.app = App(self, SOURCE, "--static", "current", http=True, start=False)
        folder = self.app.folder
        for name in "web/page.pdf", "site/page.pdf", "page.pdf":
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(name)
        (folder / "site/other.py").write_text(self.app.file.read_text())
        (folder / "link.py").symlink_to("site/other.py")
        (folder / "current").symlink_to("web")
        self.app.start()
        self.assertEqual(self.request("GET", "/page.pdf").read(), b"web/page.pdf")
        (folder / "current").unlink()
        (folder / "current").symlink_to(".")
        self.assert_error(self.request("GET", "/page.pdf"), 404, "not-found")
        for static, file in (".", "site/other.py"), ("..", "app.py"), ("current", "app.py"), ("site", "link.py"):
            options = ["--grid", self.app.grid, "--id", "0", "--http", f"{self.app.host}:1080", "--static", static]
            ended = self.app.chatroom("run", file, *options)
            self.assertEqual(ended.returncode, 1)
            self.assertIn(f"--static {static} contains the application", ended.stderr)

    def test_clients_that_never_read_are_disconnected_when_their_memory_is_needed(self):
        self.app = App(self, SOURCE, "--http-timeout", "10m", http=True)
        readers = []
        # Each has a different result, and together they exceed the 128 MiB.
        for number in range(600):
            reader = socket.socket()
            self.addCleanup(reader.close)
            reader.settimeout(TIMEOUT)
            # With these, the system buffers only a part of a result.
            reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            reader.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            reader.connect((self.app.host, HTTP_PORT))
            reader.sendall(b"POST /Counter/%d/fill HTTP/1.1\r\nHost: localhost\r\n\r\n" % number)
            readers.append(http.client.HTTPResponse(reader))
            self.addCleanup(readers[-1].close)
            readers[-1].begin()
        self.assertRaises(http.client.IncompleteRead, readers[0].read)
        self.assertEqual(json.load(readers[-1]).strip(), "599")

    def test_calls_of_clients_that_have_left_make_room(self):
        self.app = App(self, SOURCE, "--http-max-connections", "8", "--http-timeout", "10m", http=True)
        for _ in range(8):
            self.send("POST", "/Counter/k/wait").close()
        self.assertEqual(self.app.post("/Counter/other/add"), (200, 1))

    def test_subscribers_leave_room_for_calls(self):
        self.app = App(self, SOURCE, "--http-max-connections", "8", http=True)
        closing = {"Connection": "close"}
        streams = [self.subscribe("k", headers=closing) for _ in range(7)]
        self.assert_error(self.request("GET", "/Counter/k/events", headers=closing), 503, "unavailable", "streams")
        with self.subscribe("k", headers={**closing, "Accept": "text/event-stream"}) as browser:
            self.assertEqual(next_event(browser)[1]["code"], "unavailable")
        self.assertEqual(self.app.post("/Counter/other/add"), (200, 1))
        streams[0].close()
        until(lambda: self.request("GET", "/Counter/k/events", headers=closing).status == 200, "a slot is free")


class Tls(Case):
    def test_roles_and_revocation(self):
        self.app, grid = App(self, SOURCE, start=False), Servers(1)
        self.addCleanup(grid.close)
        folder = grid.folder
        grid.write(f'tls-crl = "{folder}/test-crl.pem"', '[agent.Counter]\ntype = "entity"\nvoters = 1\n', tls=True)
        grid.cert("node", "test", "0", "--renew", "--host", self.app.host, "--host", "own.test")
        grid.cert("revoke", "test")
        for role in "read", "write", "admin":
            grid.cert("client", "test", role)
        grid.cert("ca", "other")
        grid.cert("client", "other", "admin")
        roots = folder / "both.pem"
        roots.write_text((folder / "test-ca.pem").read_text() + (folder / "other-ca.pem").read_text())
        grid.start(0, "--state", "state", "--log", "error")
        self.app.options = [
            "--grid", grid.file, "--id", "0", "--http", f"{self.app.host}:{HTTP_PORT}", "--tls-ca", roots,
            "--tls-cert", folder / "test-client-admin.pem", "--tls-key", folder / "test-client-admin.key"]
        self.app.start()

        def context(name):
            tls = ssl.create_default_context(cafile=roots)
            if name:
                tls.load_cert_chain(folder / f"{name}.pem", folder / f"{name}.key")
            return tls

        def add(name):
            return self.request("POST", "/Counter/k/add", tls=context(name))

        self.assertRaises(OSError, add, None)
        self.assertRaises((OSError, http.client.HTTPException), self.app.post, "/Counter/k/add")
        self.assert_error(add("test-client-read"), 403, "forbidden", "expected write")
        self.assert_error(add("test-node-0"), 403, "forbidden", "expected write")
        self.assert_error(add("other-client-admin"), 403, "forbidden", "grid/other")
        self.assertEqual(add("test-client-write").read(), b"1\n")
        revoked, kept = (self.subscribe("k", tls=context(f"test-client-{role}")) for role in ("read", "write"))
        self.assertEqual([next_event(revoked)[1], next_event(kept)[1]], [1, 1])

        waiting = self.send("POST", "/Counter/w/wait", tls=context("test-client-write"))
        self.assertEqual(next_event(self.subscribe("w", tls=context("test-client-admin")))[1], "waiting")

        grid.cert("revoke", "test", folder / "test-client-read.pem")
        with contextlib.suppress(http.client.IncompleteRead, ssl.SSLEOFError):
            self.assertIsNone(next_event(revoked))
        self.assertRaises(OSError, add, "test-client-read")
        self.assertEqual(add("test-client-admin").read(), b"2\n")
        self.assertEqual(next_event(kept)[1], 2)
        called = self.app.chatroom(
            "entity", "call", "Counter", "k", "add", "--server", grid.addresses[0], "--timeout", "60s",
            *self.app.options[-6:])
        self.assertEqual(called.stdout, "3\n", called.stderr)
        grid.cert("revoke", "test", folder / "test-client-write.pem")
        self.assert_error(waiting.getresponse(), 504, "uncertain", "certificate")
