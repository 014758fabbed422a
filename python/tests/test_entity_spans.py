"""Handlers and tasks are spans of OpenTelemetry, if the application has set that up."""

import unittest
from unittest import mock

import chatroom
from chatroom._entities import protocol, task, tracing
from chatroom._entities.memory.entity import Call

try:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
except ImportError:
    trace = None

TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
PARENT = f"00-{TRACE_ID}-b7ad6b7169203331-01"


@chatroom.task(attempts=1)
async def ship(task):
    trace.get_tracer("app").start_span("post").end()
    raise ConnectionError("no route")


@chatroom.entity
class Parcel:
    def send(self, ctx) -> str:
        ctx.start(ship, then=self.shipped)()
        return ctx.traceparent

    def shipped(self, ctx, result):
        raise chatroom.Refused("lost")


@unittest.skipUnless(trace, "opentelemetry-sdk is not installed")
class Spans(unittest.TestCase):
    def setUp(self):
        self.harness, self.exporter = chatroom.Harness(Parcel), InMemorySpanExporter()

    def set_up_tracing(self):
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        # A provider that has been set can't be replaced.
        patch = mock.patch.object(trace, "_TRACER_PROVIDER", provider)
        patch.start()
        self.addCleanup(patch.stop)

    def call(self, traceparent):
        return self.harness._servers.task(("Parcel", "a"), "client", "send", "{}", "", traceparent)

    def effects(self, traceparent):
        return protocol.effects_of(task.start(self.harness._servers, self.call(traceparent)))

    def test_without_a_provider_the_trace_is_passed_on_as_it_is(self):
        reply, start = self.effects(PARENT)
        self.assertEqual((reply.result, start.function), (f'"{PARENT}"', "ship"))

    def test_a_saga_is_one_chain(self):
        self.set_up_tracing()
        self.harness._servers.enqueue(Call(self.call(PARENT), mock.Mock()))
        with self.assertLogs("chatroom"):
            self.harness.advance(0)
        send, _, attempt, callback = spans = self.exporter.get_finished_spans()
        self.assertEqual([span.name for span in spans], ["Parcel.send", "post", "task ship", "Parcel.shipped"])
        self.assertEqual({f"{span.context.trace_id:032x}" for span in spans}, {TRACE_ID})
        parents = [0xB7AD6B7169203331, attempt.context.span_id, send.context.span_id, send.context.span_id]
        self.assertEqual([span.parent.span_id for span in spans], parents)
        self.assertEqual([span.status.is_ok for span in (send, attempt, callback)], [True, False, True])
        self.assertEqual((attempt.attributes["chatroom.key"], callback.events[0].name), ("a", "Refused: lost"))
        self.assertIs(trace.get_current_span(), trace.INVALID_SPAN)

    def test_a_parent_is_kept_even_if_its_id_ends_that_of_its_trace(self):
        self.set_up_tracing()
        self.effects(f"00-{TRACE_ID}-{TRACE_ID[16:]}-01")
        (span,) = self.exporter.get_finished_spans()
        self.assertEqual((span.context.trace_id, span.parent.span_id), (int(TRACE_ID, 16), int(TRACE_ID[16:], 16)))

    def test_a_trace_that_a_server_has_begun_has_the_call_as_its_root(self):
        self.set_up_tracing()
        call = self.call("")
        parent = f"{tracing.placeholder_span(call.id):016x}"
        call = call._replace(trace=f"00-{TRACE_ID[:16]}{parent}-{parent}-01")
        reply, passed_on, _ = protocol.effects_of(task.start(self.harness._servers, call))
        (span,) = self.exporter.get_finished_spans()
        self.assertIsNone(span.parent)
        self.assertRegex(passed_on.trace, f"^00-{span.context.trace_id:032x}-{span.context.span_id:016x}-0[13]$")
        self.assertEqual(reply.result, f'"{passed_on.trace}"')
