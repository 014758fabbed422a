"""Proxies that lose replies."""

import contextlib
import itertools
import socket
import socketserver
import threading

from interfaces import counted, read_frame


class LossyProxy(socketserver.ThreadingTCPServer):
    """Passes frames on, each connection to the next server. It withholds each `ok` until one connection
    is owed `count` of them, and closes that connection. From then on it loses nothing."""

    daemon_threads = True

    def __init__(self, servers, count, handler=None):
        super().__init__(("127.0.0.1", 0), handler or Handler)
        self.servers, self.count, self.has_cut = itertools.cycle(servers), count, False
        self.address = "%s:%d" % self.server_address
        threading.Thread(target=self.serve_forever, args=[0.01]).start()

    def close(self):
        self.shutdown()
        self.server_close()


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        proxy, withheld, is_first = self.server, 0, not self.server.has_cut
        upstream = socket.create_connection(tuple(next(proxy.servers).split(":")))
        threading.Thread(target=self.forward, args=[upstream], daemon=True).start()
        with upstream, upstream.makefile("rb") as replies, contextlib.suppress(OSError):
            while withheld < proxy.count:
                reply = read_frame(replies)
                if reply.startswith(b"session ") and is_first:
                    # Otherwise a late writer's session would wait behind a withheld reply.
                    sessions = [reply, *(read_frame(replies) for _ in range(proxy.count - 1))]
                    self.wfile.write(b"".join(map(counted, sessions)))
                    is_first = False
                    continue
                is_first &= reply.startswith((b"codes", b"status"))
                withheld += reply == b"ok" and not proxy.has_cut
                if not withheld:
                    self.wfile.write(counted(reply))
            proxy.has_cut = True

    def forward(self, upstream):
        with contextlib.suppress(OSError):
            while data := self.request.recv(1 << 16):
                upstream.sendall(data)
            upstream.shutdown(socket.SHUT_RDWR)


class RestoreCutter(Handler):
    """Closes a connection in place of the first `done`, with which a restore ends."""

    def handle(self):
        proxy = self.server
        upstream = socket.create_connection(tuple(next(proxy.servers).split(":")))
        threading.Thread(target=self.forward, args=[upstream], daemon=True).start()
        with upstream, upstream.makefile("rb") as replies, contextlib.suppress(OSError):
            while (reply := read_frame(replies)) != b"done" or proxy.has_cut:
                self.wfile.write(counted(reply))
            proxy.has_cut = True
