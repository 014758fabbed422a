"""Plays the server of each dialogue that the client in Rust is tested with too."""

import contextlib
import functools
import socket
import socketserver
import threading
import time
from unittest import mock

from tests.support import ROOT, TIMEOUT, until
from tests.support.clients import Asyncio, Blocking, first_attempt

# isort: split
from tests.support import repeat_if_stalled, within

import chatroom

DIALOGUES = (ROOT / "cli/client/tests/dialogues.txt").read_text().split("\n\n")[1:]


def first_change(store):
    with contextlib.closing(store.watch("k", 1)) as watch:
        return next(watch)


CALLS = {
    "put": ("Store", lambda store: store.put("k", "v") is None),
    "get": ("Store", lambda store: store.get("k") == b"v"),
    "renew": ("Store", lambda store: store.renew(3) is None),
    "ttl": ("Store", lambda store: store.put_with_ttl("k", "v", 1) is None),
    "watch": ("Store", first_change),
    "ask": ("Agent", lambda agent: agent.ask("hi") in {"ok", ""}),
    "say": ("Chat", lambda chat: chat.say("hi") is None),
}


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def requests(self, is_framed):
        if not is_framed:
            yield from self.rfile
        while length := b"".join(iter(lambda: self.rfile.read(1).strip(b"-"), b"")):
            yield self.rfile.read(int(length))

    def handle(self):
        with contextlib.suppress(ConnectionError):
            is_framed = self.rfile.peek(1)[:1].isdigit()
            for request in self.requests(is_framed):
                reply = self.server.answer(request.decode().strip())
                if reply == "(closes)":
                    return
                if reply == "(ok after 1.5 s)":
                    time.sleep(1.5)
                    reply = "ok"
                if reply not in {"(silence)", "(nothing)"}:
                    frames = "".join(f"{len(part)}-{part}" for part in reply.split(" + "))
                    for char in frames if is_framed else reply + "\n":
                        self.wfile.write(char.encode())


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, script, version):
        super().__init__(("127.0.0.1", 0), Handler)
        self.left, self.unexpected = script, []
        self.status = f"status id=0 version={version} role=leader"
        threading.Thread(target=self.serve_forever, args=[0.01]).start()

    def answer(self, request):
        if request == "codes":
            return "codes"
        if request == "status":
            return self.status
        if request == "agent a":
            self.status = "status leads=[a]"
            return "(nothing)"
        if request == "@grid lines":
            return "lines"
        if not self.left or self.left[0][0] != request:
            self.unexpected.append(request)
            return "error rejected unexpected"
        return "(silence)" if self.left[0][1] == "(silence)" else self.left.pop(0)[1]


class Dialogues:
    def play(self, dialogue):
        (call, title), *script = (line.split(" => ") for line in dialogue.splitlines())
        server = Server(script, "0.1.5" if "too old" in title else "0.1.6")
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        waits = "(silence)" in dialogue
        kind, perform = CALLS[call]
        name = ["a"] if kind == "Agent" else []
        client = self.client(kind, [server.server_address[1]], *name, timeout=2 if waits else 60)
        began = time.monotonic()
        try:
            outcome = "ok" if perform(client) else "wrong"
        except chatroom.Error as error:
            outcome = error.code
        within(title, time.monotonic() - began, 2 * client.timeout)
        if dialogue.endswith("(nothing)"):
            until(lambda: not server.left, "the last request arrives")
        expected = (title.partition(":")[0], [], waits)
        self.assertEqual((outcome, server.unexpected, len(server.left)), expected)

    def test_client_plays_its_part(self):
        self.assertGreater(len(DIALOGUES), 10)
        for dialogue in DIALOGUES:
            # In the others, an attempt that timed out would repeat a request against the script.
            needs_timeout = "hangs" in dialogue or "(ok after" in dialogue
            timeout = first_attempt(1 if needs_timeout else TIMEOUT)
            with self.subTest(dialogue.partition("\n")[0]), timeout:
                repeat_if_stalled(functools.partial(self.play, dialogue))

    def test_only_its_own_code_has_a_cause(self):
        for code in "full", "expired", "rejected", "invalid":
            for cause, owner in ("[low-disk]", "full"), ("[no-session]", "expired"):
                error = chatroom._errors.parse(f"{code} no item named {cause}")
                self.assertEqual(cause in str(error), code != owner, error)

    def test_wrong_arguments_are_named(self):
        for wrong in ["", "host", ":1", "a:0", "a:65536", "::1", "http://a:1", "a..b:1"]:
            with self.assertRaises(chatroom.InvalidError) as caught:
                self.client("Store", [wrong])
            self.assertIn(repr(wrong), str(caught.exception))
        self.assertRaises(chatroom.InvalidError, self.client, "Agent", "1", "a\ncrash")

    def test_lookup_that_hangs_ends_with_the_time_limit(self):
        released, returned = threading.Event(), threading.Event()
        self.addCleanup(released.set)

        def look_up(host, port, family=0, type=0, proto=0, flags=0):
            if not flags & socket.AI_NUMERICHOST:
                released.wait(TIMEOUT)
                returned.set()
            raise socket.gaierror

        store = self.client("Store", "slow.invalid:1", timeout=0.1)
        with mock.patch("socket.getaddrinfo", look_up):
            self.assertRaises(chatroom.UnavailableError, store.get, "k")
        self.assertFalse(returned.is_set())


class TestBlocking(Dialogues, Blocking):
    pass


class TestAsyncio(Dialogues, Asyncio):
    pass
