"""Runs a worker's tasks so that fast handlers are cheap and blocked handlers do not delay the others.

Handing a task to another thread costs more than a trivial handler. So one thread, the *leader*, reads several tasks,
runs them itself, and writes their answers together. The main thread is the *monitor*: while the leader is busy, it
sends the finished answers every few milliseconds, and checks what the leader is doing.

- If the leader is blocked in a handler, the monitor appoints a new one. The old one finishes its task, and then
  is an ordinary thread of the pool.
- A CPU-bound leader is replaced too, as it may never return. But more threads don't help: they compete for the GIL
  until none answers in time. The current leader therefore gets more time for each former leader that is still
  computing.

Two kinds of call do not hold up the leader at all. Background tasks, and the calls of a handler that often blocks, get
a thread each, since waiting for the monitor would start only one in each tick. Coroutines go to the event loop.

A round trip to the server costs far more than a thread switch. So when a handler reads, the leader just queues the
`read`, hands over the lead if there is other work, and is *suspended* until it gets the lead back with its data. The
reads of many calls are then batched, while only one thread needs the GIL.

These invariants hold:

- **There is one leader.** When a task ends or reads, its leader may be replaced at the same moment. Both threads then
  try to claim the `_Run`, and only the winner continues as leader or appoints one.
- **Only the leader receives**, or the monitor between claiming a run and appointing a leader, so receiving needs no
  lock. Responses to reads are handled ahead of tasks that were already received.
- **A leader can always be replaced.** It begins a task only while there is a spare thread. Otherwise it declines
  the task, which then waits in the supervisor, where its deadline does not run.
- **No answer waits for a handler.** Whoever queues an answer also sends it before running another handler, or
  else has woken the monitor.
- **A pong means that the tasks ahead of its ping have begun**, so that the supervisor does not count queuing time
  against their deadlines. A ping skips the queue only if the worker would otherwise be considered hung.

The supervisor's window of tasks bounds all queues.
"""

from __future__ import annotations

import functools
import threading
import time
import weakref
from collections import defaultdict
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from socket import socket as Socket
from typing import NoReturn

from . import batch, protocol
from .activity import Activity
from .background_tasks import Cancellation
from .coroutines import Coroutines
from .host import Code, Host, Types
from .process import exit_if_forked, exit_soon
from .protocol import Task
from .read_ahead import AccessPattern
from .run import Answer
from .supervisor import Supervisor
from .task import start
from .threads import Threads, thread_limit

# Times are in seconds. How often the monitor looks at a busy leader.
_TICK = 0.005
# How long a leader may compute in one call, for itself and for each former leader that does, and at most.
_TIME_SLICE = 0.02
_MAX_TIME_SLICE = 0.5
# After this long without a sign of life, a ping overtakes the tasks ahead of it. A supervisor waits 3 s.
_MAX_SILENCE = 1.0
# The most handed-off calls that wait for their threads to get a processor.
_MAX_STARTING = 8
# How long a coroutine may hold up the event loop for the answer to a read. Then its call is tried again.
_MAX_LOOP_WAIT = 1.0
# Each suspended call has a thread. Beyond this many, a leader waits a tick for data before it takes another.
_MAX_SUSPENDED = 32
# A suspended call waits behind other tasks. After this many such waits, it reads as any other thread does.
_MAX_SUSPENSIONS = 16
# After this long, a batch begins no further call.
_BATCH_TIME = 0.01

_CANCEL = f"{protocol.CANCEL}\t"


class _Scores:
    """Learns which handlers block.

    Any handler looks slow once. So a handler has a score, which rises with each call that waits and falls with each
    other one. It takes a few slow calls to pass the threshold, and many fast ones to return. To tell why a call is
    slow takes system calls, which only the handlers with a score pay.
    """

    _PENALTY = 12
    THRESHOLD = 25
    _MAX_SCORE = 48
    # A call is slow if it waits for more seconds than this, which is several times the cost of a hand-off.
    SLOW = 0.0005
    # A call that uses more CPU time computes. Its handler would gain nothing from more threads.
    _COMPUTES = 0.002
    _HOOK = ("", protocol.AUTHORIZE)

    def __init__(self, types: Types) -> None:
        self._handlers = {(name, handler) for name, kind in types.items() for handler in kind.handlers} | {self._HOOK}
        # Only those above 0.
        self._scores: dict[tuple[str, str], int] = {}

    def of(self, task: Task) -> int:
        return self._scores.get(self._handler(task), 0) if self._scores else 0

    def note_blocked(self, task: Task) -> None:
        self._add(task, self._PENALTY)

    def note_slow(self, task: Task) -> None:
        """Has the next call of a handler without a score measured."""
        self._add(task, 1)

    def measure(self, task: Task, thread: _Thread, leader: Activity | None, run: Callable[[], Answer]) -> Answer:
        """Runs a call on this thread, and scores it. A leader's wait for a processor is not the handler's."""
        if self.of(task) == 1:
            # One call settles a suspicion, however many begin while it is suspended.
            self._add(task, -1)
        # Other threads compete for the interpreter lock anyway.
        preempted = leader.preempted() if leader else 0
        began, cpu_before = time.monotonic(), time.thread_time()
        answer = run()
        cpu = time.thread_time() - cpu_before
        waited = time.monotonic() - began - cpu - thread.read_time
        if leader and waited > self.SLOW:
            waited -= leader.preempted() - preempted
        if cpu > self._COMPUTES:
            self._add(task, -self._MAX_SCORE)
        else:
            self._add(task, self._PENALTY if waited > self.SLOW else -1)
        return answer

    def _handler(self, task: Task) -> tuple[str, str]:
        return self._HOOK if task.origin == protocol.AUTHORIZE else (task.type, task.handler)

    def _add(self, task: Task, change: int) -> None:
        # An update that is lost in a race only delays the decision by a call.
        handler = self._handler(task)
        score = min(self._MAX_SCORE, self._scores.get(handler, 0) + change)
        if score <= 0:
            self._scores.pop(handler, None)
        elif handler in self._handlers:
            self._scores[handler] = score


class _Run:
    """A task on a leader's thread, until it ends or reads."""

    __slots__ = ("began", "claim", "task", "thread")

    def __init__(self, task: Task, thread: Activity) -> None:
        self.task = task
        self.thread = thread
        self.began = time.monotonic()
        # Whoever acquires this decides which thread leads next.
        self.claim = threading.Lock()


class _Thread:
    """What the pool knows of one thread and its present task."""

    def __init__(self) -> None:
        self.activity = Activity()
        # Its latest run as a leader.
        self.run: _Run | None = None
        # The task's reads that have suspended it, or would have on a leader. Their time is not held against it.
        self.suspensions = 0
        self.read_time = 0.0
        # It gets the lead back with the data for its `read`.
        self.data: SimpleQueue[list[str]] = SimpleQueue()


class _Current(threading.local):
    def __init__(self) -> None:
        self.thread = _Thread()


class Pool(Host):
    """Serves a supervisor's socket."""

    def __init__(self, socket: Socket, code: Code, report: Callable[[Task, BaseException], None]) -> None:
        super().__init__(code)
        self._report = report
        self._wake_monitor = threading.Event()
        self._supervisor = Supervisor(socket, on_close=self._wake_monitor.set)
        self._threads = Threads()
        self._coroutines = Coroutines(self._threads, self._supervisor, self._wake_monitor)
        self._scores = _Scores(code.types)
        # At most one for each type, handler and map of the code.
        self._patterns: defaultdict[tuple[str, str, str], AccessPattern] = defaultdict(AccessPattern)
        # The cancellations of the background tasks that have not ended, by the number of their task.
        self._cancellations: weakref.WeakValueDictionary[str, Cancellation] = weakref.WeakValueDictionary()
        # What the leader runs now.
        self._leading: _Run | None = None
        self._current = _Current()
        # By the number of the task that has read.
        self._suspended: dict[str, _Thread] = {}
        self._max_suspended = min(_MAX_SUSPENDED, thread_limit() // 4)
        # The unfinished runs that were computing when their threads lost the lead.
        self._computing: set[_Run] = set()
        self._starting = threading.Semaphore(_MAX_STARTING)
        # A supervisor's signs of life are a pong, and an answer to a later task than any answered before.
        self._last_sign_of_life = self._latest_answered_began = time.monotonic()

    def serve(self) -> NoReturn:
        """Starts the first leader, and becomes the monitor. Raises `SystemExit` when the socket closes."""
        self._threads.run(self._lead)
        while True:
            # A task during the last tick has set the event, so steady calls need not wake this thread.
            if self._leading is None and not self._supervisor.has_unsent():
                self._wake_monitor.wait()
            # Clearing before looking loses no wake-up.
            self._wake_monitor.clear()
            if self._supervisor.is_closed:
                exit_soon()
            if run := self._leading:
                self._watch(run)
            else:
                time.sleep(_TICK)
            self._supervisor.flush()

    def report(self, task: Task, error: BaseException) -> None:
        self._report(task, error)

    def read(self, task: Task, request: Sequence[str]) -> list[str]:
        thread = self._current.thread
        line = protocol.read(task, request)
        if thread.suspensions >= _MAX_SUSPENSIONS:
            return self._ask(task, line)
        began = time.monotonic()
        if thread.run is not None and thread.run.claim.acquire(False):
            data = self._read_as_leader(thread, task, line)
        else:
            thread.suspensions += 1
            data = self._ask(task, line)
        thread.read_time += time.monotonic() - began
        return data

    def access_pattern(self, task: Task, name: str) -> AccessPattern:
        return self._patterns[task.type, task.handler, name]

    def emit(self, task: Task, event: str) -> None:
        self._supervisor.send(protocol.emit(task, event))

    def _ask(self, task: Task, line: str) -> list[str]:
        timeout = None
        if self._coroutines.is_current_thread():
            # A loop that waits for its supervisor is not hung, however many coroutines do so in a row.
            self._coroutines.release_held()
            timeout = _MAX_LOOP_WAIT
        return self._supervisor.ask(task.number, line, timeout)

    def _read_as_leader(self, thread: _Thread, task: Task, line: str) -> list[str]:
        """Lets other threads lead until the data has come."""
        self._leading = None
        self._suspended[task.number] = thread
        try:
            self._supervisor.queue(line)
            self._supervisor.wait()
            if len(self._suspended) >= self._max_suspended:
                self._supervisor.wait_for_data(_TICK)
                self._keep_alive()
            successor = self._resume()
            if successor is None:
                self._threads.run(self._lead)
            thread.suspensions += successor is not thread
            return thread.data.get()
        except SystemExit:
            # The socket has closed, which is no failure of the handler. This waits for the end of the process.
            return thread.data.get()
        finally:
            self._suspended.pop(task.number, None)
            self._begin_run(thread, task)

    def _resume(self) -> _Thread | None:
        """Passes the lead to a suspended thread whose data has come, if there is one."""
        while data := self._supervisor.take_data():
            if thread := self._suspended.get(data.pop(0)):
                thread.data.put(data)
                return thread
        return None

    def _watch(self, run: _Run) -> None:
        """Waits for a tick, and replaces the leader if its task holds up the others."""
        is_blocked = run.thread.stays_blocked(_TICK)
        if not is_blocked:
            if time.monotonic() - run.began < min(_MAX_TIME_SLICE, _TIME_SLICE * (1 + len(self._computing))):
                return
            # This precedes the claim, right after which the run may end and remove itself.
            self._computing.add(run)
        if not run.claim.acquire(False):
            self._computing.discard(run)
            return
        self._leading = None
        if is_blocked:
            self._scores.note_blocked(run.task)
        self._keep_alive()
        if self._suspended:
            self._supervisor.wait_for_data(0)
        self._threads.run(self._lead)

    def _lead(self) -> None:
        """Takes one message after the other, until another thread leads."""
        thread = self._current.thread
        while True:
            line = self._supervisor.receive()
            if line is None:
                if self._resume():
                    return
                continue
            if line == protocol.PING:
                self._pong()
                continue
            if line.startswith(_CANCEL):
                if cancellation := self._cancellations.get(line.split("\t")[1]):
                    cancellation.set()
                continue
            task = protocol.parse_task(line)
            if not self._threads.has_spare():
                self._supervisor.queue(protocol.declined(task))
            elif task.origin == protocol.BACKGROUND_TASK:
                self._hand_off(task, self._cancellations.setdefault(task.number, Cancellation()))
            elif (score := self._scores.of(task)) > _Scores.THRESHOLD:
                self._hand_off(task)
            elif not self._run_as_leader(thread, task, score):
                self._supervisor.flush()
                return

    def _begin_run(self, thread: _Thread, task: Task) -> _Run:
        run = self._leading = thread.run = _Run(task, thread.activity)
        if not self._wake_monitor.is_set():
            self._wake_monitor.set()
        return run

    def _run_as_leader(self, thread: _Thread, task: Task, score: int) -> bool:
        """Runs a task under the monitor's eyes, and returns whether this thread still leads."""
        began = self._begin_run(thread, task).began
        if score:
            answer = self._scores.measure(task, thread, thread.activity, functools.partial(self._start, thread, task))
        else:
            answer = self._start(thread, task)
        if self._answer(answer, began) - thread.read_time > _Scores.SLOW and not score:
            self._scores.note_slow(task)
        run = thread.run
        assert run is not None
        if not run.claim.acquire(False):
            self._computing.discard(run)
            return False
        self._leading = None
        return True

    def _hand_off(self, task: Task, cancellation: Cancellation | None = None) -> None:
        self._starting.acquire()
        self._keep_alive()
        self._threads.run(functools.partial(self._run_alone, task, cancellation))

    def _run_alone(self, task: Task, cancellation: Cancellation | None) -> None:
        self._starting.release()
        began = time.monotonic()
        thread = self._current.thread
        run = functools.partial(self._start, thread, task, cancellation)
        self._answer(self._scores.measure(task, thread, None, run), began)
        self._supervisor.flush()

    def _start(self, thread: _Thread, task: Task, cancellation: Cancellation | None = None) -> Answer:
        thread.suspensions = 0
        thread.read_time = 0.0
        if task.further and batch.is_batch(self, task):
            return batch.run(self, task, start, _BATCH_TIME)
        return start(self, task, cancellation)

    def _answer(self, answer: Answer, began: float) -> float:
        """Queues an answer or starts its coroutine, and returns the seconds since its task began."""
        exit_if_forked()
        ended = time.monotonic()
        if isinstance(answer, str):
            if began > self._latest_answered_began:
                self._latest_answered_began = began
                self._last_sign_of_life = ended
            self._supervisor.queue(answer)
        else:
            self._coroutines.start(answer)
        return ended - began

    def _keep_alive(self) -> None:
        """Lets a ping overtake, if the supervisor has heard nothing for long."""
        if time.monotonic() - self._last_sign_of_life > _MAX_SILENCE and self._supervisor.take_early(protocol.PING):
            self._pong()

    def _pong(self) -> None:
        self._last_sign_of_life = time.monotonic()
        # A blocked event loop can start no coroutine, and the supervisor must notice that.
        self._coroutines.queue_when_responsive(protocol.PONG)
