"""Tests the order in which a server handles the input that has arrived while it was not scheduled."""

import contextlib
import itertools
import signal
import unittest
from collections.abc import Iterator

from tests.support import SLOW_SUSPICION, Master, Servers, until

RUNTIMES = ["std", "smol"]


@contextlib.contextmanager
def stopped(servers: Servers, number: int) -> Iterator[None]:
    servers.stop(number)
    yield
    servers.processes[number].send_signal(signal.SIGCONT)


def send(master: Master, *lines: str) -> None:
    master.socket.sendall("".join(line + "\n" for line in lines).encode())


def reply(master: Master, kind: str) -> str:
    """Returns the next line of a kind, and skips announcements."""
    return next(line for line in iter(master.line, None) if line.startswith(kind))


def log_with(master: Master, text: str) -> str:
    until(lambda: text in master.ask("get"), text)
    return master.ask("get")


class Order(unittest.TestCase):
    def connect(self, servers: Servers, number: int) -> Master:
        master = Master(servers.connect(number))
        self.addCleanup(master.close)
        return master

    def start(self, *options: str, tls: bool = False) -> tuple[Servers, Master, Master]:
        servers = Servers(2)
        self.addCleanup(servers.close)
        if tls:
            servers.secure()
        masters = []
        for number in range(2):
            state = ["--state", f"state-{number}"] if "commit" in options else []
            servers.start(number, "--log", "off", *SLOW_SUSPICION, *state, *options)
            masters.append(self.connect(servers, number))

        def sees_both(master: Master) -> bool:
            send(master, "alive")
            return reply(master, "alive") == "alive 0,1"

        until(lambda: all(map(sees_both, masters)), "both are connected")
        return servers, masters[0], masters[1]

    def test_a_command_precedes_the_messages_of_peers(self) -> None:
        for runtime, client in itertools.product(RUNTIMES, ["accepted", "new", "tls"]):
            with self.subTest(runtime=runtime, client=client):
                servers, peer, master = self.start("--runtime", runtime, tls=client == "tls")
                for _ in range(100):
                    self.connect(servers, 1).ask("alive")
                with stopped(servers, 1):
                    if client == "new":
                        master = self.connect(servers, 1)
                    send(master, "broadcast first")
                    peer.ask("broadcast second\nget")
                self.assertEqual(log_with(master, "second"), "messages first,second")

    def test_throttled_clients_do_not_count_as_busy(self) -> None:
        for runtime in RUNTIMES:
            with self.subTest(runtime=runtime):
                servers, peer, master = self.start("--runtime", runtime)
                send(peer, "broadcast " + "x" * 60_000)
                log_with(master, "x")
                for _ in range(10):
                    throttled = self.connect(servers, 1)
                    send(throttled, *["get"] * 1000)
                    throttled.socket.recv(1)
                    send(throttled, "get")
                with stopped(servers, 1):
                    send(master, "broadcast first")
                    peer.ask("broadcast second\nalive")
                self.assertEqual(log_with(master, "second").split(",")[1:], ["first", "second"])

    def test_a_query_follows_the_messages_of_peers(self) -> None:
        for runtime, client in itertools.product(RUNTIMES, ["accepted", "new"]):
            with self.subTest(runtime=runtime, client=client):
                servers, peer, master = self.start("--runtime", runtime)
                with stopped(servers, 1):
                    if client == "new":
                        master = self.connect(servers, 1)
                    send(master, "broadcast first")
                    peer.ask("broadcast second\nget")
                    send(master, "get")
                self.assertEqual(master.line(), "messages first,second")

    def test_a_vote_applies_to_the_next_transaction(self) -> None:
        for runtime in RUNTIMES:
            with self.subTest(runtime=runtime):
                servers, coordinator, participant = self.start("--runtime", runtime, "--protocol", "commit")
                for _ in range(10):
                    send(coordinator, "add kept url")
                    self.assertEqual(reply(coordinator, "ack"), "ack commit")
                    with stopped(servers, 1):
                        send(participant, "vote NO")
                        send(coordinator, "add refused url", "alive")
                        reply(coordinator, "alive")
                    self.assertEqual(reply(coordinator, "ack"), "ack abort")
