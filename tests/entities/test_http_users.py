"""The HTTP gateway for an application with users: its hook, HTTPS, CORS, searches and shared streams."""

import hashlib
import http.client
import json
import socket
import ssl
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlencode

from test_http import Case
from tests.support.entities import HTTP_PORT, TIMEOUT, App, until

# isort: split
from tests.support import Servers

ENTITIES = """
    import os
    from datetime import datetime, timezone
    from decimal import Decimal

    import chatroom

    @chatroom.entity(index=["owner", "rank", "total", "placed"])
    class Order:
        owner: str = ""
        rank: int = 0
        total: Decimal = Decimal(0)
        placed: datetime = datetime(2030, 1, 1, tzinfo=timezone.utc)
        waiter: str = ""

        def place(self, ctx, rank: int = 0) -> str:
            self.owner, self.rank, self.total = ctx.caller, rank, Decimal(rank) / 2
            self.placed = self.placed.replace(hour=rank)
            ctx.publish(rank)
            return ctx.caller

        @chatroom.query
        def trace(self, ctx) -> str:
            return ctx.traceparent

        def fail(self, ctx) -> None:
            raise ValueError("a secret")

        def wait(self, ctx) -> int:
            self.waiter = ctx.defer()
            return chatroom.LATER

        def release(self, ctx) -> None:
            ctx.reply(self.waiter, 7)

    @chatroom.entity
    class Plain:
        def whose(self, ctx) -> str:
            return ctx.caller
"""
HOOK = """
    @chatroom.authorize
    def authorize(request: chatroom.Request) -> str:
        user = request.cookies["user"]
        if user == "crash":
            os._exit(1)
        owner = request.where.get("owner", "") if request.action == "find" else request.key.partition(".")[0]
        if owner not in (user, "all") or os.path.exists(f"revoked-{request.key}"):
            raise chatroom.Refused(f"no {request.action} {request.handler} {request.arguments}")
        return user
"""
ANN = {"Cookie": "user=ann"}
BOB = {"Cookie": "user=bob"}
NAMED = "https://shop.test"


def next_block(stream):
    """Returns the fields of the stream's next event or position, or None at its end."""
    fields = {}
    while line := stream.readline().decode():
        name, _, value = line.rstrip("\n").partition(": ")
        if name in ("id", "event", "data"):
            fields[name] = json.loads(value) if name == "data" else value
        elif line == "\n" and fields:
            return fields
    return None


class Users(Case):
    @classmethod
    def setUpClass(cls):
        options = ["--static", "web", "--http-origin", NAMED, "--http-timeout", f"{TIMEOUT}s"]
        cls.app = App(cls, ENTITIES + HOOK, *options, http=True, start=False)
        (cls.app.folder / "web/a/b/calls").mkdir(parents=True)
        (cls.app.folder / "web/a/b/calls/c.txt").write_text("a file")
        cls.app.start()

    def get(self, path, headers):
        response = self.request("GET", path, headers=headers)
        return response.status, json.load(response)

    def merged(self, keys, query="", headers=ANN):
        entities = urlencode([("entity", f"Order/{key}") for key in keys])
        return self.request("GET", f"/events?{entities}{query}", headers=headers)

    def test_the_hook_decides_about_every_request_for_an_entity(self):
        for method, path, body, reason in [
            ("POST", "/Order/ann.no/place", '{"rank": 3}', "no call place {'rank': 3}"),
            ("POST", "/Unknown/ann.no/place", None, "no call"),
            ("GET", "/Order/ann.no/calls/1", None, "no result"),
            ("GET", "/Order/ann.no/events", None, "no events"),
            ("GET", "/events?entity=Order/ann.no", None, "no events"),
            ("GET", "/Order", None, "no find"),
            ("GET", "/Order?owner=ann", None, "no find"),
            ("GET", "/Order?owner=bob&owner.eq=ann", None, "no find"),
            ("GET", "/Order?owner.le=bob", None, "no find"),
        ]:
            with self.subTest(path=path):
                self.assert_error(self.request(method, path, body, BOB), 403, "forbidden", reason)
                # The hook raises KeyError.
                self.assert_error(self.request(method, path, body), 403, "forbidden", "has not admitted")
        self.assertEqual(self.get("/Order?owner=bob", BOB), (200, {"keys": [], "next": None}))
        for path in "/healthz", "/readyz", "/openapi.json", "/chatroom.js", "/a/b/calls/c.txt":
            self.assertEqual(self.request("GET", path).status, 200, path)

    def test_each_caller_has_its_own_idempotency_keys(self):
        for user in "ann", "bob":
            headers = {"Cookie": f"user={user}", "Idempotency-Key": "same", "Caller": "eve"}
            self.assertEqual(self.app.post("/Plain/all/whose", headers=headers), (200, user))
        self.assertEqual(self.get("/Plain/all/calls/same", BOB), (200, "bob"))
        self.assertEqual(self.get("/Plain/all/calls/same", {"Cookie": "user=eve"})[0], 404)

    def test_an_exception_is_logged_and_not_told(self):
        error = {"code": "failed", "message": "the call has failed"}
        self.assertEqual(self.app.post("/Order/ann.fail/fail", headers=ANN), (500, error))
        self.app.wait_for("a secret")

    def test_a_result_is_fetched_later(self):
        headers = {**ANN, "Prefer": "wait=5, respond-async"}
        accepted = self.request("POST", "/Order/ann.a%2Fb/wait", headers=headers)
        location = f"/Order/ann.a%2Fb/calls/{json.load(accepted)['id']}"
        self.assertEqual((accepted.status, accepted.getheader("Location")), (202, location))
        self.assertEqual(self.get(location, ANN)[0], 202)
        self.app.post("/Order/ann.a%2Fb/release", headers=ANN)
        self.assertEqual(self.get(location, ANN), (200, 7))

    def test_a_trace_is_continued(self):
        trace = "0af7651916cd43dd8448eb211c80319c"
        headers = {**ANN, "traceparent": f"00-{trace}-b7ad6b7169203331-01"}
        self.assertIn(trace, self.app.post("/Order/ann.t/trace", headers=headers)[1])
        self.assertEqual(self.app.post("/Order/ann.t/trace", headers={**ANN, "traceparent": "a\tb"})[0], 200)

    def test_find_reads_values_as_their_fields_types(self):
        # A name that looks like a number stays a string.
        user = {"Cookie": "user=17"}
        for rank in 2, 9, 10, 21:
            self.app.post(f"/Order/17.{rank}/place", {"rank": rank}, user)
        for query, ranks in [
            ("sort=-rank", [21, 10, 9, 2]),
            ("rank=9&rank=21&sort=rank", [9, 21]),
            ("total.ge=4.50&total.lt=10.5&sort=total", [9, 10]),
            ("placed.gt=2030-01-01T11:30:00%2B02:00&sort=placed", [10, 21]),
        ]:
            page = {"keys": [f"17.{rank}" for rank in ranks], "next": None}
            self.assertEqual(self.get(f"/Order?owner=17&{query}", user), (200, page), query)
        _, first = self.get("/Order?owner=17&sort=rank&limit=3", user)
        _, second = self.get(f"/Order?owner=17&sort=rank&limit=3&after={first['next']}", user)
        self.assertEqual(first["keys"] + second["keys"], ["17.2", "17.9", "17.10", "17.21"])
        for path, *expected in [
            ("/Order?owner=17&rank=high", 400, "invalid", "an integer"),
            ("/Order?owner=17&placed.ge=today", 400, "invalid", "a date and time"),
            ("/Order?owner=17&after=x", 404, "not-found", "cursor"),
            ("/Plain", 404, "not-found"),
        ]:
            self.assert_error(self.request("GET", path, headers=user), *expected)

    def test_only_named_origins_may_use_a_cookie(self):
        asks = {"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "idempotency-key"}
        preflight = self.request("OPTIONS", "/Plain/ann/whose", headers={"Origin": NAMED, **asks})
        self.assertEqual((preflight.status, preflight.getheader("Access-Control-Allow-Headers")), (204, "idempotency-key"))
        named = {"Origin": NAMED, "Sec-Fetch-Site": "cross-site"}
        for user, status in (ANN, 200), (BOB, 403):
            response = self.request("POST", "/Plain/ann/whose", headers={**named, **user})
            allowed = [response.getheader(f"Access-Control-Allow-{name}") for name in ("Origin", "Credentials")]
            self.assertEqual((response.status, allowed), (status, [NAMED, "true"]))
            self.assertIn("Location", response.getheader("Access-Control-Expose-Headers"))
        foreign = {**named, **ANN, "Origin": f"{NAMED}.test"}
        for request in "POST /Plain/ann/whose", "GET /Order?owner=ann", "GET /events?entity=Plain/ann", "GET /Plain/ann/calls/1":
            response = self.request(*request.split(), headers=foreign)
            self.assert_error(response, 403, "forbidden", "own origin")
            self.assertIsNone(response.getheader("Access-Control-Allow-Origin"))
        preflight = self.request("OPTIONS", "/Plain/ann/whose", headers={**foreign, **asks})
        self.assertIsNone(preflight.getheader("Access-Control-Allow-Origin"))

    def test_a_stream_of_many_entities_resumes_at_any_event(self):
        keys = [f"ann.many {number}" for number in range(128)]
        stream = self.merged(keys, "&after=now@")
        next_block(stream)
        for key in keys[::16]:
            for rank in 1, 2:
                self.app.post(f"/Order/{key.replace(' ', '%20')}/place", {"rank": rank}, ANN)
        blocks = [next_block(stream) for _ in range(16)]
        events = [block["data"] for block in blocks]
        for index in range(0, 128, 16):
            own = [(event["entity"], event["event"]) for event in events if event["index"] == index]
            self.assertEqual(own, [(f"Order/{keys[index]}", rank) for rank in (1, 2)])
        resumed = self.merged(keys, "&after=now@", {**ANN, "Last-Event-ID": blocks[4]["id"]})
        self.assertEqual(next_block(resumed), {"id": blocks[4]["id"]})
        rest = [next_block(resumed)["data"] for _ in range(11)]
        self.assertCountEqual(*([(event["entity"], event["event"]) for event in some] for some in (rest, events[5:])))
        self.assert_error(self.merged([*keys, "ann"]), 400, "invalid", "1 to 128")
        self.assert_error(self.merged(keys, "&after=1,2"), 400, "invalid", "2 positions")

    def test_the_entities_of_a_stream_may_be_in_the_body(self):
        form = urlencode([("entity", f"Order/ann.{number:0200}") for number in range(128)])
        stream = self.request("POST", "/events", form, ANN)
        next_block(stream)
        self.app.post(f"/Order/ann.{127:0200}/place", headers=ANN)
        self.assertEqual(next_block(stream)["data"]["index"], 127)
        self.assert_error(self.request("POST", "/events", form, BOB), 403, "forbidden", "no events")
        self.assert_error(self.request("POST", "/events", form, {**ANN, "Origin": "http://a.test"}), 403, "forbidden", "origin")
        self.assert_error(self.request("POST", "/events", form * 2, ANN), 413, "too-long")

    def test_a_refusal_or_a_gap_ends_only_its_entity(self):
        single = self.request("GET", "/Order/ann.revoked/events", headers=ANN)
        stream = self.merged(["bob.s", "ann.gap", "ann.revoked", "ann.kept"], "&after=0,99,0,0")

        def ended():
            block = next_block(stream)
            return block["event"], block["data"]["entity"], block["data"]["code"]

        self.assertEqual([ended(), ended()], [("ended", "Order/bob.s", "forbidden"), ("ended", "Order/ann.gap", "expired")])
        next_block(stream)
        (self.app.folder / "revoked-ann.revoked").touch()
        self.assertEqual(ended(), ("ended", "Order/ann.revoked", "forbidden"))
        self.app.post("/Order/ann.kept/place", {"rank": 5}, ANN)
        self.assertEqual(next_block(stream)["data"], {"entity": "Order/ann.kept", "index": 3, "id": "1", "event": 5})
        next_block(single)
        self.assertEqual((next_block(single)["data"]["code"], next_block(single)), ("forbidden", None))


SESSIONS = """
    import hashlib, os, chatroom
    from chatroom._entities.tracing import placeholder_span

    client = chatroom.Entities(os.environ["SERVER"])

    @chatroom.entity
    class Session:
        def user(self, ctx) -> str:
            return ctx.key

        def whose(self, ctx, **rest) -> str:
            return ctx.caller

        def is_root(self, ctx) -> bool:
            return int(ctx.traceparent.split("-")[2], 16) == placeholder_span(ctx.id)

        @chatroom.query
        def is_root_query(self, ctx) -> bool:
            return self.is_root(ctx)

        def wait(self, ctx) -> int:
            ctx.defer()
            return chatroom.LATER

    @chatroom.authorize
    def authorize(request: chatroom.Request) -> str:
        if "Raise" in request.headers:
            raise getattr(chatroom, request.headers["Raise"])("an outage")
        if "session" in request.cookies:
            return client.get(Session, request.cookies["session"]).user()
        return hashlib.sha256(request.body).hexdigest()
"""
METRICS_PORT = 9111


class Sessions(Case):
    @classmethod
    def setUpClass(cls):
        cls.app = App(cls, SESSIONS, "--concurrency=1", "--http-access-log", "--log-format=json", http=True, start=False)
        cls.app.options.append(f"--metrics={cls.app.host}:{METRICS_PORT}")
        cls.app.environment["SERVER"] = cls.app.addresses[0]
        cls.app.start()

    def metrics(self):
        with closing(http.client.HTTPConnection(self.app.host, METRICS_PORT, timeout=TIMEOUT)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode()

    def test_a_hook_leaves_room_for_the_calls_that_it_waits_for(self):
        users = [f"user{number}" for number in range(8)]
        with ThreadPoolExecutor(len(users)) as pool:
            results = pool.map(lambda user: self.app.post("/Session/a/whose", headers={"Cookie": f"session={user}"}), users)
        self.assertEqual(list(results), [(200, user) for user in users])

    def test_an_outage_in_the_hook_is_no_refusal(self):
        for error in "Retry", "UnavailableError", "UncertainError", "FullError":
            for request in ("POST", "/Session/a/whose"), ("GET", "/events?entity=Session/a"):
                self.assert_error(self.request(*request, headers={"Raise": error}), 503, "unavailable")

    def test_the_hook_gets_the_body_byte_for_byte(self):
        for body in "", '\ufeff{ "b":\t1.10,\r\n"a": "é\\u00e9\u2028" }\n', "{}".ljust(256 << 10, "\n"):
            response = self.request("POST", "/Session/a/whose", body.encode())
            self.assertEqual(json.load(response), hashlib.sha256(body.encode()).hexdigest())

    def test_a_worker_tells_a_servers_trace_from_a_clients(self):
        for path in "/Session/a/is_root", "/Session/a/is_root_query":
            self.assertEqual(self.app.post(path), (200, True))
            self.assertEqual(self.app.post(path, headers={"traceparent": f"00-{'1' * 32}-{'1' * 16}-01"}), (200, False))

    def test_metrics_and_the_access_log_hold_only_declared_names(self):
        headers = {"Cookie": "session=SECRET", "Authorization": "SECRET", "Idempotency-Key": "SECRET"}
        for request in ("POST /Session/SECRET/SECRET", "POST /SECRET/SECRET/SECRET", "GET /Session/SECRET/calls/SECRET",
                        "GET /Session?SECRET=SECRET", "GET /SECRET", "SECRET /"):
            self.request(*request.split(), '{"SECRET": "SECRET"}', headers)
        self.app.post("/Session/SECRET/user")
        self.app.wait_for('"route":"call","type":"Session","handler":"user","status":200')
        metrics = self.metrics()
        self.assertNotIn("SECRET", metrics + self.app.log())
        self.assertIn('chatroom_http_requests_total{route="call",type="Session",handler="user",status="200"} 1\n', metrics)
        self.assertIn('chatroom_http_request_duration_seconds_count{route="other"} 2\n', metrics)

    def test_metrics_follow_clients_that_leave(self):
        stream = self.raw(b"GET /Session/a/events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        call = self.raw(b"POST /Session/a/wait HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: w\r\n\r\n")
        until(lambda: "chatroom_http_streams 1\n" in self.metrics(), "the stream is counted")
        until(lambda: self.request("GET", "/Session/a/calls/w").status == 202, "the call is pending")
        for connection in stream, call:
            # A reset, since a client that has merely closed its sending half still gets its response.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.close()
        until(lambda: "chatroom_http_streams 0\n" in self.metrics(), "the stream has ended")
        until(lambda: 'handler="wait",status="499"} 1\n' in self.metrics(), "the call is counted")


class Deploys(Case):
    def test_a_new_hook_ends_open_streams_a_broken_one_admits_nothing_and_no_reload_removes_it(self):
        self.app = App(self, ENTITIES, http=True)

        def status(headers):
            return self.app.post("/Plain/ann/whose", headers=headers)[0]

        self.assertEqual(self.app.post("/Plain/ann/whose", headers=ANN), (200, ""))
        stream = self.request("GET", "/Order/ann/events")
        next_block(stream)
        self.app.write(ENTITIES + HOOK)
        self.assertEqual(next_block(stream)["data"]["code"], "forbidden")
        self.assertEqual(status({"Cookie": "user=crash"}), 503)
        until(lambda: status(ANN) == 200, "another worker has started")
        self.app.write(ENTITIES)
        self.app.wait_for("the previous worker keeps running")
        self.assertEqual([status(ANN), status({}), self.request("GET", "/readyz").status], [200, 403, 200])
        self.assertEqual(status({"Cookie": "user=crash"}), 503)
        until(lambda: status(ANN) == 200, "another worker has the previous code")
        self.assertEqual(status({}), 403)


SUBSCRIPTIONS = """
    import uuid
    from datetime import datetime
    from typing import Optional

    import chatroom

    @chatroom.task
    def work(task: chatroom.Task) -> None: ...

    @chatroom.entity(index=["customer", "since"])
    class Sub:
        customer: Optional[uuid.UUID] = None
        since: Optional[datetime] = None

        def open(self, ctx, customer: uuid.UUID, since: datetime) -> None:
            self.customer, self.since = customer, since
"""


class Mistakes(Case):
    @classmethod
    def setUpClass(cls):
        cls.app = App(cls, SUBSCRIPTIONS, "--http-timeout", f"{TIMEOUT}s", http=True)

    def test_a_search_takes_the_spelling_that_a_call_has_taken(self):
        values = {"customer": "AAAAAAAA-0000-0000-0000-00000000000A", "since": "2020-01-01T00:00:00+01:00"}
        self.assertEqual(self.app.post("/Sub/a/open", values), (200, None))
        for field, text in values.items():
            self.assertEqual(json.load(self.request("GET", f"/Sub?{field}={text}"))["keys"], ["a"])
            self.assert_error(self.request("GET", f"/Sub?{field}=garbage"), 400, "invalid", f'{field}="garbage"')

    def test_the_type_that_keeps_tasks_is_not_found(self):
        for headers in [{}, {"Prefer": "respond-async"}]:
            self.assert_error(self.request("POST", "/task-work/x/y", headers=headers), 404, "not-found", "keeps the tasks")


class Https(Case):
    def certify(self, source):
        self.app, self.grid = App(self, source, start=False), Servers(1)
        self.addCleanup(self.grid.close)
        self.grid.write("", "".join(f'[agent.{name}]\ntype = "entity"\nvoters = 1\n' for name in ("Order", "Plain")), tls=True)
        self.grid.cert("node", "test", "0", "--renew", "--host", self.app.host)
        self.tls = ssl.create_default_context(cafile=self.grid.folder / "test-ca.pem")
        self.app.options += ["--http", f"{self.app.host}:{HTTP_PORT}"]

    def test_local_servers_need_no_tls_of_their_own(self):
        self.certify(ENTITIES + HOOK)
        pair = self.grid.folder / "test-node-0"
        self.app.options += ["--http-cert", f"{pair}.pem", "--http-key", f"{pair}.key"]
        self.app.start()
        self.assertEqual(json.load(self.request("POST", "/Plain/ann/whose", headers=ANN, tls=self.tls)), "ann")
        self.assertEqual(self.request("POST", "/Plain/ann/whose", tls=self.tls).status, 403)

    def test_a_grid_with_tls_demands_certificates_unless_told_otherwise_and_there_is_a_hook(self):
        self.certify(ENTITIES)
        folder = self.grid.folder
        self.grid.cert("client", "test", "admin")
        self.grid.start(0, "--state", "state", "--log", "error")
        self.app.options = [
            "--grid", self.grid.file, "--id", "0", *self.app.options[-2:], "--tls-ca", folder / "test-ca.pem",
            "--tls-cert", folder / "test-client-admin.pem", "--tls-key", folder / "test-client-admin.key"]
        ended = self.app.chatroom("run", "app.py", *self.app.options, "--http-no-client-certs")
        self.assertEqual(ended.returncode, 1)
        self.assertIn("expected a hook", ended.stderr)
        self.app.write(ENTITIES + HOOK)
        self.app.start()
        self.assertRaises(OSError, self.request, "POST", "/Plain/ann/whose", headers=ANN, tls=self.tls)
        self.app.stop()
        self.app.options.append("--http-no-client-certs")
        self.app.start()
        self.assertEqual(json.load(self.request("POST", "/Plain/ann/whose", headers=ANN, tls=self.tls)), "ann")
