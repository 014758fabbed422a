"""A private loopback address for each case, so that cases and graders can run in parallel. Python 2.7 and 3."""
import errno
import fcntl
import os
import socket
import threading

# Held while a process or a socket is created: under Python 2, a process that starts in between
# inherits the socket and keeps its port taken.
SPAWNING = threading.Lock()


class Addresses(object):
    """Hands out loopback addresses that nobody else uses.

    An address is reserved by listening on it, at the port below the grid's base port. Other
    graders, of any checkout, then skip it.
    """

    def __init__(self, base_port):
        self.base_port = base_port
        self.next = os.getpid() * 256

    def take(self):
        """Returns a free address, and the socket that reserves it."""
        with SPAWNING:
            for _ in range(4096):
                place, self.next = self.next, self.next + 1
                # 127.0.x.y stays free for people, and no part is 0 or 255.
                host = "127.%d.%d.%d" % (1 + (place >> 16) % 254, 1 + (place >> 8) % 254, 1 + place % 254)
                holder = self.listen(host, self.base_port - 1)
                if holder is None:
                    continue
                free = self.listen(host, self.base_port)
                if free is not None:
                    free.close()
                    return host, holder
                holder.close()
        raise RuntimeError("no free loopback address found")

    @staticmethod
    def listen(host, port):
        listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        fcntl.fcntl(listener, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
        try:
            listener.bind((host, port))
            listener.listen(1)
            return listener
        except socket.error as error:
            listener.close()
            if error.errno == errno.EADDRINUSE:
                return None
            raise
