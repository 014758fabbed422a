"""Runs the calls in the mailboxes, and commits their effects."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import NoReturn

from .. import no_io, protocol, schedule
from ..background_tasks import TaskFunction, count_defined
from ..host import Code, Host
from ..protocol import Task
from ..run import again, failure
from ..task import start
from ..wire import Mismatch
from .agenda import Action, Agenda
from .clock import Overdue, Stopwatch, current
from .entity import Address, Call, Entity, Listener, PendingRequest, Timer, nothing
from .loop import complete
from .patches import PATCHES, warn_of_models
from .queues import AGAIN, BackgroundTask, Queue

# The numbers of the tasks that were defined while a handler or task ran, in any `Harness`.
_LATE: set[int] = set()
# In milliseconds: how long the events of a deleted entity remain, up to the next full minute.
_MINUTE = 60_000
_LINGER = 60 * _MINUTE
# A schedule that fires at most this many milliseconds late has missed no date.
_GRACE = 2_000


class Servers(Host):
    """`send_out` gets each message to an agent or an unknown type, and `add_dead_letter` each unreceived error.

    `call_timeout` is in milliseconds.
    """

    is_test = True

    def __init__(
        self,
        code: Code,
        agenda: Agenda,
        send_out: Callable[[protocol.Send | protocol.Ask, Listener], None],
        add_dead_letter: Callable[[Task, str, str], None],
        call_timeout: int,
    ) -> None:
        super().__init__(code)
        self.entities: defaultdict[Address, Entity] = defaultdict(Entity)
        # By the name of their function.
        self.queues: defaultdict[str, Queue] = defaultdict(lambda: Queue(agenda, self._run_background_task))
        self._agenda, self._send_out, self._add_dead_letter = agenda, send_out, add_dead_letter
        self._numbers = itertools.count(1)
        self._call_timeout = call_timeout
        # By the id of each background task: its entity, and how often that had been deleted when it started the
        # background task.
        self._owners: dict[str, tuple[Entity, int]] = {}
        # Servers learn from a background task's queue that it is cancelled, and so after the commit.
        self._after_commit: list[Action] = []
        # How many tasks were defined when the latest run began.
        self._defined = 0
        PATCHES.search(code.types.values())
        if agenda.is_fixed:
            warn_of_models(code.types.values())

    def report(self, task: Task, error: BaseException) -> None:
        # What a run raises once it is given up is only a consequence.
        if (run := current()) is None or not run.overdue:
            self._agenda.errors.append(error)

    def read(self, task: Task, request: Sequence[str]) -> list[str]:
        return [protocol.OK, *self.entities[task.type, task.key].read(request)]

    def emit(self, task: Task, event: str) -> None:
        entity, deletions = self._owners[task.id]
        entity.events.publish([event])
        if deletions < entity.deletions and not entity.state:
            self._expire_events(entity)

    def check_serves(self, function: TaskFunction) -> None:
        # A test process has the tasks of many applications, so the first use of a name decides.
        if function.number not in _LATE and (current() is None or function.number < self._defined):
            self.code.tasks.setdefault(function.name, function)
        super().check_serves(function)

    def states(self, type_name: str) -> dict[str, str]:
        """Returns the JSON of each key that has a state."""
        return {key: each.state for (name, key), each in self.entities.items() if name == type_name and each.state}

    def task(self, address: Address, origin: str, handler: str, arguments: str, caller: str, trace: str) -> Task:
        """Returns the task for a new call."""
        number = str(next(self._numbers))
        now = str(self._agenda.now)
        return Task(number, *address, f"call-{number}", now, "0", origin, handler, arguments, "", "", "", caller, trace)

    def enqueue(self, call: Call) -> Call:
        address = call.task.type, call.task.key
        mailbox = self.entities[address].mailbox
        mailbox.append(call)
        if len(mailbox) == 1:
            self._wake(address)
        return call

    def query(self, task: Task) -> tuple[str, str]:
        """Runs a task whose only effect is its result, and returns that, or `AGAIN`."""
        answer = self._answer(task)
        for effect in protocol.effects_of(answer) or []:
            if isinstance(effect, protocol.Return):
                return effect.code, effect.result
        return AGAIN, answer

    def _answer(self, task: Task) -> str:
        state = entity.state if (entity := self.entities.get((task.type, task.key))) else ""
        task = task._replace(state=state, date=task.date or str(self._agenda.date))
        is_background_task = task.origin == protocol.BACKGROUND_TASK
        seconds = int(task.timeout or self._call_timeout) / 1000
        run = Stopwatch(self._agenda, seconds, is_background_task=is_background_task)
        defined = self._defined = count_defined()
        with contextlib.suppress(Overdue):
            answer = self._perform(task, run)
        _LATE.update(range(defined, count_defined()))
        if not run.overdue:
            return answer
        if is_background_task:
            return failure(task, protocol.TIMEOUT, f"no result within {task.timeout} ms")
        error = TimeoutError(f"{task.type}({task.key!r}).{task.handler} {run.overdue}")
        self.report(task, error.with_traceback(run.overdue.__traceback__))
        return again(task, error)

    def _perform(self, task: Task, run: Stopwatch) -> str:
        with PATCHES.applied():
            with run.timing(), no_io.watching(self, task):
                answer = start(self, task)
            if isinstance(answer, str):
                return answer
            return complete(answer, run)

    def _wake(self, address: Address) -> None:
        self._agenda.run(address, lambda: self._run_oldest(address))

    def _run_oldest(self, address: Address) -> None:
        entity = self.entities[address]
        call = entity.mailbox[0]
        effects = protocol.effects_of(self._answer(call.task))
        if effects is None:
            self._agenda.after(call.pause, lambda: self._wake(address))
            call.pause = min(2 * call.pause, protocol.MAX_BACKOFF)
            return
        if excess := entity.excess(call, effects):
            self.report(call.task, Mismatch(excess, f"{call.task.type}.{call.task.handler}"))
            effects = [protocol.Return(protocol.FAILED, excess)]
        self._commit(entity, call, effects)
        while self._after_commit:
            self._after_commit.pop(0)()
        call.then()
        entity.mailbox.popleft()
        if entity.mailbox:
            self._wake(address)

    def _commit(self, entity: Entity, call: Call, effects: list[protocol.Effect]) -> None:
        cause, starts = call.task, itertools.count(1)
        entity.events.publish([effect.event for effect in effects if isinstance(effect, protocol.Event)])
        for previous, effect in zip([None, *effects], effects):
            if isinstance(effect, protocol.Return):
                call.listener(effect.code, effect.result)
            elif isinstance(effect, protocol.Trace):
                # A worker writes it before the effects that pass it on.
                cause = cause._replace(trace=effect.trace)
            elif isinstance(effect, protocol.Defer):
                entity.defer(call)
            elif isinstance(effect, protocol.Reply):
                if listener := entity.deferred.pop(effect.id, None) or entity.unheard.pop(effect.id, None):
                    listener(effect.code, effect.result)
            elif isinstance(effect, protocol.State):
                entity.state = effect.state
            elif isinstance(effect, protocol.Delete):
                # It takes effect after all others, and a worker writes it last.
                self._delete(entity)
            elif isinstance(effect, (protocol.Send, protocol.Ask)):
                self._send(entity, self._add_request(entity, "", effect, cause), effect)
            elif isinstance(effect, protocol.Post):
                self._post(entity, self._add_request(entity, effect.name, effect, cause), effect)
            elif isinstance(effect, protocol.Start):
                request = self._add_request(entity, effect.name, effect, cause)
                self._start(entity, request, effect, f"{cause.id}.{next(starts)}")
            elif isinstance(effect, (protocol.Timer, protocol.At, protocol.Every)):
                is_unnamed = isinstance(previous, protocol.Cancel) and previous.name == protocol.UNNAMED
                self._set_timer(entity, Timer(effect, cause, is_unnamed))
            elif isinstance(effect, protocol.Cancel):
                self._cancel(entity, effect.name)
            elif isinstance(effect, protocol.Put):
                entity.maps[effect.map].put(effect.key, effect.value)
            elif isinstance(effect, protocol.Remove):
                entity.maps[effect.map].remove(effect.key)
            elif isinstance(effect, protocol.Clear):
                entity.maps.pop(effect.map, None)
            elif not isinstance(effect, protocol.Event):
                _unknown(effect)

    def _unheard(self, task: Task) -> Listener:
        """Returns the listener of a call whose result nobody awaits."""
        return lambda code, error: None if code == protocol.OK else self._add_dead_letter(task, code, error)

    def _enqueue_unheard(self, task: Task, then: Action = nothing) -> Call:
        return self.enqueue(Call(task, self._unheard(task), then, is_heard=False))

    def _follow_up(self, cause: Task, origin: str, handler: str, arguments: str) -> Task:
        return self.task((cause.type, cause.key), origin, handler, arguments, cause.caller, cause.trace)

    def _add_request(
        self,
        entity: Entity,
        name: str,
        effect: protocol.Send | protocol.Ask | protocol.Post | protocol.Start,
        cause: Task,
    ) -> PendingRequest:
        request = PendingRequest(name, effect.callback, effect.context, cause)
        if name:
            if not entity.has_unnamed(name):
                self._cancel_timer(entity, name)
            self._cancel_request(entity, name)
            entity.pending_requests[name] = request
        return request

    def _finish(self, entity: Entity, request: PendingRequest, code: str, result: str) -> None:
        """Takes the first result of a send or background task, and drops the others."""
        if request.has_result:
            return
        request.has_result = True
        request.stop()
        release = functools.partial(entity.release, request.name, request)
        if not request.callback:
            release()
            return
        task = self._follow_up(request.cause, protocol.CALLBACK, request.callback, request.context)
        request.call = self._enqueue_unheard(task._replace(code=code, result=result), release)

    def _post(self, entity: Entity, request: PendingRequest, post: protocol.Post) -> None:
        def leave() -> None:
            if post.timeout:
                reason = f"no result within {post.timeout} ms, so it may have had its effect"
                time_out = functools.partial(self._finish, entity, request, protocol.TIMEOUT, reason)
                request.stop = self._agenda.after(int(post.timeout), time_out)
            self._send(entity, request, protocol.Send(*post[3:]))

        if int(post.delay) > 0:
            request.stop = self._agenda.after(int(post.delay), leave)
        else:
            leave()

    def _send(self, entity: Entity, request: PendingRequest, message: protocol.Send | protocol.Ask) -> None:
        request.has_begun = True
        listener: Listener = functools.partial(self._finish, entity, request)
        if not request.callback:
            entity.release(request.name, request)
        if isinstance(message, protocol.Ask) or message.route not in self.code.types:
            self._send_out(message, listener)
            return
        address, cause = (message.route, message.key), request.cause
        task = self.task(address, protocol.ENTITY, message.handler, message.arguments, cause.caller, cause.trace)
        if request.callback:
            self.enqueue(Call(task, listener))
        else:
            self._enqueue_unheard(task)

    def _start(self, entity: Entity, request: PendingRequest, effect: protocol.Start, task_id: str) -> None:
        def finish(code: str, result: str) -> None:
            if not request.callback:
                letter = request.cause._replace(
                    origin=protocol.BACKGROUND_TASK, handler=effect.function, arguments=effect.arguments
                )
                self._unheard(letter)(code, result)
            self._finish(entity, request, code, result)

        started, queue = BackgroundTask(task_id, effect, request, finish), self.queues[effect.function]
        self._owners[task_id] = entity, entity.deletions
        request.stop = lambda: queue.remove(started)
        queue.add(started)

    def _run_background_task(self, started: BackgroundTask) -> tuple[str, str]:
        cause = started.request.cause
        function, arguments = started.start.function, started.start.arguments
        address = protocol.BACKGROUND_TASK_TYPE_PREFIX + function, function
        task = self.task(address, protocol.BACKGROUND_TASK, function, arguments, cause.caller, cause.trace)
        task = task._replace(
            id=started.id, attempt=str(started.attempt), timeout=started.start.timeout, owner=cause.key
        )
        return self.query(task)

    def _set_timer(self, entity: Entity, timer: Timer) -> None:
        effect, earlier = timer.effect, entity.timers.get(timer.effect.name)
        if (
            isinstance(effect, protocol.Every)
            and earlier is not None
            and isinstance(earlier.effect, protocol.Every)
            and earlier.effect._replace(date=effect.date) == effect
        ):
            earlier.is_unnamed = timer.is_unnamed
            return
        self._cancel_timer(entity, effect.name)
        if not timer.is_unnamed:
            self._cancel_request(entity, effect.name)
        entity.timers[effect.name] = timer
        if isinstance(effect, protocol.Every):
            # Each run of a schedule begins a trace.
            timer.cause = timer.cause._replace(trace="")
            self._plan(entity, timer, schedule.next_date(effect.rule, effect.zone, int(effect.date), int(effect.date)))
        elif isinstance(effect, protocol.At):
            self._plan(entity, timer, int(effect.date))
        else:
            self._plan(entity, timer, self._agenda.date + int(effect.milliseconds))

    def _plan(self, entity: Entity, timer: Timer, date: int) -> None:
        effect = timer.effect

        def fire() -> None:
            task = self._follow_up(timer.cause, protocol.TIMER, effect.handler, effect.arguments)
            if not isinstance(effect, protocol.Timer):
                task = task._replace(date=str(date))
            after = date if self._agenda.date - date <= _GRACE else self._agenda.date
            timer.call = self._enqueue_unheard(task, lambda: plan_next(after))

        def plan_next(after: int) -> None:
            timer.call = None
            if isinstance(effect, protocol.Every) and entity.timers.get(effect.name) is timer:
                self._plan(entity, timer, schedule.next_date(effect.rule, effect.zone, int(effect.date), after))
            else:
                entity.release(effect.name, timer)

        timer.stop = self._agenda.after(date - self._agenda.date, fire)

    def _cancel(self, entity: Entity, name: str) -> None:
        self._cancel_timer(entity, name)
        self._cancel_request(entity, name)

    def _cancel_timer(self, entity: Entity, name: str) -> None:
        if timer := entity.timers.pop(name, None):
            timer.stop()
            # The oldest call is the one that commits now.
            if timer.call is not None and timer.call is not entity.mailbox[0]:
                entity.mailbox.remove(timer.call)

    def _cancel_request(self, entity: Entity, name: str) -> None:
        holder = entity.pending_requests.pop(name, None)
        if holder is not None and holder.call is not None:
            reason = f"cancelled after it had ended with {holder.call.task.code}"
            holder.call.task = holder.call.task._replace(code=protocol.CANCELLED, result=reason)
        elif holder is not None:
            when = "after it had begun, so it may have had its effect" if holder.has_begun else "before it began"
            finish = functools.partial(self._finish, entity, holder, protocol.CANCELLED, f"cancelled {when}")
            if holder.is_queued:
                self._after_commit.append(finish)
            else:
                finish()

    def _delete(self, entity: Entity) -> None:
        entity.state = ""
        entity.maps.clear()
        for name in list(entity.timers):
            self._cancel_timer(entity, name)
        for listener in [*entity.deferred.values(), *entity.unheard.values()]:
            listener(protocol.FAILED, "the entity was deleted")
        entity.deferred.clear()
        entity.unheard.clear()
        entity.deletions += 1
        self._expire_events(entity)

    def _expire_events(self, entity: Entity) -> None:
        entity.events.deleted = len(entity.events.published)
        trim = functools.partial(entity.events.trim, entity.events.deleted)
        self._agenda.after(_LINGER + -self._agenda.now % _MINUTE, trim)


def _unknown(effect: NoReturn) -> NoReturn:
    """Its parameter's type makes a type checker name each effect that can get here."""
    raise NotImplementedError(f"{effect!r}: expected an effect that Harness can apply")
