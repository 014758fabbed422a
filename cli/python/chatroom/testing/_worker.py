"""The worker under `chatroom test`. It answers each of the simulator's messages before it reads the next."""

from __future__ import annotations

import collections
import contextlib
import inspect
import itertools
import json
import os
import random
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from importlib.machinery import PathFinder
from pathlib import Path
from typing import NamedTuple

from .._entities import protocol, wire
from .._entities import task as tasks
from .._entities.application import format_failure
from .._entities.host import Code, Host, Types
from .._entities.jobs import Cancellation
from .._entities.process import exit_if_forked, exit_now
from ._discovery import EXPECTED, overlooked, test_files
from ._explain import explain
from ._isolation import CLOCK, NetworkUse, isolate, seed
from ._mocks import Mocks
from ._modules import OneModulePerFile, import_file, package_root
from ._suite import SUITE, Function
from ._workload import make_calls
from ._world import World


def prepare() -> None:
    """Isolates the process. It must precede the application's imports, which may bind `time.time` and the like."""
    if sys.flags.optimize:
        sys.exit("PYTHONOPTIMIZE is set, so Python would skip each `assert`: expected it to be unset")
    sys.dont_write_bytecode = True
    isolate()


def serve(simulator: socket.socket, code: Code, greeting: str) -> None:
    """Loads the application's tests, and answers messages until the socket closes."""

    def send(line: str) -> None:
        exit_if_forked()
        simulator.sendall(line.encode() + b"\n")

    try:
        application = Path(os.path.abspath(sys.argv[0]))
        sys.meta_path.insert(sys.meta_path.index(PathFinder), OneModulePerFile())
        # Tests name a module of a package by its full name.
        sys.path.append(str(package_root(application)))
        for file in test_files(application):
            import_file(file)
        send(greeting)
        lines = (received.decode().removesuffix("\n") for received in simulator.makefile("rb"))
        for answer in _answers(application, code, _Simulator(lines, send)):
            send(answer)
    except (Exception, NetworkUse) as error:  # noqa: BLE001 (the user's tests may raise anything)
        sys.exit(format_failure(error, sys.argv[0]))


class _Simulator(NamedTuple):
    lines: Iterator[str]
    send: Callable[[str], None]


def _answers(application: Path, code: Code, simulator: _Simulator) -> Iterator[str]:
    types, lines = code.types, simulator.lines
    for line in lines:
        if not line.startswith("load\t"):
            break
        import_file(Path(line.removeprefix("load\t")))
        yield "ready"
    else:
        return
    mocks = Mocks(SUITE.mocks)
    _check_declarations(types)
    warnings = list(dict.fromkeys(mocks.warnings))
    warnings += [
        f"{os.path.relpath(file)} has declarations, and was not loaded: import it in the tests, or name it with --tests"
        for file in overlooked(application, types)
    ]
    run = _Run(code, simulator, "0", mocks, warnings)
    for message in itertools.chain([line], lines):
        if message.startswith("reset\t"):
            run = _Run(code, simulator, message.split("\t")[1], mocks, warnings)
            yield "ready"
        else:
            yield run.answer(message)


def _check_declarations(types: Types) -> None:
    for name, function, _ in SUITE.invariants:
        if name not in types:
            raise TypeError(f"the invariant {function.__name__} is for {name}: expected {' or '.join(types)}")
    places = {declaration.place for declaration in SUITE.declarations}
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

    def __init__(self, code: Code, simulator: _Simulator, run_seed: str, mocks: Mocks, warnings: list[str]) -> None:
        super().__init__(code)
        self._types, self._simulator, self._seed = code.types, simulator, run_seed
        self._warnings = warnings
        self._evaluations: collections.Counter[Function] = collections.Counter()
        self._attempts: collections.Counter[str] = collections.Counter()
        # The verdict on a handler's first exception. The answer to a task can't carry it, so the next check does.
        self._violation: str | None = None
        seed(run_seed)
        CLOCK.reset()
        self._mocks = mocks.install()

    def answer(self, line: str) -> str:
        kind, *fields = line.split("\t")
        if kind == protocol.TASK:
            return self._run_task(protocol.parse_task(line))
        if kind == "check":
            return self._violation or self._check_entity(*fields)
        if kind == "rest":
            return self._violation or self._check_world(*fields)
        if kind == "workload":
            seed(f"workload {fields[0]}")
            calls = make_calls(self._types, SUITE.workloads, int(fields[1]))
            return "calls\t" + json.dumps(calls, ensure_ascii=False, separators=(",", ":"))
        if kind == protocol.PING:
            return protocol.PONG
        raise wire.expected("task, reset, workload, check, rest or ping", kind, "the simulator's message")

    def _run_task(self, task: protocol.Task) -> str:
        # Randomness that depended on other calls, as the id does, would change when the shrinker removes them.
        call = f"{task.type}\t{task.owner or task.key}\t{task.handler}\t{task.arguments}"
        self._attempts[call] += 1
        seed(f"{self._seed}\t{call}\t{self._attempts[call]}")
        # As on real servers, a repeated call reads a later time, even in whole seconds.
        CLOCK.elapsed = int(task.time) / 1000 + self._attempts[call] + random.random()
        if task.date:
            CLOCK.epoch = (int(task.date) - int(task.time)) / 1000
        answer = tasks.start(self, task, _Timeout(task.timeout) if task.origin == protocol.JOB else None)
        if isinstance(answer, str):
            return answer
        # Importing asyncio would double the start-up time of an application that does not need it.
        from ._loop import complete

        return complete(answer)

    def read(self, task: protocol.Task, request: Sequence[str]) -> list[str]:
        self._simulator.send(protocol.read(task, request))
        line = next(self._simulator.lines, None)
        if line is None:
            exit_now(0)
        return line.split("\t")[2:]

    def emit(self, task: protocol.Task, event: str) -> None:
        self._simulator.send(protocol.emit(task, event))

    def report(self, task: protocol.Task, error: BaseException) -> None:
        exit_if_forked(error)
        if self._violation is None:
            name = "no-network" if isinstance(error, NetworkUse) else "no-exception"
            self._violation = _violated(name, f"{_place(task)}: {explain(error)}")

    def _check_entity(self, type_name: str, key: str, state: str = "") -> str:
        for name, function, count in SUITE.invariants:
            if name == type_name and (verdict := self._check(function, *(self._types[name].load(state), key)[:count])):
                return verdict
        return "holds"

    def _check_world(self, rest: str) -> str:
        for function in SUITE.at_rest:
            if verdict := self._check(function, World(json.loads(rest), self._mocks)):
                return verdict
        declared = dict.fromkeys([*(function for _, function, _ in SUITE.invariants), *SUITE.at_rest])
        invariants = [(function.__name__, self._evaluations[function]) for function in declared]
        return "holds\t" + json.dumps({"invariants": invariants, "warnings": self._warnings})

    def _check(self, invariant: Function, *arguments: object) -> str | None:
        """Returns the verdict if an invariant fails."""
        self._evaluations[invariant] += 1
        try:
            returned = invariant(*arguments)
            # Such a value is true, whatever it would compute.
            if isinstance(returned, (Iterator, AsyncIterator, Awaitable)) or inspect.isroutine(returned):
                problem = f"it returned an unevaluated {type(returned).__name__}: expected a bool, as from all(...)"
                return _violated(invariant.__name__, problem)
            if returned is None or returned:
                return None
        except BaseException as error:  # noqa: BLE001 (what `pytest.fail` raises is no `Exception`)
            return _violated(invariant.__name__, explain(error))
        return _violated(invariant.__name__, f"it returned {returned!r}")


def _place(task: protocol.Task) -> str:
    if task.origin == protocol.JOB:
        return f"the task {task.handler} of {task.owner!r}"
    return f"{task.type}({task.key!r}).{task.handler}"


def _violated(name: str, reason: str) -> str:
    return f"violated\t{name}\t{wire.reason(reason)}"
