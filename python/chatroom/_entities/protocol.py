"""The entity protocol: its limits, its codes, and the messages of clients and workers.

protocols/entities/PROTOCOL.md describes it. cli/entity/tests/cases.txt keeps this copy consistent with Rust's.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, Union, get_args

VERSION = 1

# Sizes are in bytes of UTF-8.
MAX_TYPE_NAME = 63
MAX_NAME = 256
MAX_PAYLOAD = 256 << 10
MAX_CONTEXT = 4 << 10
MAX_REPORT = 1 << 20
# A longer reason is cut to this many characters.
MAX_REASON = 2000
# The deepest nesting of arrays and objects. Every worker can read this much without exhausting its stack.
MAX_DEPTH = 64
# How many calls a mailbox holds, and how many tasks a supervisor has at a time.
MAX_MAILBOX = 1024
MAX_WINDOW = 4096
# How many timers an entity may have, and how many replies it may owe.
MAX_PENDING = 1024
# How many keys, items or events one request returns.
MAX_PAGE = 1000
# How many bytes of events an entity retains by default, and how many each counts beside its text.
DEFAULT_HISTORY = 1 << 20
EVENT_OVERHEAD = 32
# How many fields of a type have an index.
MAX_INDEXES = 16
# In milliseconds: the longest delay of a timer, which is a century, and the first and longest pause after `again`.
MAX_DELAY = 100 * 365 * 86_400_000
MIN_BACKOFF = 100
MAX_BACKOFF = 10_000
# The longest pause between two attempts of a background task.
MAX_JOB_BACKOFF = 600_000
# In seconds: the default of `--call-timeout`, and how long a worker may be blocked before its supervisor kills it.
CALL_TIMEOUT = 30
BLOCKED_TIMEOUT = 3

# The codes of a result. Those of a server are in `_errors.py`, except for `PENDING`, which no caller sees.
OK = "ok"
REFUSED = "refused"
FAILED = "failed"
INVALID = "invalid"
NOT_FOUND = "not-found"
CANCELLED = "cancelled"
TIMEOUT = "timeout"
PENDING = "pending"

# The origins of a call.
CLIENT = "client"
ENTITY = "entity"
TIMER = "timer"
CALLBACK = "callback"
QUERY = "query"
BACKGROUND_TASK = "task"
AUTHORIZE = "authorize"

# How `ARGUMENTS` begin if a typed client has written them. Other readers of JSON skip the space. The gateway and the
# shell remove it, so their callers can't pass for a typed client.
TYPED = " {"
# How they begin if a handler wants the result with all that serializers and `exclude` hide from clients.
WHOLE = "  {"

# The handler that only stores a state in the worker's version.
UPGRADE = "$upgrade"
# A `cancel` of this name marks the `every` after it as a schedule that the application has not named.
UNNAMED = "$unnamed"
# With a function's name, the type that has its background tasks.
BACKGROUND_TASK_TYPE_PREFIX = "task-"

# The verbs of the messages that have no class or function here.
CALL = "call"
EVENTS = "events"
BYE = "bye"
PING = "ping"
PONG = "pong"
CODE = "code"
TASK = "task"
MANIFEST = "manifest"
DATA = "data"
CANCEL = "cancel"
# Precedes each further call of a batch, and its effects.
THEN = "then"


def hello(types: Iterable[str]) -> str:
    """Returns a worker's first message."""
    return "\t".join(["hello", str(VERSION), *types])


class Task(NamedTuple):
    """The fields of a `task` message. Only a callback has a `code`, with a value or reason as its `result`."""

    number: str
    type: str
    key: str
    id: str
    time: str
    crashes: str
    origin: str
    handler: str
    arguments: str = ""
    state: str = ""
    code: str = ""
    result: str = ""
    caller: str = ""
    trace: str = ""
    date: str = ""
    # Only an attempt of a background task has these.
    epoch: str = ""
    ticket: str = ""
    attempt: str = ""
    timeout: str = ""
    owner: str = ""
    # The fields of a batch from its first `then` on.
    further: Sequence[str] = ()


# How many fields each task has, that of a call, that of a background task, and a further call with its `then`.
_REQUIRED = Task._fields.index("arguments")
_OF_CALL = Task._fields.index("epoch")
_OF_BACKGROUND_TASK = Task._fields.index("further")
_OF_FURTHER = 11
# What completes a task that has as many fields as the index.
_MISSING = [[*[""] * (_OF_BACKGROUND_TASK - count), ()] for count in range(_OF_BACKGROUND_TASK + 1)]


def parse_task(line: str) -> Task:
    """Parses a `task` message without its line feed."""
    fields: list[Any] = line.split("\t")
    if fields.pop(0) != TASK or len(fields) < _REQUIRED:
        raise ValueError(f"the supervisor sent {line[:40]!r}: expected `{TASK}` or `{PING}`")
    if len(fields) > _OF_CALL and fields[_OF_CALL] == THEN:
        fields[_OF_CALL:] = [*_MISSING[_OF_CALL][:-1], fields[_OF_CALL:]]
    else:
        del fields[_OF_BACKGROUND_TASK:]
        fields += _MISSING[len(fields)]
    # The class's own constructor is written in Python, and takes several times as long.
    return tuple.__new__(Task, fields)


def further_calls(task: Task) -> Iterator[list[str]]:
    """Yields the fields after each `then` of a batch."""
    fields = [*task.further, *[""] * (-len(task.further) % _OF_FURTHER)]
    return (fields[at + 1 : at + _OF_FURTHER] for at in range(0, len(fields), _OF_FURTHER))


def further_task(first: Task, state: str, fields: list[str]) -> Task:
    """Returns the task that a further call of a batch would have by itself."""
    number_type_key, id_time, call, rest = first[:3], fields[:2], fields[2:5], fields[5:]
    return tuple.__new__(Task, [*number_type_key, *id_time, "0", *call, state, *rest, *_MISSING[_OF_CALL]])


# An effect's verb is the name of its class in lower case, and its fields follow in this order.


class Return(NamedTuple):
    code: str
    result: str


class Defer(NamedTuple):
    pass


class Reply(NamedTuple):
    id: str
    code: str
    result: str


class State(NamedTuple):
    state: str


class Delete(NamedTuple):
    pass


class Send(NamedTuple):
    route: str
    key: str
    handler: str
    arguments: str
    callback: str
    context: str


class Ask(NamedTuple):
    route: str
    message: str
    callback: str
    context: str


class Timer(NamedTuple):
    name: str
    milliseconds: str
    handler: str
    arguments: str


class Cancel(NamedTuple):
    name: str


class Event(NamedTuple):
    event: str


class At(NamedTuple):
    name: str
    date: str
    handler: str
    arguments: str


class Every(NamedTuple):
    name: str
    rule: str
    zone: str
    date: str
    handler: str
    arguments: str


class Post(NamedTuple):
    name: str
    delay: str
    timeout: str
    route: str
    key: str
    handler: str
    arguments: str
    callback: str
    context: str


class Start(NamedTuple):
    name: str
    delay: str
    attempts: str
    timeout: str
    backoff: str
    concurrency: str
    function: str
    arguments: str
    callback: str
    context: str


class Put(NamedTuple):
    map: str
    key: str
    value: str


class Remove(NamedTuple):
    map: str
    key: str


class Clear(NamedTuple):
    map: str


class Trace(NamedTuple):
    trace: str


Effect = Union[
    Return, Defer, Reply, State, Delete, Send, Ask, Timer, Cancel, Event,
    At, Every, Post, Start, Put, Remove, Clear, Trace,
]
VERBS: dict[type[Effect], str] = {kind: kind.__name__.lower() for kind in get_args(Effect)}
_EFFECTS = {verb: kind for kind, verb in VERBS.items()}
# How many fields each effect has with its verb.
WIDTHS = {verb: 1 + len(kind._fields) for verb, kind in _EFFECTS.items()}


def encode_effects(effects: Iterable[Effect]) -> str:
    """Returns the fields that follow `done TASK`."""
    fields: list[str] = []
    for effect in effects:
        fields.append(VERBS[type(effect)])
        fields += effect
    return "\t".join(fields)


def encode_success(result: str | None, effects: Sequence[Effect], state: str | None) -> str:
    """As `encode_effects`, without objects for the two that most calls have. A call without a `result` defers."""
    text = "defer" if result is None else f"return\t{OK}\t{result}"
    if effects:
        text = f"{text}\t{encode_effects(effects)}"
    return text if state is None else f"{text}\tstate\t{state}"


def parse_effects(text: str) -> list[Effect]:
    """Reverses `encode_effects`."""
    fields = iter(text.split("\t"))
    kinds = (_EFFECTS[verb] for verb in fields)
    return [kind(*itertools.islice(fields, len(kind._fields))) for kind in kinds]


def done(task: Task, effects: str) -> str:
    """Returns the answer for a handler that has ended."""
    return f"done\t{task.number}\t{effects}"


def again(task: Task, reason: str) -> str:
    """Returns the answer for a call that can't run now."""
    return f"again\t{task.number}\t{reason}"


def read(task: Task, request: Iterable[str]) -> str:
    """Returns a running handler's request for items or events."""
    return "\t".join(["read", task.number, *request])


def emit(task: Task, event: str) -> str:
    """Returns the message with an event of a running background task."""
    return f"emit\t{task.number}\t{event}"


def declined(task: Task) -> str:
    """Returns the answer for a task that the worker has not begun, and that the supervisor should keep."""
    return again(task, "the worker can start no further thread\tfull")


def effects_text(answer: str) -> str | None:
    """Returns what follows `done TASK`, or None for an `again`."""
    verb, _, rest = answer.split("\t", 2)
    return rest if verb == "done" else None


def effects_of(answer: str) -> list[Effect] | None:
    """Returns the effects of a `done`, or None for an `again`."""
    text = effects_text(answer)
    return None if text is None else parse_effects(text)
