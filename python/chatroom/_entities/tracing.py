"""A span for each run of a handler or a background task, if the application has set up OpenTelemetry.

The span has a name such as `Report.refresh` or `task render`, and is the current span while the application's code
runs. `Refused` and `Retry` are recorded as span events, and any other exception as the span's error.
"""

from __future__ import annotations

import struct
import sys
from typing import Any

from . import protocol
from .host import Host
from .protocol import Task
from .results import Refused, Retry
from .run import gravest
from .wire import describe

# An application that has not imported this module has not set it up.
TRACER = "opentelemetry.trace"

_MASK = (1 << 64) - 1


def _hash(data: bytes) -> int:
    """The servers' hash: FNV-1a, and a final mixing step."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & _MASK
    value = (value ^ value >> 32) * 0xD6E8FEB86659FD93 & _MASK
    return value ^ value >> 32


def placeholder_span(call_id: str) -> int:
    """Returns the parent that a server gives a call without a trace. No such span exists."""
    return _hash(struct.pack("<QQ", _hash(call_id.encode()), 2))


class Span:
    """It becomes the current span of the run's context variables, which end with the run."""

    def __init__(self, host: Host, task: Task) -> None:
        # What the run passes on.
        self.traceparent = task.trace
        self._span: Any = None
        self._api = api = sys.modules.get(TRACER)
        if api is None or not host.has_spans:
            return
        if isinstance(api.get_tracer_provider(), (api.ProxyTracerProvider, api.NoOpTracerProvider)):
            return
        attributes = {"chatroom.id": task.id, "chatroom.origin": task.origin, "chatroom.key": task.owner or task.key}
        name = f"task {task.handler}" if task.origin == protocol.BACKGROUND_TASK else f"{task.type}.{task.handler}"
        if task.attempt:
            attributes["chatroom.attempt"] = task.attempt
        parent = None
        _, trace_id, span_id, flags = (int(part, 16) for part in (task.trace or "0-0-0-0").split("-")[:4])
        if task.trace and span_id != placeholder_span(task.id):
            remote = api.SpanContext(trace_id, span_id, is_remote=True, trace_flags=api.TraceFlags(flags))
            parent = api.set_span_in_context(api.NonRecordingSpan(remote))
        kind = api.SpanKind.SERVER if task.origin in (protocol.CLIENT, protocol.QUERY) else api.SpanKind.CONSUMER
        self._span = api.get_tracer("chatroom").start_span(name, parent, kind, attributes)
        sys.modules["opentelemetry.context"].attach(api.set_span_in_context(self._span))
        if (own := self._span.get_span_context()).is_valid:
            self.traceparent = f"00-{own.trace_id:032x}-{own.span_id:016x}-{own.trace_flags:02x}"

    def end(self, error: BaseException | None = None) -> None:
        """Ends the span. A refusal or a retry is on purpose, so it is an event of the span, but no error."""
        span, self._span = self._span, None
        if span is None or self._api is None:
            return
        if error is not None:
            cause = gravest(error)
            if isinstance(cause, (Refused, Retry)):
                span.add_event(describe(cause))
            else:
                span.record_exception(error)
                span.set_status(self._api.StatusCode.ERROR, describe(cause))
        span.end()
