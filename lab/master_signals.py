"""How the master handles signals. Python 2.7 and 3."""
import os
import signal

from chatroom_lab.master_constants import RAISE_AGAIN
from chatroom_lab.master_waits import now, retry_on_eintr

ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


class Signalled(BaseException):
    """A signal asked the master to end."""

    def __init__(self, number):
        BaseException.__init__(self, number)
        self.number = number


class Signals(object):
    """Decides what signals do, and when they may interrupt the master.

    A signal that ends the run is raised as Signalled, and later ones are ignored, so that nothing
    interrupts the shutdown. If the shutdown has not begun after RAISE_AGAIN seconds, the next
    signal is raised again, since an exception can get lost (readline drops those of its completer).
    Within `with signals:` a signal waits for the end of the block.

    For a user at a terminal, SIGINT raises KeyboardInterrupt if the run has set `interruptible`,
    which one interrupt resets. Otherwise it has no effect.
    """

    def __init__(self):
        self.deferred = 0           # the number of open `with` blocks
        self.ignoring = False       # the run is ending: signals have no effect
        self.ending = None          # the number of the signal that ends the run
        self.raised = None          # when Signalled was last raised
        self.user = False           # SIGINT comes from a user
        self.interruptible = False
        self.interrupted = False    # a SIGINT is pending
        self.half_typed = None      # returns the line being typed, where that is possible
        self.typed = None           # what it returned at the last interrupt

    def catch(self):
        for which in ENDING:
            # Signals that were ignored when we were started, as in a background job, stay ignored,
            # except SIGTERM.
            if which == signal.SIGTERM or signal.getsignal(which) != signal.SIG_IGN:
                signal.signal(which, self.handle)

    def catch_user(self):
        """Handles Ctrl-C on our terminal, even if it was ignored when we were started."""
        self.user = True
        signal.signal(signal.SIGINT, self.handle)

    def ignore(self):
        """Ignores signals from now on, also in processes that are started from now on."""
        self.ignoring = True
        for which in ENDING:
            signal.signal(which, signal.SIG_IGN)

    def handle(self, which, _frame):
        # A further signal may arrive between any two lines here. Its own call of this method then
        # raises, which ends this call too.
        if self.ignoring or self.raised is not None and now() < self.raised + RAISE_AGAIN:
            return
        if which == signal.SIGINT and self.user:
            if self.interruptible:
                self.interrupted = self.deferred > 0
                if not self.deferred:
                    self.interrupt()
            return
        self.ending = which
        if not self.deferred:
            self.end()

    def end(self):
        self.raised = now()
        raise Signalled(self.ending)

    def interrupt(self):
        self.interruptible = self.interrupted = False
        self.typed = self.half_typed() if self.half_typed else None
        raise KeyboardInterrupt()

    def __enter__(self):
        self.deferred += 1

    def __exit__(self, *_):
        self.deferred -= 1
        if self.deferred or self.ignoring:
            return
        if self.ending is not None:
            self.end()
        if self.interrupted:
            self.interrupt()


def as_init():
    """Does what PID 1 of a namespace must do, if this is one, and then returns only in a child.

    PID 1 must wait for orphaned processes, of which the master knows nothing. So the parent only
    waits, passes signals on to the child, and exits with the child's status.
    """
    if os.getpid() != 1:
        return
    child = os.fork()
    if child == 0:
        return
    for which in ENDING:
        # Signals of the keyboard reach the child directly.
        keys = which in (signal.SIGINT, signal.SIGQUIT) and os.isatty(0)
        signal.signal(which, signal.SIG_IGN if keys else lambda number, _: os.kill(child, number))
    while True:
        ended, status = retry_on_eintr(os.wait)
        if ended == child:
            os._exit(os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status))
