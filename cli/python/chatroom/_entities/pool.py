"""Runs a worker's tasks so that fast handlers are cheap and blocked ones delay nobody.

Handing a task to another thread costs more than a trivial handler. So one thread, the *leader*, reads
a batch of tasks, runs them itself, and writes their answers together. A monitor checks on the leader
every few milliseconds, and sends the finished answers. If the leader is blocked in a handler, the
monitor appoints a new leader. Calls of a handler that often blocks get a thread each, until the handler
has been fast many times in a row. Coroutines run on one event loop, in a further thread.

More threads don't help handlers that compute: they compete for the interpreter lock until none answers
in time. So a leader that computes is replaced too, as it may never return, but the later the more
former leaders are still at work.

The leader takes a task only while a spare thread could succeed it. Otherwise it declines the task, which
then waits in the supervisor, where its deadline does not run.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import threading
import time
from collections import deque
from collections.abc import Coroutine
from socket import MSG_DONTWAIT
from socket import socket as Socket
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from .activity import Activity
from .process import exit_if_forked
from .task import Report, Task, Types, parse, start
from .threads import Threads, thread_limit

if TYPE_CHECKING:
    import asyncio

# Times are in seconds. How often the monitor checks on a busy leader.
_TICK = 0.005
# A handler is slow if it waits longer than this, which is several times the cost of a hand-off.
_SLOW = 0.0005
# A call that uses more CPU time than this computes, and ends the hand-offs of its handler.
_COMPUTES = 0.002
# How long a leader may compute in one call, for itself and for each former leader that does, and at most.
_PATIENCE, _MAX_PATIENCE = 0.02, 0.5
# After this long without a sign of life, a ping overtakes the tasks ahead of it. A supervisor waits 3 s.
_MAX_SILENCE = 1.0
# The most handed-off calls that wait for their threads to get a processor.
_MAX_STARTING = 8
# A preempted process makes any handler look slow once. Each slow call adds `_PENALTY` to its handler's
# score, up to `_MAX_SCORE`, and each fast call subtracts 1. Above `_HAND_OFF`, calls are handed off.
_PENALTY, _HAND_OFF, _MAX_SCORE = 12, 24, 48
# The most bytes that are read at once.
_CHUNK = 256 << 10


class _Run(NamedTuple):
    """A task on a leader's thread."""

    task: Task
    thread: Activity
    began: float


class Pool:
    """Serves a supervisor's socket. Its window of tasks bounds the queues."""

    def __init__(self, socket: Socket, types: Types, report: Report) -> None:
        self._socket, self._types, self._report = socket, types, report
        self._threads = Threads()
        self._is_closed = False
        # Only the leader uses these two, or the monitor while there is no leader.
        self._lines: deque[str] = deque()
        self._partial = b""
        # The task that the leader runs, by its `id`. Whoever removes the entry decides who leads next.
        self._running: dict[int, _Run] = {}
        # The `id` of each unfinished task that was computing when its thread lost the lead.
        self._computing: set[int] = set()
        self._starting = threading.Semaphore(_MAX_STARTING)
        # A supervisor's signs of life are a pong, and an answer to a later task than any answered before.
        self._last_sign_of_life = self._latest_answered_began = time.monotonic()
        self._scores = {(name, handler): 0 for name, kind in types.items() for handler in kind.handlers}
        self._has_work = threading.Event()
        self._answers: deque[str] = deque()
        self._writing = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._starting_loop = threading.Lock()
        # Waking the event loop is a system call, so one wake-up starts all of these.
        self._unstarted: deque[Coroutine[Any, Any, str]] = deque()
        self._is_spawn_scheduled = False
        # The event loop keeps only weak references to its tasks.
        self._coroutines: set[asyncio.Task[None]] = set()

    def serve(self) -> NoReturn:
        """Starts the first leader, and becomes the monitor. Raises `SystemExit` when the socket closes."""
        self._threads.run(self._lead)
        while True:
            self._has_work.clear()
            if self._is_closed:
                sys.exit()
            if not self._running and not self._answers:
                self._has_work.wait()
            if seen := self._running.copy():
                self._watch(seen.popitem()[1])
            else:
                time.sleep(_TICK)
            self._flush()

    def _watch(self, run: _Run) -> None:
        """Waits for a tick, and replaces the leader if its task holds up the others."""
        is_blocked = run.thread.stays_blocked(_TICK)
        if not is_blocked:
            if time.monotonic() - run.began < min(_MAX_PATIENCE, _PATIENCE * (1 + len(self._computing))):
                return
            self._computing.add(id(run.task))
        if self._running.pop(id(run.task), None) is None:
            self._computing.discard(id(run.task))
            return
        if is_blocked:
            self._score(run.task, _PENALTY)
        self._keep_alive()
        self._threads.run(self._lead)

    def _keep_alive(self) -> None:
        """Answers a ping early if need be. Always doing so would count a backlog against the calls' deadlines."""
        if time.monotonic() - self._last_sign_of_life > _MAX_SILENCE:
            with contextlib.suppress(BlockingIOError):
                while "ping" not in self._lines:
                    self._read(MSG_DONTWAIT)
                self._lines.remove("ping")
                self._pong()

    def _lead(self) -> None:
        thread = Activity()
        while True:
            while not self._lines:
                self._flush()
                self._read()
            line = self._lines.popleft()
            if line == "ping":
                self._pong()
                continue
            if not line.startswith("task\t"):
                raise ValueError(f"the supervisor sent {line[:40]!r}: expected `task` or `ping`")
            task = parse(line)
            if not self._threads.has_spare():
                self._answers.append(f"again\t{task.number}\tthe worker can start no further thread\tfull")
                continue
            if self._scores.get((task.type, task.handler), 0) > _HAND_OFF:
                self._starting.acquire()
                self._keep_alive()
                self._threads.run(functools.partial(self._run_alone, task))
                continue
            self._running[id(task)] = _Run(task, thread, time.monotonic())
            if not self._has_work.is_set():
                self._has_work.set()
            self._run(task)
            if self._running.pop(id(task), None) is None:
                self._computing.discard(id(task))
                self._flush()
                return

    def _read(self, flags: int = 0) -> None:
        try:
            arrived = self._socket.recv(_CHUNK, flags)
        except ConnectionError:
            arrived = b""
        if not arrived:
            self._close()
        complete, _, self._partial = (self._partial + arrived).rpartition(b"\n")
        if complete:
            self._lines.extend(complete.decode(errors="replace").split("\n"))

    def _close(self) -> NoReturn:
        """Ends this thread, and the main one. That ends the program, which does not wait for handlers."""
        self._is_closed = True
        self._has_work.set()
        sys.exit()

    def _run_alone(self, task: Task) -> None:
        self._starting.release()
        self._run(task)
        self._flush()

    def _run(self, task: Task) -> None:
        began, cpu_before = time.monotonic(), time.thread_time()
        answer = start(self._types, task, self._report)
        exit_if_forked()
        ended = time.monotonic()
        if ended - began <= _SLOW:
            self._score(task, -1)
        elif (cpu := time.thread_time() - cpu_before) > _COMPUTES:
            self._score(task, -_MAX_SCORE)
        else:
            self._score(task, _PENALTY if ended - began - cpu > _SLOW else -1)
        if isinstance(answer, str):
            if began > self._latest_answered_began:
                self._latest_answered_began, self._last_sign_of_life = began, ended
            self._answers.append(answer)
        else:
            self._unstarted.append(answer)
            if not self._is_spawn_scheduled:
                self._is_spawn_scheduled = True
                self._event_loop().call_soon_threadsafe(self._spawn)

    def _score(self, task: Task, change: int) -> None:
        # An update that is lost in a race only delays the decision by a call.
        handler = task.type, task.handler
        if (score := self._scores.get(handler)) is not None and (score or change > 0):
            self._scores[handler] = max(0, min(_MAX_SCORE, score + change))

    def _flush(self) -> None:
        # The thread that holds the lock looks again afterwards, so no other needs to wait for it.
        while self._answers and self._writing.acquire(blocking=False):
            try:
                lines = [self._answers.popleft() for _ in range(len(self._answers))]
                self._socket.sendall("\n".join([*lines, ""]).encode(errors="backslashreplace"))
            except ConnectionError:
                self._close()
            finally:
                self._writing.release()

    def _pong(self) -> None:
        self._last_sign_of_life = time.monotonic()
        if self._loop is None:
            self._answers.append("pong")
        else:
            # A blocked event loop can start no coroutine, and the supervisor must notice that.
            self._loop.call_soon_threadsafe(self._answer_from_loop, "pong")

    def _event_loop(self) -> asyncio.AbstractEventLoop:
        with self._starting_loop:
            if self._loop is None:
                # These imports would double the start-up time of an application that does not need them.
                import asyncio

                from .executor import Executor, run_until

                self._loop = asyncio.new_event_loop()
                # With the default of a few threads, slow calls of `asyncio.to_thread` would delay other keys.
                self._loop.set_default_executor(Executor(thread_limit()))
                self._threads.run(functools.partial(run_until, self._loop, lambda: self._is_closed))
            return self._loop

    def _spawn(self) -> None:
        self._is_spawn_scheduled = False
        loop = self._event_loop()
        for _ in range(len(self._unstarted)):
            coroutine = loop.create_task(self._await(self._unstarted.popleft()))
            self._coroutines.add(coroutine)
            coroutine.add_done_callback(self._coroutines.discard)

    async def _await(self, handler: Coroutine[Any, Any, str]) -> None:
        answer = await handler
        exit_if_forked()
        self._answer_from_loop(answer)

    def _answer_from_loop(self, answer: str) -> None:
        self._answers.append(answer)
        self._event_loop().call_soon(self._flush)
        # The monitor sends the answer if another coroutine blocks the loop first.
        if not self._has_work.is_set():
            self._has_work.set()
