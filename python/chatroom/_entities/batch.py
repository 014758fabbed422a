"""Runs a batch of calls in sequence, each as if the earlier calls had committed.

Each call is an ordinary run with its own task, but with a host that overlays the earlier calls' changes on the server's
response to a `read`. Where that would be expensive or incorrect, the read fails and the call answers `again`. The batch
then ends before that call, and the server dispatches it again once the earlier calls have committed.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Sequence

from .._errors import UnavailableError
from . import protocol
from .host import Host
from .protocol import Task
from .read_ahead import AccessPattern
from .warning import NamedWarning

# The most further reads that one read may cost, to learn whether the keys that earlier calls have changed are new.
_MAX_PROBES = 16


def is_batch(host: Host, task: Task) -> bool:
    """Returns whether a task has further calls that this code may run."""
    return bool(task.further) and (kind := host.code.types.get(task.type)) is not None and not kind.io


def run(host: Host, task: Task, start: Callable[[Host, Task], object], seconds: float | None = None) -> str:
    """Returns the answer to a batch. `start` answers one call, and none begins after `seconds`."""
    end = None if seconds is None else time.monotonic() + seconds
    batch = _Batch(host, task.state)
    first = str(start(batch, task))
    effects = protocol.effects_text(first)
    if effects is None:
        return first
    parts, size = [first], len(effects.encode())
    for fields in protocol.further_calls(task):
        batch.note(effects)
        if batch.is_deleted or (end is not None and time.monotonic() >= end):
            break
        call = protocol.further_task(task, batch.state, fields)
        effects = protocol.effects_text(str(start(batch, call)))
        if effects is None:
            break
        part = f"\t{protocol.THEN}\t{call.id}\t{effects}"
        size += len(part.encode())
        if size > protocol.MAX_REPORT:
            break
        parts.append(part)
    return "".join(parts)


class _Unanswered(Exception):
    """Has the code and the reason with which a read fails."""


def _wait_for_commit() -> _Unanswered:
    return _Unanswered(UnavailableError.code, "the earlier calls of its batch must commit first")


class _Batch(Host):
    """An entity as the calls so far have left it."""

    def __init__(self, host: Host, state: str) -> None:
        super().__init__(host.code)
        self.is_test, self.has_spans = host.is_test, host.has_spans
        self.state = state
        self.is_deleted = False
        self._host = host
        self._has_events = False
        self._cleared: set[str] = set()
        # The JSON of each changed item, or None if it is removed, by map and key.
        self._changes: dict[str, dict[str, str | None]] = {}
        self._committed: dict[tuple[str, ...], list[str]] = {}

    def note(self, effects: str) -> None:
        """Takes in the effects of a call."""
        fields, at = effects.split("\t"), 0
        while at < len(fields):
            verb = fields[at]
            if verb == "state":
                self.state = fields[at + 1]
            elif verb in ("put", "remove"):
                changes = self._changes.setdefault(fields[at + 1], {})
                changes[fields[at + 2]] = fields[at + 3] if verb == "put" else None
            elif verb == "clear":
                self._cleared.add(fields[at + 1])
                self._changes.pop(fields[at + 1], None)
            elif verb == "event":
                self._has_events = True
            elif verb == "delete":
                self.is_deleted = True
            at += protocol.WIDTHS[verb]

    def report(self, task: Task, error: BaseException) -> None:
        self._host.report(task, error)

    def warn(self, task: Task, warning: NamedWarning, *, fails_test: bool) -> None:
        self._host.warn(task, warning, fails_test=fails_test)

    def emit(self, task: Task, event: str) -> None:
        self._host.emit(task, event)

    def access_pattern(self, task: Task, name: str) -> AccessPattern | None:
        # To merge a page with changes may take further reads.
        return None if name in self._changes else self._host.access_pattern(task, name)

    def read(self, task: Task, request: Sequence[str]) -> list[str]:
        try:
            if request[0] == "items":
                return [protocol.OK, *self._items(task, *request[1:])]
            if self._has_events:
                raise _wait_for_commit()
            return [protocol.OK, *self._ask(task, *request)]
        except _Unanswered as error:
            return list(error.args)

    def _ask(self, task: Task, *request: str) -> list[str]:
        """Returns what is committed."""
        if request not in self._committed:
            code, *data = self._host.read(task, request)
            if code != protocol.OK:
                raise _Unanswered(code, *data)
            self._committed[request] = data
        return self._committed[request]

    def _items(self, task: Task, name: str, low: str, high: str, direction: str, limit: str) -> list[str]:
        changes = self._changes.get(name, {})
        is_known = name in self._cleared
        if low == high and low.startswith("["):
            changes = {low[1:]: changes[low[1:]]} if low[1:] in changes else {}
            is_known = is_known or bool(changes)
        else:
            changes = {key: text for key, text in changes.items() if _is_within(key, low, high)}
        ask = functools.partial(self._ask, task, "items", name)
        stored = ["0"] if is_known else ask(low, high, direction, limit)
        if not changes:
            return stored
        count, page = int(stored[0]), dict(zip(stored[1::2], stored[2::2]))
        is_last_page = len(page) >= count
        replaced = changes.keys() & page.keys()
        if not is_last_page:
            probes = {key: (f"[{key}", f"[{key}", "asc", "1") for key in sorted(changes.keys() - replaced)}
            if sum(("items", name, *probe) not in self._committed for probe in probes.values()) > _MAX_PROBES:
                raise _wait_for_commit()
            replaced.update(key for key, probe in probes.items() if ask(*probe)[0] != "0")
        count += sum(text is not None for text in changes.values()) - len(replaced)
        merged = sorted({**page, **changes}.items(), reverse=direction == "desc")
        if not is_last_page:
            # Items that have not been read may lie between the page and a changed key beyond it.
            del merged[max((at + 1 for at, (key, _) in enumerate(merged) if key in page), default=0) :]
        items = [(key, text) for key, text in merged if text is not None][: int(limit)]
        if count and int(limit) and not items:
            raise _wait_for_commit()
        return [str(count), *(field for item in items for field in item)]


def _is_within(key: str, low: str, high: str) -> bool:
    """Takes two bounds as a `read` has them: `[KEY` with that key, `(KEY` without it, or empty."""
    is_above = key > low[1:] or low == "[" + key
    return is_above and (not high or key < high[1:] or high == "[" + key)
