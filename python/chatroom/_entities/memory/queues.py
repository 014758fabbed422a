"""The background tasks of one function: their attempts, retry delays and concurrency."""

from __future__ import annotations

import functools
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from .. import protocol
from .agenda import Action, Agenda
from .entity import Listener, PendingRequest, nothing

# How an attempt ends that does not count. It is no code of a result.
AGAIN = "again"


@dataclass(eq=False)
class BackgroundTask:
    id: str
    start: protocol.Start
    request: PendingRequest
    listener: Listener
    attempt: int = 1
    # After an `AGAIN`.
    pause: int = protocol.MIN_BACKOFF
    # Cancels the end of its pause, or the timeout of its attempt.
    stop_alarm: Action = nothing


class Queue:
    """`run` runs a background task's attempt, and returns its code and text."""

    def __init__(self, agenda: Agenda, run: Callable[[BackgroundTask], tuple[str, str]]) -> None:
        self._agenda, self._run = agenda, run
        self._concurrency = 1
        self._waiting: OrderedDict[BackgroundTask, None] = OrderedDict()
        # Each attempt's own token tells it from a later one of its background task.
        self.running: dict[BackgroundTask, object] = {}
        # Whether the test ends the attempts, in place of their function.
        self.is_held = False

    def add(self, task: BackgroundTask) -> None:
        self._concurrency = int(task.start.concurrency)
        self._wait(task, int(task.start.delay))

    def remove(self, task: BackgroundTask) -> None:
        task.stop_alarm()
        self._waiting.pop(task, None)
        self.running.pop(task, None)
        self._admit()

    def release(self) -> None:
        """Lets the function run, also for the attempts that were held."""
        self.is_held = False
        for task, token in self.running.items():
            self._agenda.run(task.id, functools.partial(self._attempt, task, token))

    def end(self, task: BackgroundTask, code: str, text: str) -> None:
        """Ends a background task's attempt."""
        self.remove(task)
        if code == AGAIN:
            self._wait(task, task.pause)
            task.pause = min(2 * task.pause, protocol.MAX_BACKOFF)
        elif code == protocol.INVALID:
            task.listener(protocol.FAILED, f"the task has had its effect: {text}")
        elif code not in (protocol.FAILED, protocol.TIMEOUT):
            task.listener(code, text)
        elif task.attempt < int(task.start.attempts):
            first = int(task.start.backoff)
            pause = min(first << (task.attempt - 1), max(first, protocol.MAX_JOB_BACKOFF))
            task.attempt += 1
            self._wait(task, pause)
        else:
            task.listener(code, f"attempt {task.attempt} of {task.attempt} may have had its effect: {text}")

    def _wait(self, task: BackgroundTask, delay: int) -> None:
        if delay > 0:
            task.stop_alarm = self._agenda.after(delay, lambda: self._wait(task, 0))
        else:
            task.request.is_queued = True
            self._waiting[task] = None
            self._admit()

    def _admit(self) -> None:
        while self._waiting and len(self.running) < self._concurrency:
            task, _ = self._waiting.popitem(last=False)
            token = self.running[task] = object()
            time_out = functools.partial(self.end, task, protocol.TIMEOUT, f"no result within {task.start.timeout} ms")
            task.stop_alarm = self._agenda.after(int(task.start.timeout), time_out)
            self._agenda.run(task.id, functools.partial(self._attempt, task, token))

    def _attempt(self, task: BackgroundTask, token: object) -> None:
        if self.running.get(task) is token:
            task.request.has_begun = True
            if not self.is_held:
                outcome = self._run(task)
                # An attempt that acts as a client can be overtaken by its own timeout or cancellation.
                if self.running.get(task) is token:
                    self.end(task, *outcome)
