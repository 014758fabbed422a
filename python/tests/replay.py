"""Replays the random programs of cli/entity/tests/sdk/programs.rs in `chatroom.Harness`.

It prints the names of its bugs. Then it reads lines of JSON, each with one of these or none and with a program, and
prints the facts of each line of the program.
"""

from __future__ import annotations

import contextlib
import json
import logging
import sys
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any
from unittest import mock

from puppet import EPOCH, MILLISECOND, OUTSIDE, Puppet, compact, work

import chatroom
from chatroom._entities import protocol
from chatroom._entities.memory import entity, events, frontend, queues, servers

FIRST_DATE = 10**12


def forget_unheard(self: entity.Entity, call: entity.Call) -> None:
    if call.is_heard:
        self.deferred[call.task.id] = call.listener


def run_all(self: queues.Queue, background_task: queues.BackgroundTask) -> None:
    self._concurrency = 100
    self._wait(background_task, int(background_task.start.delay))


# Each breaks one rule of the harness.
BUGS: dict[str, Any] = {
    "the history has one more byte": mock.patch.object(events, "DEFAULT_HISTORY", (1 << 20) + 1),
    "the events of a deleted entity stay": mock.patch.object(servers, "_LINGER", 10**12),
    "timers and deferred calls have no limit": mock.patch.object(entity.Entity, "excess", lambda *_: ""),
    "a mailbox takes one more call": mock.patch.object(protocol, "MAX_MAILBOX", protocol.MAX_MAILBOX + 1),
    "an unheard call is forgotten at once": mock.patch.object(entity.Entity, "defer", forget_unheard),
    "a fingerprint depends on the spelling": mock.patch.object(frontend, "_fingerprint", lambda *call: str(call)),
    "a schedule makes up for every date": mock.patch.object(servers, "_GRACE", 10**12),
    "a retry's pause does not grow": mock.patch.object(protocol, "MAX_BACKOFF", protocol.MIN_BACKOFF),
    "tasks have no concurrency": mock.patch.object(queues.Queue, "add", run_all),
    "a cancellation does nothing": mock.patch.object(servers.Servers, "_cancel", lambda *_: None),
}


class Replay:
    def __init__(self) -> None:
        self.harness = chatroom.Harness(Puppet, date=EPOCH + FIRST_DATE * MILLISECOND)
        self.caller = ""
        self.requests = 0
        self.seen_events = self.seen_messages = self.seen_letters = 0
        self.open_messages: list[tuple[str, chatroom.Sent]] = []
        self.facts: list[str] = []
        OUTSIDE["is_down"] = False

    def play(self, line: dict[str, Any], message: str | None) -> list[str]:
        self.facts = []
        [(verb, value)] = line.items()
        if verb == "call":
            for _ in range(value["times"]):
                self.request("run", json.loads(value["arguments"]), value["key"] or None)
        elif verb == "query":
            self.request("look", {"steps": value}, None)
        elif verb == "caller":
            self.caller = value
        elif verb == "answer":
            self.answer(message, refuses=value["refuses"])
        elif verb == "hold":
            (self.harness.hold if value else self.harness.release)(work)
        elif verb == "outage":
            OUTSIDE["is_down"] = value
        elif verb == "subscribe":
            self.facts.append(f"subscriber|{self.first_event(value)}")
        self.harness.advance(value * MILLISECOND if verb == "wait" else 0)
        return [*self.facts, *self.news(), *self.contents()]

    def request(self, handler: str, arguments: dict[str, Any], key: str | None) -> None:
        subject = f"result {self.requests}"
        self.requests += 1

        def note(reply: Future[Any]) -> None:
            error: Any = reply.exception()
            self.facts.append(
                f"{subject}|{error.code}: {error}" if error else f"{subject}|ok: {compact(reply.result())}"
            )

        puppet = self.harness.start("Puppet", "ann", idempotency_key=key, caller=self.caller or None)
        try:
            getattr(puppet, handler)(**arguments).add_done_callback(note)
        except chatroom.Error as error:
            self.facts.append(f"{subject}|{error.code}: {error}")

    def answer(self, message: str | None, *, refuses: bool) -> None:
        # A message is missing only after a difference, which has been noted.
        for index, (text, sent) in enumerate(self.open_messages):
            if text == message:
                del self.open_messages[index]
                if refuses:
                    sent.refuse("no")
                else:
                    sent.reply("yes")
                return

    def first_event(self, after: int) -> str:
        # The server had an answer at once, so this never waits.
        with mock.patch.object(frontend.Frontend, "wait", fail_to_wait):
            try:
                event = next(iter(self.harness.events(Puppet, "ann", after)))
            except chatroom.Error as error:
                return error.code
        return f"{event.number} {compact(event.value)}"

    def news(self) -> Iterator[str]:
        harness = self.harness
        for letter in harness.dead_letters[self.seen_letters :]:
            yield f"dead|{letter.code}: {letter.error}"
        published = harness.events(Puppet, "ann")
        for event in published[self.seen_events :]:
            yield f"event|{compact(event)}"
        for sent in harness.sent[self.seen_messages :]:
            body = [sent.key, sent.handler, compact(sent.arguments)] if sent.key else [sent.text]
            text = "|".join([sent.route, *body])
            self.open_messages.append((text, sent))
            yield text
        self.seen_letters = len(harness.dead_letters)
        self.seen_events = len(published)
        self.seen_messages = len(harness.sent)

    def contents(self) -> Iterator[str]:
        state = self.harness.state(Puppet, "ann")
        yield f"state|{compact({'value': state.value}) if state else ''}"
        for key, value in state.notes.items() if state else []:
            yield f"item|{key} {compact(value)}"


def fail_to_wait(_: frontend.Frontend, is_done: Any, _seconds: float) -> Iterator[None]:
    if not is_done():
        raise chatroom.UncertainError("no event")
    return iter(())


def main() -> None:
    logging.disable()
    print(json.dumps(list(BUGS)), flush=True)
    # A handler's exception is a result here, as on servers. It would otherwise stop the harness midway.
    with mock.patch.object(servers.Servers, "report", lambda *_: None):
        for request in sys.stdin:
            bug, program = json.loads(request)
            with BUGS[bug] if bug else contextlib.nullcontext():
                replay = Replay()
                facts = [replay.play(**played) for played in program]
            print(json.dumps(facts), flush=True)


if __name__ == "__main__":
    main()
