"""The jobs of one function: their attempts, pauses and concurrency."""

from __future__ import annotations

import functools
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from .. import protocol
from .agenda import Action, Agenda
from .entity import Errand, Listener, nothing

# How an attempt ends that does not count. It is no code of a result.
AGAIN = "again"


@dataclass(eq=False)
class Job:
    id: str
    start: protocol.Start
    errand: Errand
    listener: Listener
    attempt: int = 1
    # After an `AGAIN`.
    pause: int = protocol.MIN_BACKOFF
    # Cancels the end of its pause, or the timeout of its attempt.
    stop_alarm: Action = nothing


class Queue:
    """`run` runs a job's attempt, and returns its code and text."""

    def __init__(self, agenda: Agenda, run: Callable[[Job], tuple[str, str]]) -> None:
        self._agenda, self._run = agenda, run
        self._concurrency = 1
        self._waiting: OrderedDict[Job, None] = OrderedDict()
        # Each attempt's own token tells it from a later one of its job.
        self.running: dict[Job, object] = {}
        # Whether the test ends the attempts, in place of their function.
        self.is_held = False

    def add(self, job: Job) -> None:
        self._concurrency = int(job.start.concurrency)
        self._wait(job, int(job.start.delay))

    def remove(self, job: Job) -> None:
        job.stop_alarm()
        self._waiting.pop(job, None)
        self.running.pop(job, None)
        self._admit()

    def release(self) -> None:
        """Lets the function run, also for the attempts that were held."""
        self.is_held = False
        for job, token in self.running.items():
            self._agenda.run(job.id, functools.partial(self._attempt, job, token))

    def end(self, job: Job, code: str, text: str) -> None:
        """Ends a job's attempt."""
        self.remove(job)
        if code == AGAIN:
            self._wait(job, job.pause)
            job.pause = min(2 * job.pause, protocol.MAX_BACKOFF)
        elif code == protocol.INVALID:
            job.listener(protocol.FAILED, f"the task has had its effect: {text}")
        elif code not in (protocol.FAILED, protocol.TIMEOUT):
            job.listener(code, text)
        elif job.attempt < int(job.start.attempts):
            first = int(job.start.backoff)
            pause = min(first << (job.attempt - 1), max(first, protocol.MAX_JOB_BACKOFF))
            job.attempt += 1
            self._wait(job, pause)
        else:
            job.listener(code, f"attempt {job.attempt} of {job.attempt} may have had its effect: {text}")

    def _wait(self, job: Job, delay: int) -> None:
        if delay > 0:
            job.stop_alarm = self._agenda.after(delay, lambda: self._wait(job, 0))
        else:
            job.errand.is_queued = True
            self._waiting[job] = None
            self._admit()

    def _admit(self) -> None:
        while self._waiting and len(self.running) < self._concurrency:
            job, _ = self._waiting.popitem(last=False)
            token = self.running[job] = object()
            time_out = functools.partial(self.end, job, protocol.TIMEOUT, f"no result within {job.start.timeout} ms")
            job.stop_alarm = self._agenda.after(int(job.start.timeout), time_out)
            self._agenda.run(job.id, functools.partial(self._attempt, job, token))

    def _attempt(self, job: Job, token: object) -> None:
        if self.running.get(job) is token:
            job.errand.has_begun = True
            if not self.is_held:
                outcome = self._run(job)
                # An attempt that acts as a client can be overtaken by its own timeout or cancellation.
                if self.running.get(job) is token:
                    self.end(job, *outcome)
