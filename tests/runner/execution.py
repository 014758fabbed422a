"""Runs commands side by side, each within a time limit, and ends the processes that they leave behind."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "lab"))

from process_tree import ProcessTree

# In the environment of a job, by which those of its processes are known that have left its session.
MARK = "TEST_SUITE"
# What Rust's and Python's harnesses print if they find no test.
NO_TESTS = re.compile(r"\A\s*running 0 tests$|^Ran 0 tests .*\s+OK$", re.MULTILINE)


@dataclass(frozen=True)
class Job:
    name: str
    command: list[str]
    folder: Path
    environment: dict[str, str]
    needs_tests: bool = False


@dataclass(frozen=True)
class Outcome:
    name: str
    # Why the job has failed, if it has.
    failure: str | None
    output: str
    seconds: float
    processor_time: float


class Running:
    def __init__(self, job: Job) -> None:
        self.job = job
        self.begin = time.monotonic()
        self.processor_time = 0.0
        # Not a pipe, which a stray process would keep open.
        self.output = tempfile.TemporaryFile()  # noqa: SIM115 (`end` closes it)
        mark = f"{os.getpid()} {job.name!a}"
        # Python would lose what it has buffered when it is killed.
        environment = {**os.environ, **job.environment, MARK: mark, "PYTHONUNBUFFERED": "1"}
        self.process = subprocess.Popen(
            job.command, cwd=job.folder, env=environment,
            stdin=subprocess.DEVNULL, stdout=self.output, stderr=self.output, start_new_session=True)
        self.tree = ProcessTree(self.process.pid, mark, MARK)

    def has_exited(self) -> bool:
        if self.process.returncode is None:
            # Unlike `poll`, this tells the processor time.
            pid, status, used = os.wait4(self.process.pid, os.WNOHANG)
            if pid:
                self.process.returncode = os.waitstatus_to_exitcode(status)
                self.processor_time = used.ru_utime + used.ru_stime
        return self.process.returncode is not None

    def end(self, failure: str | None = None) -> Outcome:
        """Kills what is left of the job."""
        while not self.has_exited() or self.tree.is_alive():
            self.tree.signal(signal.SIGKILL)
            time.sleep(0.01)
        with self.output:
            self.output.seek(0)
            output = self.output.read().decode(errors="replace")
        if not failure and self.process.returncode:
            failure = f"exit status {self.process.returncode}"
        if not failure and self.job.needs_tests and NO_TESTS.search(output):
            failure = "it has run no test"
        return Outcome(self.job.name, failure, output, time.monotonic() - self.begin, self.processor_time)


def stop_signals() -> list[signal.Signals]:
    """Returns the signals that end a run. Under `nohup`, a hangup does not."""
    is_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    return [signal.SIGINT, signal.SIGTERM, *([] if is_nohup else [signal.SIGHUP])]


def interruptible(main: Callable[[], int]) -> int:
    """Returns the exit status of `main`, which each of `stop_signals` interrupts as Ctrl-C does."""
    for number in stop_signals():
        signal.signal(number, signal.default_int_handler)
    try:
        return main()
    except KeyboardInterrupt:
        return 130


def execute(jobs: list[Job], at_once: int, time_limit: float) -> Iterator[Outcome]:
    """Yields the outcome of each job as it ends. After Ctrl-C, those that run fail and no others begin."""
    stopped = []
    signals = stop_signals()
    # An exception could arrive between the start of a process and its entry in `running`.
    handlers = [signal.signal(number, lambda number, _: stopped.append(number)) for number in signals]
    waiting = list(jobs)
    running: list[Running] = []
    try:
        while running or (waiting and not stopped):
            while waiting and not stopped and len(running) < at_once:
                running.append(Running(waiting.pop(0)))
            time.sleep(0.02)
            for each in list(running):
                if each.has_exited():
                    outcome = each.end()
                elif stopped:
                    outcome = each.end("interrupted")
                elif time.monotonic() - each.begin > time_limit:
                    outcome = each.end(f"no end within {time_limit:g} s")
                else:
                    continue
                running.remove(each)
                yield outcome
    finally:
        for each in running:
            each.end()
        for number, handler in zip(signals, handlers):
            signal.signal(number, handler)
