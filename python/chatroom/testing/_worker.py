"""The worker under `chatroom test`. It answers the simulator's messages one after the other."""

from __future__ import annotations

import collections
import contextlib
import itertools
import json
import os
import random
import socket
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import PathFinder
from pathlib import Path

from .._entities import batch, no_io, protocol, run, wire
from .._entities import task as tasks
from .._entities.application import format_failure
from .._entities.background_tasks import Cancellation
from .._entities.codec import marks
from .._entities.host import Code, Host
from .._entities.manifest import manifest
from .._entities.process import exit_if_forked, exit_now
from .._entities.warning import NamedWarning
from .._startup import restore_path
from ._deadline import DEADLINE, Killed
from ._debugger import DEBUGGER, NoDebugger
from ._discovery import EXPECTED, load_tests, overlooked, skipped_invariants
from ._explain import explain
from ._files import REFUSED, watch_files
from ._forks import FORKS
from ._invariants import Invariants, violated
from ._isolation import CLOCK, NetworkUse, block_programs, isolate, seed
from ._modules import OneModulePerFile, import_file
from ._outside import Outside
from ._services import TRAFFIC
from ._session import SESSIONS
from ._sqlite import CONNECTIONS
from ._stored import check_task
from ._threads import HANDLERS, name_threads, stay_on_importing_thread
from ._versions import Version
from ._warnings import Warnings
from ._workload import add_generated, as_sent, make_calls

# The most bytes that are read at once, and the most answers that wait for those to further `check` messages.
_CHUNK = 64 << 10
_MAX_UNSENT = 64
# A call that is given up this often is taken to be late every time. After twice as many, it would violate `stuck`.
_MAX_LAPSES = 25


def prepare() -> None:
    """Isolates the process. It must precede the application's imports, which may bind `time.time` and the like."""
    if sys.flags.optimize:
        sys.exit("PYTHONOPTIMIZE is set, so Python would skip each `assert`: expected it to be unset")
    sys.dont_write_bytecode = True
    isolate()
    CONNECTIONS.install()
    watch_files()
    DEBUGGER.install()
    restore_path()
    Version.prepare()


def serve(connection: socket.socket, code: Code, greeting: str, file: str) -> None:
    """Loads the tests of the application in `file`, and answers messages until the socket closes."""
    simulator = _Simulator(connection)
    try:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), OneModulePerFile())
        CONNECTIONS.are_shared = True
        new = Version.loaded(Path(file), code)
        simulator.send(greeting)
        _answer_all(new, simulator)
    except (Exception, NetworkUse, NoDebugger) as error:  # noqa: BLE001 (the user's tests may raise anything)
        with contextlib.suppress(OSError):
            simulator.flush()
        sys.exit(format_failure(error, sys.argv[0]))


class _Simulator:
    """The socket. It writes answers in batches, but none waits while the worker does."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._unsent: list[str] = []
        self.lines = self._receive()

    def send(self, line: str) -> None:
        self._unsent.append(name_threads(line))
        if len(self._unsent) >= _MAX_UNSENT:
            self.flush()

    def flush(self) -> None:
        if self._unsent:
            exit_if_forked()
            _flush_output()
            self._socket.sendall("\n".join([*self._unsent, ""]).encode())
            self._unsent.clear()

    def ask(self, line: str) -> str:
        """Sends a line, and returns the next message. Exits if there is none."""
        self.send(line)
        self.flush()
        answer = next(self.lines, None)
        if answer is None:
            exit_now(0)
        return answer

    def _receive(self) -> Iterator[str]:
        partial = bytearray()
        while True:
            self.flush()
            if not (arrived := self._socket.recv(_CHUNK)):
                return
            end, is_complete, rest = arrived.rpartition(b"\n")
            if is_complete:
                partial += end
                yield from partial.decode().split("\n")
                partial.clear()
            partial += rest


def _flush_output() -> None:
    """Lets the simulator tell in which run an unfinished line was printed."""
    for stream in (sys.__stdout__, sys.__stderr__):
        with contextlib.suppress(OSError, ValueError):
            if stream is not None:
                stream.flush()


def _answer_all(new: Version, simulator: _Simulator) -> None:
    old, is_rehearsal = None, False
    for line in simulator.lines:
        verb, _, value = line.partition("\t")
        if verb in ("old", "isolate"):
            is_rehearsal = True
            # A rehearsal must not go on without some of its mocks or invariants.
            new.run(load_tests, new.file)
        if verb == "load":
            new.run(import_file, Path(value))
            simulator.send("ready")
        elif verb == "old":
            old = new.load_old(value)
            described = manifest(old.code.types, old.code.tasks, old.code.hook is not None)
            simulator.send(f"{protocol.MANIFEST}\t{described}\n{protocol.hello(old.code.types)}")
        elif _configure(line):
            simulator.send("ready")
        else:
            break
    else:
        return
    outside = Outside(new, old)
    new.activate()
    _check_declarations(new)
    warnings = Warnings([*outside.warnings, *_unloaded(new, old)])
    current = _Run(new, old, simulator, "0", outside, warnings, is_rehearsal=is_rehearsal)
    suites = [new.suite] if old is None else [new.suite, old.suite]
    CONNECTIONS.are_shared = any(suite.declarations for suite in suites)
    if any(suite.mocks for suite in suites):
        stay_on_importing_thread()
    _flush_output()
    line = FORKS.begin(line, lambda: simulator.ask("ready"))
    for message in itertools.chain([line], simulator.lines):
        if message.startswith("check\t"):
            simulator.send(current.check(*message.split("\t")[1:]))
            continue
        # If this message ends the worker, the simulator must not blame an earlier one.
        simulator.flush()
        if message.startswith("reset\t"):
            if current.refusal is not None:
                sys.exit(current.refusal)
            DEBUGGER.begin_run(simulator.ask, *message.split("\t")[2:3])
            current = _Run(new, old, simulator, message.split("\t")[1], outside, warnings, is_rehearsal=is_rehearsal)
            simulator.send("ready\tforked" if FORKS.is_forked else "ready")
        elif message == "restart":
            FORKS.restart()
        elif message.startswith("use\t"):
            current.use(message.split("\t")[1])
        else:
            simulator.send(current.answer(message))
        simulator.flush()


def _unloaded(new: Version, old: Version | None) -> Iterator[NamedWarning]:
    for file, remedy in overlooked(new.file, new.code.types).items():
        if old is None or not old.has_loaded(file):
            path = os.path.relpath(file)
            yield NamedWarning("unused-declaration", path, f"{path} has declarations, and was not loaded: {remedy}")
    for file, name in skipped_invariants(new.file):
        text = f"importing {os.path.relpath(file)} did not declare the invariant {name}"
        remedy = "install what it needs, or move it to the top level"
        yield NamedWarning("invariant-not-evaluated", name, f"{text}: {remedy}")


def _configure(line: str) -> bool:
    """Obeys a message that changes a setting for all runs, and returns whether it was one."""
    verb, _, value = line.partition("\t")
    if verb == "timeout":
        DEADLINE.call_timeout = int(value)
    elif verb == "isolate":
        block_programs()
    return verb in ("timeout", "isolate")


def _check_declarations(version: Version) -> None:
    types = version.code.types
    for name, function, _ in version.suite.invariants:
        if name not in types:
            raise TypeError(f"the invariant {function.__name__} is for {name}: expected {' or '.join(types)}")
    places = {declaration.place for declaration in version.suite.declarations}
    for place in json.loads(os.environ.get(EXPECTED, "[]")):
        if place not in places:
            raise TypeError(f"importing its file does not declare {place}: expected it at the top level of a file")


class _Timeout(Cancellation):
    """Stops an attempt on the simulated clock, so that even one without an end has an answer."""

    code = protocol.TIMEOUT

    def __init__(self, milliseconds: str) -> None:
        super().__init__()
        self.reason = f"no result within {milliseconds} ms"
        self._deadline = CLOCK.elapsed + int(milliseconds) / 1000

    def is_set(self) -> bool:
        return super().is_set() or CLOCK.monotonic() >= self._deadline

    @contextlib.contextmanager
    def interrupting(self) -> Iterator[None]:
        import asyncio

        with super().interrupting():
            alarm = asyncio.get_running_loop().call_at(self._deadline, self.set)
            try:
                yield
            finally:
                alarm.cancel()


class _Run(Host):
    """One simulated run, with mocks of its own."""

    is_test = True
    # An exporter would use threads and the network.
    has_spans = False

    def __init__(
        self,
        new: Version,
        old: Version | None,
        simulator: _Simulator,
        run_seed: str,
        outside: Outside,
        warnings: Warnings,
        *,
        is_rehearsal: bool,
    ) -> None:
        super().__init__(new.code)
        self._new = new
        self._old = old
        # The version that `use` has selected.
        self._version = new
        self._simulator = simulator
        self._seed = run_seed
        self._warnings = warnings
        self._is_rehearsal = is_rehearsal
        self._invariants = Invariants(outside, self._warnings, old, is_rehearsal=is_rehearsal)
        # How often each call was given up, by its id, and the types and names of the handlers that no longer are.
        self._lapses: collections.Counter[str] = collections.Counter()
        self._slow_handlers: set[tuple[str, str]] = set()
        self._attempts: collections.Counter[str] = collections.Counter()
        # The verdict on a handler's first exception. The answer to a task can't carry it, so the next check does.
        self._violation: str | None = None
        # Why no further run begins. Class attributes are not reset, so a shrunk story could not be trusted.
        self.refusal: str | None = None
        SESSIONS.reset()
        seed(run_seed)
        CLOCK.reset()
        outside.reset(run_seed)

    def use(self, name: str) -> None:
        version = {"new": self._new, "old": self._old}.get(name)
        if version is None:
            raise wire.expected("new, or old after the message `old`", name, "the simulator's `use`")
        self._version = version
        self.code = version.code

    def check(self, type_name: str, key: str, state: str = "") -> str:
        return self._take_violation() or self._version.run(self._invariants.check_entity, type_name, key, state)

    def answer(self, line: str) -> str:
        kind, *fields = line.split("\t")
        if kind == protocol.TASK:
            task = protocol.parse_task(line)
            if batch.is_batch(self, task):
                return HANDLERS.run(lambda: self._version.run(batch.run, self, task, self._run_task))
            return HANDLERS.run(lambda: self._version.run(self._run_task, self, task))
        if kind == "rest":
            return self._take_violation() or self._version.run(self._invariants.check_world, *fields)
        author = self._workloads_author()
        if kind == "session":
            return author.run(SESSIONS.begin, author.code.types, author.suite.workloads, *fields)
        if kind == "resume":
            return author.run(SESSIONS.resume, *fields)
        if kind == "workload":
            seed(f"workload {fields[0]}")
            calls = author.run(make_calls, author.code.types, author.suite.workloads, int(fields[1]))
            if author is not self._version:
                calls = self._version.run(add_generated, calls, self.code.types, author.code.types, self._warnings.add)
            return "calls\t" + marks.spell(calls)
        if _configure(line):
            return "ready"
        if kind == protocol.PING:
            return protocol.PONG
        known = "task, reset, use, workload, session, resume, check, rest, isolate, timeout or ping"
        raise wire.expected(known, kind, "the simulator's message")

    def _workloads_author(self) -> Version:
        """Returns the version whose workloads make the calls for the selected one."""
        return self._new if self._new.suite.workloads and not self._version.suite.workloads else self._version

    def _take_violation(self) -> str | None:
        violation, self._violation = self._violation, None
        return violation

    def _run_task(self, host: Host, task: protocol.Task) -> str:
        if self._is_rehearsal and self._version is self._new and task.origin == protocol.BACKGROUND_TASK:
            self._check_arguments(task)
        # Randomness that depended on other calls, as the id does, would change when the shrinker removes them.
        call = f"{task.type}\t{task.owner or task.key}\t{task.handler}\t{task.arguments}"
        self._attempts[call] += 1
        attempt = f"{self._seed}\t{call}\t{self._attempts[call]}"
        seed(attempt)
        # As on real servers, a repeated call reads a later time, even in whole seconds.
        CLOCK.elapsed = int(task.time) / 1000 + self._attempts[call] + random.random()
        CLOCK.programs.clear()
        REFUSED.clear()
        if task.date:
            CLOCK.epoch = (int(task.date) - int(task.time)) / 1000
        rng = random.Random(f"luck {attempt}")
        earlier = self._violation
        is_exempt = (task.type, task.handler) in self._slow_handlers
        with TRAFFIC.handling(rng), DEADLINE.watching(task, rng, is_exempt=is_exempt):
            answer = self._finish(host, task)
            if DEADLINE.has_overslept and task.origin != protocol.BACKGROUND_TASK:
                self._note_lapse(task)
        if REFUSED:
            self._warnings.add(_refused_write(task))
        if (name := TRAFFIC.attempt.imported_connection) and self._version is self._new:
            problem = f"{name} is an sqlite3 connection of the importing thread, where servers run no handler or task"
            problem += ": expected one that the call opens"
            # A mock may have put it there, or have returned the code that uses it.
            if TRAFFIC.attempt.has_used_mocks:
                self.warn(task, NamedWarning("shared-connection", name, problem), fails_test=False)
            else:
                self.report(task, wire.Mismatch(problem))
        if self._version is self._old and answer.startswith("again\t"):
            # Old code may leave to the new code what it does not understand. If that never comes, the call is stuck.
            self._violation = earlier
        return answer

    def _check_arguments(self, task: protocol.Task) -> None:
        if function := self.code.tasks.get(task.handler):
            for warning in check_task(task.handler, function.signature, task.arguments):
                self._warnings.add(warning)

    def _note_lapse(self, task: protocol.Task) -> None:
        """Exempts a handler that is always late from a call timeout that is only a guess. A rehearsal stays strict."""
        # If it was exempt and is late all the same, it has no end, and further attempts need not take as long.
        self._slow_handlers.discard((task.type, task.handler))
        self._lapses[task.id] += 1
        if self._lapses[task.id] == _MAX_LAPSES and DEADLINE.call_timeout is None and self._old is None:
            self._slow_handlers.add((task.type, task.handler))
            name = f"{task.type}.{task.handler}"
            text = (
                f"{name} keeps sleeping past the default call timeout of "
                f"{protocol.CALL_TIMEOUT} s, so such servers never finish it: name yours with --call-timeout"
            )
            self._warnings.add(NamedWarning("slow-handler", name, text))

    def _finish(self, host: Host, task: protocol.Task) -> str:
        timeout = _Timeout(task.timeout) if task.origin == protocol.BACKGROUND_TASK else None
        with no_io.watching(self, task):
            answer = tasks.start(host, task._replace(arguments=as_sent(task.arguments)), timeout)
        if not isinstance(answer, str):
            # Importing asyncio would double the start-up time of an application that does not need it.
            from ._loop import complete

            coroutine, answer = answer, ""
            with contextlib.suppress(Killed):
                answer = complete(coroutine)
        if timeout is None:
            return run.again(task, DEADLINE.lapse) if DEADLINE.lapse else answer
        return run.failure(task, timeout.code, timeout.reason) if DEADLINE.is_killed else answer

    def read(self, task: protocol.Task, request: Sequence[str]) -> list[str]:
        return self._simulator.ask(protocol.read(task, request)).split("\t")[2:]

    def emit(self, task: protocol.Task, event: str) -> None:
        self._simulator.send(protocol.emit(task, event))
        self._simulator.flush()

    def warn(self, task: protocol.Task, warning: NamedWarning, *, fails_test: bool) -> None:
        if fails_test and self._version is self._new:
            self.refusal = f"{task.type}.{task.handler}: {warning.text}"
            self.report(task, wire.Mismatch(warning.text))
        else:
            self._warnings.add(warning)

    def report_attempt(self, task: protocol.Task, error: BaseException, *, is_mistake: bool) -> None:
        is_injected = TRAFFIC.attempt.end_with(error)
        super().report_attempt(task, error, is_mistake=is_mistake and not is_injected)

    def report(self, task: protocol.Task, error: BaseException) -> None:
        exit_if_forked(error)
        if self._violation is not None or DEADLINE.is_killed:
            return
        if isinstance(error, no_io.UndeclaredIO):
            self._violation = violated("no-io", str(error))
        else:
            name = "no-network" if isinstance(error, NetworkUse) else "no-exception"
            self._violation = violated(name, f"{_place(task)}: {explain(error)}")


def _refused_write(task: protocol.Task) -> NamedWarning:
    """The code may have caught the error, and so have skipped what servers would run."""
    name = task.handler if task.origin == protocol.BACKGROUND_TASK else f"{task.type}.{task.handler}"
    text = f"{name} was not allowed to write a real file, so it did not run as on servers: mock that write"
    return NamedWarning("write-refused", name, text)


def _place(task: protocol.Task) -> str:
    if task.origin == protocol.BACKGROUND_TASK:
        return f"the task {task.handler} of {task.owner!r}"
    return f"{task.type}({task.key!r}).{task.handler}"
