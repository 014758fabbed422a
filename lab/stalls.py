"""Notices when the machine keeps the master from running. Python 2.7 and 3.

Its servers and relays have then probably stood still too, so a missed deadline proves nothing.
"""
import threading
import time

TICK = 0.2
STALL = 0.4     # seconds; failure detectors that keep the labs' one second have about so much to spare

now = getattr(time, "monotonic", time.time)


class Watchdog(object):
    """A thread that measures how late it wakes."""

    def __init__(self):     # type: () -> None
        self.due = now() + TICK
        self.longest = 0.0
        self.closed = threading.Event()
        self.thread = threading.Thread(target=self.watch)
        self.thread.daemon = True
        self.thread.start()

    def watch(self):    # type: () -> None
        while not self.closed.is_set():
            self.closed.wait(TICK)
            woken = now()
            self.longest = max(self.longest, woken - self.due)
            self.due = woken + TICK

    def close(self):    # type: () -> bool
        """Ends the thread, and returns whether there was a stall."""
        self.closed.set()
        self.thread.join()
        return max(self.longest, now() - self.due) > STALL
