"""Signal handlers that raise, close or make calls, at each point of a call."""

import asyncio
import contextlib
import faulthandler
import gc
import itertools
import signal
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from tests.support import TIMEOUT, until
from tests.support.clients import KV, Asyncio, Blocking, Service, named, silent

import chatroom


class Strike:
    """Runs a handler at the first new point where Python runs those of signals: where a function
    begins or resumes, and where a built-in one has returned."""

    def __init__(self, tried, handler):
        self.tried, self.handler, self.has_struck = tried, handler, False

    def during(self, call, *args):
        # Python would drop an interrupt that strikes a finalizer of some earlier test's garbage.
        gc.disable()
        sys.setprofile(self.visit)
        try:
            return call(*args)
        finally:
            sys.setprofile(None)
            gc.enable()

    def visit(self, frame, event, _):
        if event in {"call", "c_return"} and frame.f_code.co_filename != __file__:
            point = (id(frame.f_code), frame.f_lasti, frame.f_back.f_lasti)
            if not self.has_struck and point not in self.tried:
                self.tried.add(point)
                self.has_struck = True
                self.handler()


def strikes(handler):
    """Yields a strike for each point, until a call ends before its strike."""
    tried = set()
    for point in itertools.count():
        strike = Strike(tried, handler)
        yield point, strike
        if not strike.has_struck:
            return


def raising(kind):
    def handler(*_):
        raise kind

    return handler


class TestSignals(Blocking):
    def setUp(self):
        # A deadlock must fail the suite and show where it is.
        faulthandler.dump_traceback_later(10 * TIMEOUT, exit=True)
        self.addCleanup(faulthandler.cancel_dump_traceback_later)
        # A socket that is interrupted before it has an owner is closed by the garbage collector.
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        stack.enter_context(warnings.catch_warnings())
        warnings.simplefilter("ignore", ResourceWarning)
        self.pool = stack.enter_context(ThreadPoolExecutor(1))

    def store(self):
        store = self.client("Store", Service(self, KV, count=1).addresses)
        store.put("a", "A")
        store.put("b", "B")
        return store

    def interrupt(self, strike, kind, call, *args):
        """Returns the result, or None after the interrupt, which must not be swallowed."""
        try:
            result = strike.during(call, *args)
        except kind:
            return None
        self.assertFalse(strike.has_struck)
        return result

    def signal_on_connection(self, handler):
        """Returns a silent server that sends a signal to this thread once a client greets it."""
        listener, thread = silent(self), threading.get_ident()
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handler))

        def serve():
            with listener.accept()[0] as connection:
                connection.recv(1)
                signal.pthread_kill(thread, signal.SIGUSR1)
                while connection.recv(100):
                    pass

        self.pool.submit(serve)
        return [listener.getsockname()[1]]

    def test_any_thread_gets_its_own_reply_after_an_interrupt(self):
        store = self.store()
        for kind in [KeyboardInterrupt, TimeoutError]:
            for point, strike in strikes(raising(kind)):
                self.interrupt(strike, kind, store.create, "a", "other")
                self.assertTrue(self.pool.submit(store.cas, "a", "A", "A").result(), point)

    def test_interrupt_harms_no_write_of_another_thread(self):
        store, done = self.store(), threading.Event()

        def count(key):
            store.put(key, "0")
            for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
                self.assertTrue(store.cas(key, str(number), str(number + 1)))

        # An interrupt can skip waking the next call, which then waits this long.
        with mock.patch("chatroom._threads._MAX_WAIT", 0.005), ThreadPoolExecutor(3) as pool:
            counters, tried = pool.map(count, "xyz"), set()
            try:
                for _ in range(400):
                    strike = Strike(tried, raising(KeyboardInterrupt))
                    self.assertFalse(self.interrupt(strike, KeyboardInterrupt, store.create, "a", "other"))
            finally:
                done.set()
            list(counters)

    def test_connecting_and_closing_can_be_interrupted(self):
        grid = Service(self, tail='[agent.a]\ntype = "kv"\n', tls=True, count=1)
        agent = self.client("Agent", named(self, *grid.addresses), "a", tls=grid.credentials())
        agent.ask("put b B")
        for point, strike in strikes(raising(KeyboardInterrupt)):
            self.interrupt(strike, KeyboardInterrupt, lambda: (agent.close(), agent.ask("get a")))
            self.assertEqual(agent.ask("get b"), "value B", point)

    def test_interrupted_watch_returns_each_change_once(self):
        store = self.store()
        watch = self.closing(store.watch())
        for take in [lambda: [next(watch)], watch.poll]:
            for point, strike in strikes(raising(KeyboardInterrupt)):
                store.put("a", str(point))
                changes = self.interrupt(strike, KeyboardInterrupt, take) or []
                # A poll returns nothing if the server takes more than a second.
                until(lambda found=changes: found or found.extend(watch.poll()), "the change arrives")
                self.assertEqual([change.value for change in changes], [b"%d" % point])

    def test_interrupted_watch_of_a_chat_reports_any_loss(self):
        chat = self.client("Chat", Service(self, count=1).addresses)
        events = self.closing(chat.watch())
        for point, strike in strikes(raising(KeyboardInterrupt)):
            chat.say(str(point))
            seen = [self.interrupt(strike, KeyboardInterrupt, next, events) or next(events)]
            chat.say("end")
            while seen[-1].text != "end":
                seen.append(next(events))
                if seen[-1].kind == "reconnected":
                    chat.say("end")
            words = [event.text or event.kind for event in seen[:-1] if event.kind != "up"]
            self.assertIn(words, [[str(point)], ["reconnected"], [str(point), "reconnected"]])

    def test_handler_may_close_a_client_in_a_call(self):
        store = self.store()
        for point, strike in strikes(store.close):
            store.server()
            self.assertEqual(strike.during(store.get, "a"), b"A", point)
        for _, strike in strikes(store.close):
            strike.during(store.close)

    def test_handler_may_make_calls(self):
        store = self.store()
        for point, strike in strikes(lambda: self.assertTrue(store.cas("b", "B", "B"))):
            self.assertFalse(strike.during(store.create, "a", "other"), point)

    def test_handler_may_close_a_watch(self):
        store = self.store()
        after = store.revision()
        store.put("a", "changed")
        for _, strike in strikes(lambda: watch.close()):
            with store.watch(after=after) as watch:
                strike.during(next, watch, None)
                if strike.has_struck:
                    self.assertEqual(list(watch), [])

    def test_signal_ends_a_watch_whose_server_is_silent(self):
        def handler(*_):
            self.assertRaisesRegex(chatroom.UnavailableError, "suspended", watch.poll)
            watch.close()

        watch = self.client("Store", self.signal_on_connection(handler), timeout=3600).watch(after=0)
        self.assertEqual(list(watch), [])

    def test_timeout_of_a_handler_is_not_taken_for_that_of_a_socket(self):
        chat = self.client("Chat", self.signal_on_connection(raising(TimeoutError)))
        self.assertRaises(TimeoutError, chat.log)


class TestSignalsInLoops(Asyncio):
    def test_handler_may_cancel_a_call(self):
        """From Python 3.11 on, `asyncio.run` does so on SIGINT."""
        store = self.client("Store", Service(self, KV, count=1).addresses)
        errors = []
        self.loop.set_exception_handler(lambda _, context: errors.append(context))

        def cancel():
            task.cancel()
            self.loop.call_soon_threadsafe(lambda: None)

        for point, strike in strikes(cancel):
            store.put("a", "A")
            task = self.loop.create_task(store.inner.put("b", "B"))
            with contextlib.suppress(asyncio.CancelledError):
                strike.during(self.loop.run_until_complete, task)
            self.assertEqual(errors, [], point)
            self.assertEqual(store.get("a"), b"A", point)
