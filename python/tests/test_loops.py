"""The clients for asyncio under cancellation, and in several event loops."""

import asyncio
import gc
import itertools
import select
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from tests.support import TIMEOUT
from tests.support.clients import KV, Asyncio, Service, named, silent

import chatroom


async def started(call, turns=1):
    task = asyncio.ensure_future(call)
    for _ in range(turns):
        await asyncio.sleep(0)
    return task


class TestLoops(Asyncio):
    def store(self):
        store = self.client("Store", Service(self, KV, count=1).addresses)
        store.put("a", "A")
        store.put("b", "B")
        return store.inner

    def finish(self, call):
        return self.loop.run_until_complete(asyncio.wait_for(call, TIMEOUT))

    def cancel_at(self, point, call):
        """Cancels a call when the loop is given its nth callback. Returns whether it still ran."""
        task, count, accepted = self.loop.create_task(call), itertools.count(), []
        call_soon = self.loop.call_soon

        def counting(*args, **kwargs):
            if next(count) == point:
                call_soon(lambda: accepted.append(task.cancel()))
            return call_soon(*args, **kwargs)

        with mock.patch.object(self.loop, "call_soon", counting):
            self.loop.run_until_complete(asyncio.wait([task]))
        self.assertEqual(task.cancelled(), any(accepted), point)
        return task.cancelled()

    def test_no_cancellation_is_lost(self):
        for has_tls in [False, True]:
            grid = Service(self, KV, tls=has_tls, count=1)
            tls = grid.credentials() if has_tls else None
            store = self.client("Store", named(self, *grid.addresses), tls=tls)
            store.put("b", "B")
            for point in itertools.count():
                store.close()
                if not self.cancel_at(point, store.inner.put("a", "A")):
                    break
                self.assertEqual(store.get("b"), b"B")
            self.assertGreater(point, 1)

    def test_cancellation_harms_no_write_of_another_task(self):
        async def create(store, turns):
            tasks = [asyncio.ensure_future(store.create(f"{turns}/{n // 2}", "")) for n in range(12)]
            for _ in range(turns):
                await asyncio.sleep(0)
            for task in tasks[:2] + tasks[6:8]:
                task.cancel()
            return await asyncio.gather(*tasks[2:6], *tasks[8:])

        store = self.store()
        for turns in range(20):
            self.assertEqual(sum(self.finish(create(store, turns))), 4)

    def test_impatient_caller_leaves_a_silent_server(self):
        async def reconnect(events):
            while True:
                task = await started(events.poll())
                await asyncio.wait([task], timeout=0.5)
                if not task.cancel() and task.result() == chatroom.Event("reconnected"):
                    return

        grid = Service(self)
        events = self.closing(self.client("Chat", grid.addresses).watch()).inner
        events.timeout = 4
        grid.stop(0)
        grid.stop(1)
        self.finish(reconnect(events))

    def test_loops_share_a_client_in_turn_and_at_once(self):
        store = self.store()
        self.assertEqual(asyncio.run(store.get("a")), b"A")
        with ThreadPoolExecutor(4) as pool:
            created = pool.map(lambda n: asyncio.run(store.create(str(n % 10), "")), range(40))
            self.assertEqual(sum(created), 10)
        self.assertEqual(self.finish(store.get("b")), b"B")

    def test_watch_of_a_chat_loses_nothing_between_loops(self):
        chat = self.client("Chat", Service(self, count=1).addresses).inner
        events = self.closing(asyncio.run(chat.watch()))
        for text in ["one", "two"]:
            asyncio.run(chat.say(text))
            while (event := asyncio.run(events.__anext__())).kind == "up":
                pass
            self.assertEqual(event.text, text)

    def test_call_in_a_stopped_loop_blocks_nobody(self):
        store = self.store()
        task = self.loop.create_task(store.create("a", "other"))
        self.loop.stop()
        self.loop.run_forever()
        self.assertTrue(asyncio.run(store.cas("b", "B", "C")))
        self.assertFalse(self.finish(task))

    def test_calls_in_a_closed_loop_block_nobody(self):
        store = self.store()
        # The loop would report the tasks that it abandons.
        self.loop.set_exception_handler(lambda *_: None)
        tasks = [self.loop.create_task(store.get("a")) for _ in range(2)]
        self.loop.stop()
        self.loop.run_forever()
        self.loop.close()

        async def collect_in_a_call():
            task = await started(store.get("b"))
            tasks.clear()
            gc.collect()
            return await task

        self.assertEqual(asyncio.run(collect_in_a_call()), b"B")

    def test_close_ends_watchers_of_a_silent_server(self):
        async def follow(watch):
            return [change async for change in watch]

        for accepts in [False, True]:
            store = self.client("Store", [silent(self, accepts).getsockname()[1]], timeout=3600)
            watch = store.watch(after=0).inner
            tasks = [self.finish(started(follow(watch))) for _ in range(2)]
            self.finish(asyncio.to_thread(watch.close))
            self.assertEqual(self.finish(asyncio.gather(*tasks)), [[], []])

    def test_close_lets_a_call_finish(self):
        async def say(chat):
            await chat.server()
            task = await started(chat.say("hi"))
            chat.close()
            await task
            return await chat.log()

        chat = self.client("Chat", Service(self, count=1).addresses)
        self.assertEqual(self.finish(say(chat.inner)), "hi")

    def test_lookup_that_hangs_does_not_hold_up_the_loop(self):
        released, returned = threading.Event(), threading.Event()
        self.addCleanup(released.set)

        def look_up(*_, **__):
            released.wait(TIMEOUT)
            returned.set()
            raise socket.gaierror

        store = self.client("Store", "localhost:1", timeout=0.1).inner
        with mock.patch("socket.getaddrinfo", look_up):
            self.assertRaises(chatroom.UnavailableError, asyncio.run, store.get("a"))
        self.assertFalse(returned.is_set())

    def test_system_need_not_poll_or_watch_sockets(self):
        store = self.store()
        store.close()
        without_readers = mock.patch.object(self.loop, "add_reader", side_effect=NotImplementedError)
        with without_readers, mock.patch.dict(vars(select)):
            del select.poll
            self.assertEqual(self.finish(store.get("a")), b"A")
