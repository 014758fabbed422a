"""Sessions: the runs of an `async def` workload, which wait for the results of their calls and for time to pass.

A *step* is an operation that a session awaits. The simulator executes each step, and then resumes the session.
"""

from __future__ import annotations

import contextvars
import itertools
import json
from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from .._entities import wire
from .._entities.codec import marks
from .._entities.definition import E, type_of
from .._entities.finding import AsyncFound, Page, Query, parse_query
from .._entities.host import Types
from .._entities.protocol import MAX_PAGE, OK
from .._entities.proxy import AsyncRef, Invocation
from .._entities.results import error_for
from .._entities.warning import NamedWarning
from ._explain import explain, place_of
from ._isolation import CLOCK, seed
from ._workload import describe_call, random_call, sessions_by_name

if TYPE_CHECKING:
    import asyncio

    from ._steps import StepLoop

# The number of the session to which a task belongs.
_OWNER: contextvars.ContextVar[int] = contextvars.ContextVar("chatroom.session")


class Session:
    """The client of an `async def` workload. Its calls return and raise as those of `chatroom.aio.Entities` do.

    Several sessions run concurrently, alongside the other workloads, and `asyncio.gather` makes calls race. An uncaught
    refusal or other error from a call ends the session. Any other exception, such as a failed `assert`, is a violation
    named after the workload, even in an asyncio task that the session starts and never awaits. A session that nothing
    can wake is an error.

    A saved failure contains only each session's name and seed, so a replay runs your workload again, with the results
    of the current code. A session is stopped after 100 calls and sleeps, with an error, or earlier while a failing run
    is being shrunk. Under `--old`, a session runs the workload of the version that is deployed when the session starts.
    Before the deploy, and once the other version has run a handler, the session's exceptions are errors that you
    can `accept`, and no violations.

    With `--from`, a session's calls are not redirected to the backup's keys, although the survey (the initial pass over
    the backup) tries those calls on the backup's entities. Once a session has touched an entity from the
    backup, its exceptions are reported only as warnings. Touching means calling the entity, running `find` on its type,
    or reaching it through sends.
    """

    def __init__(self, types: Types, sessions: Sessions) -> None:
        self._types, self._sessions = types, sessions

    def get(self, entity: type[E], key: str, *, caller: str = "") -> AsyncRef[E]:
        """Returns a proxy whose methods are coroutines: `await client.get(Account, "ann").deposit(5)`."""
        return AsyncRef(type_of(entity).cls, key, lambda call: self._call(call.from_client(), caller))

    async def generate(self, *entities: type[Any], caller: str = "") -> Any:
        """Makes a random call to one of these types, or to any, and returns its result."""
        return await self._call(random_call(self._types, entities), caller)

    def find(self, entity: type[Any], /, **conditions: object) -> AsyncFound:
        """Returns the keys whose indexed fields meet all conditions, as `chatroom.aio.Entities.find` does."""
        return AsyncFound(parse_query(type_of(entity).cls, conditions), self._fetch)

    async def sleep(self, seconds: float | timedelta) -> None:
        """Waits for at least this long in simulated time, while timers fire and other clients continue.

        Timers that are due earlier fire before the sleep ends. Faults may extend the sleep by hours or more.
        """
        await self._sessions.result({"wait": wire.milliseconds(seconds, "sleep")})

    async def _call(self, call: Invocation, caller: str) -> Any:
        return call.load_value(await self._sessions.result(describe_call(self._types, call, caller)))

    async def _fetch(self, query: Query, limit: int, after: str) -> Page:
        # The simulator fetches all pages, so a cursor is the keys that remain.
        if after:
            keys = json.loads(after)
        else:
            request = query.request(MAX_PAGE, "")
            found = await self._sessions.result({"find": "\t".join(request[:4] + request[5:])})
            keys = found.split("\t") if found else []
        return Page(keys[:limit], json.dumps(keys[limit:]) if keys[limit:] else None)


class Sessions:
    """The sessions of the current run. `begin` and `resume` return the answer to the message of that name."""

    def __init__(self) -> None:
        # One loop serves all runs, since the tests' locks and queues remember it.
        self._loop: StepLoop | None = None
        self.reset()

    def reset(self) -> None:
        """Ends the sessions that the last run has left."""
        self._has_ended = True
        if self._loop is not None:
            self._loop.abandon()
        self._has_ended = False
        # Each session with its workload's name, and the tasks that they have started, each with its session's number.
        self._sessions: list[tuple[str, asyncio.Task[None]]] = []
        self._children: list[tuple[int, asyncio.Task[Any]]] = []
        # The date at which the sessions' `time.monotonic` was 0.
        self._epoch: float | None = None
        self._numbers = itertools.count()
        # The seeds of the session that runs now, one for each time that it is resumed.
        self._seeds: Iterator[str] = iter(())
        self._waiting: dict[int, tuple[asyncio.Future[tuple[str, str]], Iterator[str]]] = {}
        self._new_steps: list[dict[str, Any]] = []
        # The errors that servers have sent. Any other is a mistake of the workload.
        self._errors: list[BaseException] = []
        self._verdict: str | None = None
        self._warnings: list[NamedWarning] = []

    def begin(self, types: Types, workloads: Sequence[Callable[..., Any]], name: str, own_seed: str, date: str) -> str:
        workload = sessions_by_name(workloads).get(name)
        if workload is None:
            return "unknown"
        if self._loop is None:
            # Importing asyncio would double the start-up time of an application that does not need it.
            from ._steps import StepLoop

            self._loop = StepLoop(self._take, self._adopt, self._note_callback)
        self._seeds = (f"session {own_seed} {turn}" for turn in itertools.count())
        session = self._supervise(len(self._sessions), name, workload, Session(types, self))
        self._sessions.append((name, self._loop.create_task(session)))
        return self._run(date)

    def resume(self, step: str, date: str, code: str, *text: str) -> str:
        future, self._seeds = self._waiting.pop(int(step))
        if not future.cancelled():
            future.set_result((code, "\t".join(text)))
        return self._run(date)

    async def result(self, step: dict[str, Any]) -> str:
        """Has the simulator take a step, and returns its value or raises its error."""
        code, text = await self._take(step)
        if code != OK:
            self._errors.append(error_for(code, text))
            raise self._errors[-1]
        return text

    def warnings(self) -> list[NamedWarning]:
        """Names the sessions that nothing can wake. One that waits for another's step may still be woken."""
        stuck = [] if self._waiting else [name for name, task in self._sessions if not task.done()]
        problem = "waits for something that no call or sleep will end, so the rest of it never ran"
        return self._warnings + [
            NamedWarning("workload-unfinished", name, f"the workload {name} {problem}") for name in dict.fromkeys(stuck)
        ]

    def _note_callback(self, variables: contextvars.Context, error: BaseException) -> None:
        """Warns of an exception in a callback of the event loop, which no session receives."""
        if (owner := variables.get(_OWNER)) is not None and not self._has_ended:
            name = self._sessions[owner][0]
            text = f"a callback of the workload {name} raised {type(error).__name__} at {place_of(error)}, unnoticed"
            self._warnings.append(NamedWarning("workload-callback-fails", name, text))

    def _adopt(self, task: asyncio.Task[Any]) -> None:
        if (owner := _OWNER.get(None)) is not None:
            self._children.append((owner, task))

    def _take(self, step: dict[str, Any]) -> asyncio.Future[tuple[str, str]]:
        if self._loop is None or self._has_ended:
            import asyncio

            raise asyncio.CancelledError("the run has ended")
        number, future = next(self._numbers), self._loop.create_future()
        self._waiting[number] = future, self._seeds
        self._new_steps.append({"step": number, **step})
        return future

    def _run(self, date: str) -> str:
        assert self._loop is not None
        seed(next(self._seeds))
        epoch = CLOCK.epoch
        CLOCK.epoch = epoch if self._epoch is None else self._epoch
        began = CLOCK.elapsed = int(date) / 1000 - CLOCK.epoch
        self._loop.run_forever()
        # The simulator knows nothing of a `time.sleep`, and yet `time.monotonic` must not go back.
        self._epoch, CLOCK.epoch = CLOCK.epoch - (CLOCK.elapsed - began), epoch
        for owner, child in self._children:
            name, session = self._sessions[owner]
            # Only this attribute tells that nobody has asked for a task's exception.
            if getattr(child, "_log_traceback", False) and (session.done() or not self._waiting):
                self._check_ending(name, child.exception())
        steps, self._new_steps = self._new_steps, []
        verdict, self._verdict = self._verdict, None
        return verdict or "steps\t" + marks.spell(steps)

    async def _supervise(self, number: int, name: str, workload: Callable[..., Any], client: Session) -> None:
        _OWNER.set(number)
        try:
            await workload(client)
        except BaseException as error:  # noqa: BLE001 (what `pytest.fail` raises is no `Exception`)
            self._check_ending(name, error)

    def _check_ending(self, name: str, error: BaseException | None) -> None:
        for cause in [] if error is None else _causes(error):
            if not any(cause is sent for sent in self._errors):
                self._verdict = self._verdict or f"violated\t{name}\t{wire.reason(explain(cause))}"


SESSIONS = Sessions()


def _causes(error: BaseException) -> list[BaseException]:
    """Unpacks what `asyncio.TaskGroup` raises."""
    if type(error).__name__ not in ("ExceptionGroup", "BaseExceptionGroup"):
        return [error]
    return [cause for part in getattr(error, "exceptions", ()) for cause in _causes(part)]
