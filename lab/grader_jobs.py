"""Runs the grader's jobs in parallel, and stops them on a signal. Python 2.7 and 3."""
import signal
import sys
import threading

from chatroom_lab.master_signals import ENDING

RECEIVED = []   # the signal that ends the run


def run_all(items, jobs, run, done=lambda item: None):
    """Calls `run(item, stopping)` for all items, `jobs` at a time, and `done(item)` in their order.

    `stopping` is set when the run ends early.
    """
    stopping, lock = threading.Event(), threading.Lock()
    ended = [threading.Event() for _ in items]
    failures = []
    pending = iter(list(zip(items, ended)))

    def work():
        while not stopping.is_set():
            with lock:
                item, event = next(pending, (None, None))
            if event is None:
                return
            try:
                run(item, stopping)
            except (Exception, SystemExit) as error:
                failures.append(error)
            finally:
                event.set()

    threads = [threading.Thread(target=work) for _ in range(min(jobs, len(items)))]
    try:
        for thread in threads:
            thread.daemon = True
            thread.start()
        for item, event in zip(items, ended):
            while not event.wait(0.5):
                pass    # a wait without a timeout would block Ctrl-C under Python 2
            if failures:
                raise failures[0]
            done(item)
    except BaseException:
        # Each thread now ends its master, which ends its servers.
        stopping.set()
        for which in ENDING:
            signal.signal(which, signal.SIG_IGN)
        raise
    finally:
        for thread in threads:
            if thread.is_alive():
                thread.join(15)


def handle_signal(which, _frame):
    """Ends the run at the first signal. Later ones must not interrupt the shutdown."""
    if not RECEIVED:
        RECEIVED.append(which)
        sys.exit(128 + which)


def catch_signals():
    for which in ENDING:
        # Signals that were ignored when we were started, as in a background job, stay ignored,
        # except SIGTERM.
        if which == signal.SIGTERM or signal.getsignal(which) != signal.SIG_IGN:
            signal.signal(which, handle_signal)
