"""The client of entities, with the test as its servers."""

import asyncio
import copy
import socket
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from types import SimpleNamespace
from unittest import mock

import chatroom
import chatroom.aio

TIMEOUT = 90
TRACE = f"00-{1:032x}-{2:016x}-01"


@chatroom.entity(index=["owner", "total"])
class Bill:
    owner: str = ""
    total: Decimal = Decimal(0)
    note: str = ""

    def get(self, ctx) -> Decimal:
        return self.total


class Peer:
    """The server's end of a client's next connection."""

    def __init__(self, test, version="0.1.6"):
        self.socket, _ = test.listener.accept()
        self.socket.settimeout(TIMEOUT)
        self.input = self.socket.makefile("rb")
        test.addCleanup(self.close)
        test.assertEqual([self.read() for _ in range(3)], [["codes"], ["status"], ["@grid entities"]])
        replies = ["codes", f"status id=0 version={version} up=[0]", "entities"]
        self.socket.sendall("".join(f"{len(reply)}-{reply}" for reply in replies).encode())

    def close(self):
        self.input.close()
        self.socket.close()

    def send(self, *fields):
        message = "\t".join(fields).encode()
        self.socket.sendall(b"%d-%b" % (len(message), message))

    def read(self):
        length = b""
        while (byte := self.input.read(1)).isdigit():
            length += byte
        fields = self.input.read(int(length)).decode().split("\t")
        if fields[0] != "ping":
            return fields
        self.send(fields[1], "ok")
        return self.read()

    def answer(self, *reply):
        """Answers the next request, and returns it without its tag."""
        verb, tag, *fields = self.read()
        self.send(tag, *reply)
        return [verb, *fields]


class Dialogues(unittest.TestCase):
    def setUp(self):
        # However busy the machine is, the client must not take the test for a server that hangs.
        attempt_timeout = mock.patch("chatroom._link._ATTEMPT_TIMEOUT", TIMEOUT)
        attempt_timeout.start()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.settimeout(TIMEOUT)
        self.servers = [self.listener.getsockname()[1]]
        self.client = chatroom.Entities(self.servers, timeout=TIMEOUT)
        self.threads = ThreadPoolExecutor(4)
        for cleanup in (attempt_timeout.stop, self.listener.close, self.client.close, self.threads.shutdown):
            self.addCleanup(cleanup)

    def call(self, **options):
        return self.threads.submit(self.client.get("T", "k", **options).add, by=1)

    def test_every_retry_is_the_same_call(self):
        result, peer = self.call(), Peer(self)
        first = peer.read()
        for code in ("pending", "unavailable", "uncertain", None):
            peer.send(first[1], code, "why") if code else peer.close()
            peer = peer if code == "pending" else Peer(self)
            self.assertEqual(peer.read(), first)
        peer.send(first[1], "ok", "7")
        self.assertEqual(result.result(), 7)

    def test_a_waiting_call_delays_no_other_and_stays_the_oldest(self):
        slow, peer = self.call(), Peer(self)
        self.assertEqual(peer.read()[7:], ["1", "1"])
        fast = self.call()
        self.assertEqual(peer.read()[7:], ["2", "1"])
        peer.send("2", "refused", "no")
        self.assertIsInstance(fast.exception(), chatroom.Refused)
        peer.send("1", "ok", "null")
        self.assertIsNone(slow.result())
        self.call()
        self.assertEqual(peer.read()[7:], ["3", "3"])
        peer.send("3", "ok", "null")

    def test_a_waiting_call_pins_one_window_of_results(self):
        def quick():
            result, request = self.call(), peer.read()
            peer.send(request[1], "ok", "null")
            result.result()
            return request[6] == first[6], int(request[7]) - int(request[8])

        slow, peer = self.call(), Peer(self)
        first = peer.read()
        with mock.patch("chatroom._entities.calls._WINDOW", 3, create=True):
            spans = [quick() for _ in range(4)]
            peer.send(first[1], "pending", "why")
            self.assertEqual(peer.read(), first)
            peer.send(first[1], "ok", "null")
            slow.result()
            self.assertEqual([*spans, quick()], [(True, 1), (True, 2), (False, 0), (False, 0), (True, 0)])

    def test_a_refusal_of_a_retry_is_uncertain_only_if_an_attempt_may_have_counted(self):
        for code, error in [("unavailable", chatroom.FullError), ("uncertain", chatroom.UncertainError)]:
            result = self.call(idempotency_key="once")
            for answer in (code, "full"):
                peer = Peer(self)
                request = peer.read()
                self.assertEqual(request[6:], ["once", "0", "0"])
                peer.send(request[1], answer, "why")
            self.assertIsInstance(result.exception(), error)
            self.client.close()

    def test_a_copy_has_another_identity(self):
        identities = set()
        for client in (self.client, copy.deepcopy(self.client)):
            with client:
                result, peer = self.threads.submit(client.get("T", "k").add), Peer(self)
                identities.add(peer.read()[6])
                peer.send("1", "ok", "1")
                result.result()
        self.assertEqual(len(identities), 2)

    def test_wrong_input_is_not_sent(self):
        for attempt in (
            self.client.get("T", "a\tb").add,
            self.client.get("T", "k", idempotency_key="").add,
            lambda: self.client.get("T", "k").add(1),
            lambda: self.client.events("T", "k", after=-1),
            self.client.get("T", "k", caller="a\tb").add,
            self.client.start("T", "k", idempotency_key="").add,
            lambda: self.client.result("T", "k", "id", timeout=-1),
            lambda: self.client.find(Bill).page(limit=0),
            lambda: self.client.find(Bill).page(after="a\tb"),
            lambda: self.client.find("T", **{"a\tb": 1}),
        ):
            self.assertRaises(chatroom.InvalidError, attempt)

    def test_a_server_that_is_too_old_gets_no_call(self):
        result, old = self.call(), Peer(self, "0.1.5")
        self.assertEqual(old.input.read(), b"")
        self.assertRaisesRegex(chatroom.InvalidError, "runs version 0.1.5: expected 0.1.6 or later", result.result)

    def test_a_call_carries_its_caller_and_trace(self):
        result = self.call(caller="ann", traceparent=TRACE)
        self.assertEqual(Peer(self).answer("ok", "1")[-2:], ["ann", TRACE])
        self.assertEqual(result.result(), 1)

    def test_a_call_joins_the_current_span(self):
        context = SimpleNamespace(is_valid=True, trace_id=1, span_id=2, trace_flags=1)
        tracing = SimpleNamespace(get_current_span=lambda: SimpleNamespace(get_span_context=lambda: context))
        with mock.patch.dict(sys.modules, {"opentelemetry.trace": tracing}):
            result, peer = self.call(), Peer(self)
            self.assertEqual(peer.answer("ok", "1")[-2:], ["", TRACE])
            result.result()

    def test_a_started_call_has_its_result_later(self):
        started, peer = self.threads.submit(self.client.start(Bill, "k", caller="ann").get), Peer(self)
        request = peer.answer("ok")
        call = started.result()
        self.assertEqual(request, ["submit", "Bill", "k", "get", "{}", call.id, "0", "0", "ann"])
        result = self.threads.submit(call.result, 0)
        self.assertEqual(peer.answer("pending", "queued"), ["result", "Bill", "k", call.id, "0", "ann"])
        self.assertIsInstance(result.exception(), chatroom.UncertainError)
        result = self.threads.submit(self.client.result, Bill, "k", call.id, handler="get", caller="ann")
        for reply in (["pending", "queued"], ["ok", '"1.50"']):
            self.assertEqual(peer.answer(*reply), ["result", "Bill", "k", call.id, "1", "ann"])
        self.assertEqual(result.result(), Decimal("1.50"))

    def test_find_encodes_by_the_field_and_fills_its_page(self):
        found = self.client.find(Bill, owner__in=["ann", "bob"], total__gte=5).order_by("-total")
        page, peer = self.threads.submit(found.page, 3), Peer(self)
        conditions = ["owner", "eq", '"ann"', "owner", "eq", '"bob"', "total", "ge", '"5"']
        for limit, after, reply in [("3", "", ["p", "a"]), ("2", "p", ["q"]), ("2", "q", ["r", "b", "c"])]:
            self.assertEqual(peer.answer("ok", *reply), ["find", "Bill", "total", "desc", limit, after, *conditions])
        self.assertEqual(page.result(), chatroom.Page(["a", "b", "c"], "r"))
        self.assertEqual(list(self.client.find(Bill, owner__in=[])), [])

    def test_a_wrong_condition_is_named(self):
        for conditions, message in [
            ({"note": ""}, "Bill.note has no index: expected owner or total"),
            ({"total__over": 1}, "total__over: expected total, or total__in or __lt"),
            ({"total__lt": "1"}, "total__lt: expected an instance of Decimal"),
            ({"total__lt": None}, "total__lt: expected a bound"),
            ({"owner__in": "ann"}, "owner__in: expected a list"),
            ({"owner__in": ["ann"], "owner": "bob"}, "expected either"),
            ({"total__in": range(65)}, "at most 64"),
        ]:
            self.assertRaisesRegex(chatroom.InvalidError, message, self.client.find, Bill, **conditions)
        self.assertRaisesRegex(chatroom.InvalidError, "Bill.note", self.client.find(Bill).order_by, "-note")

    def test_events_resume_after_the_last_one(self):
        def follow():
            with self.client.events("T", "k", after=None) as events:
                found = [next(events) for _ in range(3)]
                self.assertRaises(chatroom.ExpiredError, next, events)
                return [(event.number, event.value) for event in found], events.last, events.position

        result = self.threads.submit(follow)
        for dialogue in ({"now@": "ok\t4@h", "4@h": "ok\t6\t50\t60"}, {"6@h": "ok\t7\t70", "7@h": "expired\tgone"}):
            peer = Peer(self)
            for after, reply in dialogue.items():
                request = peer.read()
                self.assertEqual(request[4], after)
                peer.send(request[1], reply)
            peer.close()
        self.assertEqual(result.result(), ([(5, 50), (6, 60), (7, 70)], 7, "7@h"))

    def test_a_subscriber_does_not_take_a_cut_off_server_for_a_quiet_entity(self):
        with self.client.events("T", "k", after=4) as events:
            result, peer = self.threads.submit(next, events), Peer(self)
            peer.send(peer.read()[1], "unavailable", "no majority")
            peer = Peer(self)
            for after, reply in {"now": "ok\t9", "4@": "ok\t5\t50"}.items():
                request = peer.read()
                self.assertEqual(request[4], after)
                peer.send(request[1], reply)
            self.assertEqual(result.result().number, 5)

    def test_a_cancelled_task_leaves_the_connection_to_the_others(self):
        async def calls():
            async with chatroom.aio.Entities(self.servers, timeout=TIMEOUT) as client:
                first, second = (asyncio.create_task(client.get("T", key).add()) for key in "ab")
                peer = await asyncio.to_thread(Peer, self)
                tags = [(await asyncio.to_thread(peer.read))[1] for _ in range(2)]
                first.cancel()
                await asyncio.wait([first])
                for tag in tags:
                    peer.send(tag, "ok", tag)
                return await second

        self.assertEqual(asyncio.run(calls()), 2)

    def test_the_server_learns_of_each_call_that_is_given_up(self):
        async def calls():
            async with chatroom.aio.Entities(self.servers, timeout=TIMEOUT) as client:
                tasks = [asyncio.create_task(client.get("T", key).add()) for key in "abc"]
                peer = await asyncio.to_thread(Peer, self)
                tags = [(await asyncio.to_thread(peer.read))[1] for _ in tasks]
                for index in 1, 0, 2:
                    tasks[index].cancel()
                    self.assertEqual(await asyncio.to_thread(peer.answer, "ok"), ["cancel", tags[index]])

        asyncio.run(calls())

    def test_a_retried_query_is_cancelled_in_time_to_be_unavailable(self):
        result, peer = self.call(), Peer(self)
        peer.answer("pending", "later [query-retried]")
        tag = peer.read()[1]
        core = self.client._turns.core
        request = core.callers[0].request
        request.ends_at = 0
        peer.send("ping", "ok")
        self.assertEqual(peer.read(), ["cancel", "ping", tag])
        # The time is up once the reply has been handled.
        core.link.call.left = lambda: request.doubts
        peer.send(tag, "unavailable", "cancelled")
        self.assertRaisesRegex(chatroom.UnavailableError, "later", result.result)

    def test_a_request_that_fails_moves_alone(self):
        slow, first = self.call(), Peer(self)
        tag = first.read()[1]
        failing = self.call()
        request = first.read()
        # The client's patience is over at once.
        with mock.patch("chatroom._entities.calls.Calls._leave_soon", lambda calls, _: setattr(calls, "_leave_at", 0)):
            first.send(request[1], "unavailable", "not yet")
            second = Peer(self)
        self.assertEqual(second.read(), request)
        first.send(tag, "ok", "1")
        second.send(request[1], "ok", "2")
        self.assertEqual((slow.result(), failing.result()), (1, 2))
        self.assertEqual(first.input.read(), b"")

    def test_a_client_returns_to_its_first_server_when_that_is_healthy(self):
        self.client = chatroom.Entities(self.servers * 2, timeout=TIMEOUT)
        self.addCleanup(self.client.close)
        result = self.call()
        Peer(self).answer("unavailable", "stopping")
        second = Peer(self)
        second.answer("ok", "1")
        result.result()
        with mock.patch.multiple("chatroom._link", _RECHECK=0, _SEARCH=TIMEOUT):
            for health in "unavailable", "ok":
                result, first = self.call(), Peer(self)
                self.assertEqual(first.answer(health), ["keys", "T", "stuck"])
                (first if health == "ok" else second).answer("ok", "2")
                self.assertEqual(result.result(), 2)

    def test_large_calls_and_large_replies_do_not_block_each_other(self):
        async def calls():
            async with chatroom.aio.Entities(self.servers, timeout=TIMEOUT) as client:
                return await asyncio.gather(*(client.get("T", "k").echo(text="x" * 250_000) for _ in range(80)))

        result, peer = self.threads.submit(asyncio.run, calls()), Peer(self)
        for _ in range(80):
            request = peer.read()
            peer.send(request[1], "ok", request[5])
        self.assertEqual([len(reply["text"]) for reply in result.result()], [250_000] * 80)
