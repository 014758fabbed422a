#!/usr/bin/env python3
"""Checks that one of three servers, with default settings, serves a crowd of clients.

For both stores and the chat, the crowd watches, and every change must reach each watcher while the servers keep
their links. Then a tenth of a store's crowd asks for a large value at once, which for the agent is four times
the clients' memory budget. Nobody may be disconnected.
"""

import argparse
import contextlib
import resource
import selectors
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/support/kit"))

from kit import PROGRAM, TIMEOUT, Master, Servers, until

# The options, the end of the grid's file, and the largest value of each subject.
SUBJECTS = {
    "kv": (["--protocol", "kv", "--state", "state"], "", 60_000),
    "agent": (["--state", "state"], '[agent.store]\ntype = "kv"\nvoters = 3\n', 1 << 20),
    "chat": ([], "", 0),
}
# The first message is long, so that writing it to the whole crowd takes longer than peers wait for a heartbeat.
MESSAGES = [b"x" * 60_000, *(b"%d" % number for number in range(20))]
IDLE_SECONDS = 2


def frame(body):
    return b"%d-%s" % (len(body), body)


class Client:
    """A connection without a buffer of its own. `send` and `reply` use the store's frames."""

    def __init__(self, servers):
        self.socket = servers.connect(0)
        self.socket.settimeout(TIMEOUT)

    def read(self, count):
        received = bytearray()
        while len(received) < count:
            part = self.socket.recv(count - len(received))
            assert part, f"disconnected after {len(received)} of {count} bytes"
            received += part
        return bytes(received)

    def send(self, body):
        self.socket.sendall(frame(body))

    def reply(self):
        length = b""
        while not length.endswith(b"-"):
            length += self.read(1)
        return self.read(int(length[:-1]))

    def ask(self, body):
        self.send(body)
        return self.reply()


def idle_processors(servers):
    before = servers.cpu()
    time.sleep(IDLE_SECONDS)
    return (servers.cpu() - before) / IDLE_SECONDS


def watch_store(servers, writer, crowd):
    revision = int(writer.ask(b"revision").split()[1])
    for client in crowd:
        client.send(b"wait 600000 watch %d news" % revision)
    # The answer to a later request shows that the server has got this far.
    assert writer.ask(b"get news") == b"none"
    idle = idle_processors(servers)
    assert writer.ask(b"put news 1") == b"ok"
    for client in crowd:
        assert client.reply() == b"changes %d 1 %d put 4-news 1-1" % (revision + 1, revision + 1)
    return idle


def watch_chat(servers, writer, crowd):
    alive = b"alive 0,1,2\n"
    for client in crowd:
        client.socket.sendall(b"watch\nalive\n")
        assert client.read(len(alive)) == alive
    idle = idle_processors(servers)
    for message in MESSAGES:
        writer.socket.sendall(b"broadcast %s\nalive\n" % message)
        assert writer.read(len(alive)) == alive
    expected = b"".join(b"delivered 0 %s\n" % message for message in MESSAGES)
    for client in crowd:
        assert client.read(len(expected)) == expected
    return idle


def get_at_once(writer, readers, size):
    value = frame(bytes(range(256)) * (size // 256))
    assert writer.ask(b"put large " + value) == b"ok"
    for client in readers:
        client.send(b"get large")
    expected = frame(b"value " + value)
    with selectors.DefaultSelector() as selector:
        for client in readers:
            selector.register(client.socket, selectors.EVENT_READ, memoryview(expected))
        while selector.get_map():
            ready = selector.select(TIMEOUT)
            assert ready, f"{len(selector.get_map())} replies are missing"
            for key, _ in ready:
                part = key.fileobj.recv(len(expected))
                assert part, f"disconnected with {len(key.data)} bytes left"
                assert part == bytes(key.data[:len(part)]), part[:200]
                if len(part) < len(key.data):
                    selector.modify(key.fileobj, selectors.EVENT_READ, key.data[len(part):])
                else:
                    selector.unregister(key.fileobj)


def check(name, options):
    flags, tail, largest = SUBJECTS[name]
    with Servers(3, options.program) as servers, contextlib.ExitStack() as connections:
        if options.tls:
            servers.secure()
        else:
            servers.write()
        servers.file.write_text(servers.file.read_text() + tail)
        servers.start_all(*flags, "--runtime", options.runtime, "--log", "error")
        until(lambda: "unready=" not in (status := servers.ask(0, "status")) and "up=[0,1,2]" in status, "ready")
        linked = time.monotonic()
        writer, *crowd = [Client(servers) for _ in range(options.clients + 1)]
        for client in [writer, *crowd]:
            connections.callback(client.socket.close)
        idle = (watch_store if largest else watch_chat)(servers, writer, crowd)
        memory = servers.memory() >> 10
        if largest:
            get_at_once(writer, crowd[::10], largest)
        elapsed = int(time.monotonic() - linked)
        ages = connections.enter_context(contextlib.closing(Master(servers.connect(0)))).status()["linked-s"]
        assert all(int(age) >= elapsed for age in ages.strip("[]").split(",")[1:]), f"a link broke: {ages}"
        print(f"{name}: {len(crowd)} idle watchers; the servers take {idle:.3f} processors and {memory} MiB", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("subjects", nargs="*", default=list(SUBJECTS), help=", ".join(SUBJECTS))
    parser.add_argument("--clients", type=int, default=10_000)
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--runtime", default="std")
    parser.add_argument("--program", default=PROGRAM)
    options = parser.parse_args()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    for name in options.subjects:
        check(name, options)


if __name__ == "__main__":
    main()
