"""Runs the cases that the SDK in Rust must pass too, on both kinds of worker and in `chatroom.Harness`."""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest
from collections import defaultdict
from concurrent.futures import Future
from pathlib import Path
from unittest import mock

import puppet
from puppet import EPOCH, MILLISECOND, Puppet, compact, expand

import chatroom
from chatroom._entities import protocol

HERE = Path(__file__).resolve().parent
TIMEOUT = 120
FIRST_DATE = 10**12
RUNNERS = {"python", "rust", "workers", "harnesses", "tests", "test-workers", "python-run", "rust-run", "servers"}


def read():
    """Returns the limits, and each case's name and lines. A line is its first word and the rest."""
    limits, cases = {}, []
    for line in (HERE.parents[1] / "cli/entity/tests/cases.txt").read_text(encoding="utf-8").splitlines():
        word, _, rest = line.partition(" ")
        if word == "limit":
            name, value = rest.split()
            limits[name] = int(value)
        elif word == "case":
            cases.append((rest, []))
        elif word not in ("", "#"):
            cases[-1][1].append((word, rest))
    return limits, cases


LIMITS, CASES = read()


def cases_for(*names):
    for name, lines in CASES:
        if lines[0][0] != "only":
            yield name, lines
            continue
        runners, reason = lines[0][1].split(": ", 1)
        assert reason and set(runners.split()) <= RUNNERS, name
        if set(runners.split()) & set(names):
            yield name, lines[1:]


def fields(text):
    return [expand(field) for field in text.split("|")]


def effects(answer):
    return [fields(effect) for effect in answer.split(", ")]


def check(found, expected):
    """Compares two lists of fields."""

    def fits(field, pattern):
        return pattern[1:] in field if pattern.startswith("~") else field == pattern

    if len(found) != len(expected) or not all(map(fits, found, expected)):
        raise AssertionError(f"expected {[text[:100] for text in expected]}, got {[text[:200] for text in found]}")


class WorkerRun:
    """Plays one case, and stores what the worker's answers say."""

    def __init__(self, ask):
        self.ask = ask
        self.state, self.items, self.events = "", {}, []
        self.time, self.number = 0, 0
        self.lineage, self.unreadable = ["", ""], None
        # The last task's events and answer.
        self.messages = []

    def play(self, lines):
        for word, rest in lines:
            if word == "stored":
                self.state = rest
            elif word == "at":
                self.time = int(rest)
            elif word == "from":
                self.lineage = [*fields(rest), ""][:2]
            elif word == "unreadable":
                self.unreadable = fields(rest)
            elif word == "=>":
                self.expect(effects(rest))
            elif word not in ("answered", "sent"):
                self.run(word, rest)

    def run(self, word, rest):
        self.number += 1
        key, call, state, further = "ann", f"call-{self.number}", self.state, []
        if word == "attempt":
            call, attempt, steps = rest.split("|")
            key, state, further = "work", "", ["1", "1", attempt, "60000", "ann"]
            kind, origin, handler, arguments, *given = "task-work", "task", "work", compact({"steps": steps})
        elif word == "batch":
            first, *others = rest.split("|")
            kind, origin, handler, arguments, *given = task_of("client", first)
            for at, steps in enumerate(others, 2):
                further += ["then", f"{call}.{at}", str(self.time), *task_of("client", steps)[1:], "", ""]
                further += [*self.lineage, str(FIRST_DATE + self.time)]
        else:
            kind, origin, handler, arguments, *given = task_of(word, rest)
        defaults = ["", "", *self.lineage, str(FIRST_DATE + self.time), *further]
        task = [str(self.number), kind, key, call, str(self.time), "0", origin, handler, arguments, state]
        self.messages = []
        message = self.ask("task", *task, *given, *defaults[len(given) :])
        while message[0] in ("read", "emit"):
            if message[0] == "emit":
                self.messages += message
                message = self.ask()
            else:
                message = self.ask("data", message[1], *(self.unreadable or ["ok", *self.read(*message[2:])]))
        self.messages += message

    def read(self, kind, *request):
        if kind == "events":
            after, limit = map(int, request)
            return [str(len(self.events)), str(after + 1), *self.events[after : after + min(limit, 2)]]
        name, low, high, order, limit = request
        assert name == "notes"
        keys = [key for key in sorted(self.items, reverse=order == "desc") if key >= low[1:] and low != f"({key}"]
        keys = [key for key in keys if not high or key < high[1:] or high == f"[{key}"]
        return [str(len(keys)), *(text for key in keys[: min(int(limit), 2)] for text in (key, self.items[key]))]

    def expect(self, expected):
        number, messages = str(self.number), []
        while expected[0][0] == "emit":
            messages += ["emit", number, expected.pop(0)[1]]
        flat = [field for effect in expected for field in effect]
        answer = ["again", number, *flat[1:]] if flat[0] == "again" else ["done", number, *flat]
        check(self.messages, messages + answer)
        for verb, *values in expected:
            if verb in ("state", "delete"):
                self.state = "".join(values)
            if verb in ("clear", "delete"):
                self.items.clear()
            elif verb == "put":
                self.items[values[1]] = values[2]
            elif verb == "remove":
                self.items.pop(values[1], None)
            elif verb == "event":
                self.events += values


def task_of(word, rest):
    """Returns the fields of the line `task` that a line stands for."""
    if word in ("client", "timer", "query"):
        return ["Puppet", word, "look" if word == "query" else "run", compact({"steps": rest})]
    if word in ("callback", "result"):
        code, result, steps = rest.split("|")
        return ["Puppet", "callback", "resume", compact({"steps": steps}), code, result]
    assert word == "task", f"a worker can't play the line `{word}`"
    return fields(rest)


class HarnessRun:
    """Plays one case, and collects by subject the fields that the case expects and those that the harness shows."""

    def __init__(self):
        self.harness = chatroom.Harness(Puppet, date=EPOCH + FIRST_DATE * MILLISECOND)
        # No public method shows a state's unknown fields, or tells a retry from a deferred call.
        self.entity = self.harness._servers.entities["Puppet", "ann"]
        self.expected, self.found = defaultdict(list), defaultdict(list)
        self.state, self.items, self.time, self.caller = "", {}, 0, ""
        # Of the last task, and of the last client's call.
        self.origin, self.reply = "", None

    def play(self, lines):
        for word, rest in lines:
            if word == "stored":
                self.entity.state = self.state = rest
            elif word == "at":
                self.harness.advance((int(rest) - self.time) / 1000)
                self.time = int(rest)
            elif word == "=>":
                for verb, *values in effects(rest):
                    self.expect(verb, values)
            elif word == "answered":
                self.expected["answered"] += fields(rest)
            elif word == "from":
                self.caller = fields(rest)[0]
            elif word == "sent":
                key, steps = fields(rest)
                self.expected["messages"] += ["Other", key, "run", compact({"steps": steps})]
            else:
                self.origin = word
                if word not in ("timer", "result", "attempt"):
                    {"client": self.call, "query": self.call, "callback": self.call_back}[word](rest)
        if not self.entity.mailbox:
            self.harness.advance(2 * protocol.MAX_DELAY / 1000)
        self.compare()

    def call(self, steps):
        self.compare()
        try:
            entity = self.harness.start(Puppet, "ann", caller=self.caller)
            self.reply = entity.look(steps) if self.origin == "query" else entity.run(steps)
        except Exception as error:  # noqa: BLE001 (a harness raises what a worker would log)
            self.reply = Future()
            self.reply.set_exception(chatroom.FailedError(str(error)))

    def call_back(self, line):
        self.compare()
        code, result, _ = line.split("|")
        sent = self.harness.sent[-1]
        {"ok": lambda: sent.reply(json.loads(result)), "refused": lambda: sent.refuse(result)}[code]()

    def expect(self, verb, values):
        if verb == "return" and self.origin in ("client", "query"):
            check(["again"] if self.entity.mailbox else outcome(self.reply), values)
        elif verb in ("return", "again") and self.origin == "attempt":
            # The lines after it show what comes of that.
            pass
        elif verb == "return":
            self.expected["dead letters"] += [] if values[0] == "ok" else values
        elif verb == "again":
            assert self.entity.mailbox, "expected the call to wait"
        elif verb == "defer":
            self.reply.add_done_callback(lambda reply: self.found["answered"].extend(outcome(reply)))
        elif verb in ("state", "delete"):
            self.state = "".join(values)
            self.items = self.items if verb == "state" else {}
        elif verb == "clear":
            self.items = {}
        elif verb == "put":
            self.items[values[1]] = values[2]
        elif verb == "remove":
            self.items.pop(values[1], None)
        elif verb in ("send", "ask"):
            self.expected["messages"] += values[:-2]
        elif verb in ("event", "emit"):
            self.expected["events"] += values
        else:
            # What these bring about has lines of its own.
            known = ("timer", "at", "every", "post", "start", "cancel", "reply")
            assert verb in known, f"a harness can't show the effect `{verb}`"

    def compare(self):
        harness, found = self.harness, self.found
        found["events"] = [compact(event) for event in harness.events(Puppet, "ann")]
        found["dead letters"] = [field for letter in harness.dead_letters for field in (letter.code, letter.error)]
        found["messages"] = []
        for sent in harness.sent:
            body = [sent.key, sent.handler, compact(sent.arguments)] if sent.key else [sent.text]
            found["messages"] += [sent.route, *body]
        check([self.entity.state], [self.state])
        assert self.entity.maps["notes"].values == self.items
        for subject in {*found, *self.expected}:
            check([subject, *found[subject]], [subject, *self.expected[subject]])


def outcome(reply):
    error = reply.exception(0)
    return [error.code, str(error)] if error else ["ok", compact(reply.result())]


class Cases(unittest.TestCase):
    def run_worker(self, mode, *names):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        ours, theirs = socket.socketpair()
        ours.settimeout(TIMEOUT)
        with theirs:
            worker = subprocess.Popen(
                # A worker of `chatroom test` would load the tests beside the original.
                [sys.executable, "-m", "chatroom._worker", shutil.copy(puppet.__file__, folder.name)],
                stdin=theirs,
                stderr=subprocess.DEVNULL,
                cwd=HERE.parent,
                env={**os.environ, "CHATROOM_WORKER": mode, "CHATROOM_WORKER_PROTOCOL": "2"},
            )
        with worker, ours, ours.makefile("rb") as answers:
            manifest = json.loads(answers.readline().removeprefix(b"manifest\t"))
            work = {"attempts": 2, "timeout": 60_000, "backoff": 1_000, "concurrency": 3}
            self.assertEqual((manifest["tasks"], manifest["authorizes"]), ({"work": work}, True))
            self.assertEqual(manifest["types"]["Puppet"]["maps"], ["notes"])
            self.assertTrue(manifest["types"]["Puppet"]["handlers"]["look"]["query"])
            self.assertEqual(answers.readline(), b"hello\t1\tPuppet\n")

            def ask(*message):
                if message:
                    ours.sendall("\t".join(message).encode() + b"\n")
                return answers.readline().decode().removesuffix("\n").split("\t")

            for name, lines in cases_for("python", "workers", *names):
                with self.subTest(name):
                    WorkerRun(ask).play(lines)

    def test_a_worker_of_chatroom_run(self):
        self.run_worker("serve", "python-run")

    def test_a_worker_of_chatroom_test(self):
        self.run_worker("test", "tests", "test-workers")

    def test_a_harness(self):
        for name, lines in cases_for("python", "harnesses", "tests"):
            with self.subTest(name), mock.patch("logging.Logger.warning"):
                HarnessRun().play(lines)

    def test_a_harness_does_not_limit_deferred_sends_without_a_callback(self):
        @chatroom.entity
        class Gate:
            arrived: int = 0

            def crowd(self, ctx):
                for _ in range(protocol.MAX_PENDING + 1):
                    ctx.send(Gate, ctx.key).wait()

            def wait(self, ctx):
                self.arrived += 1
                ctx.defer()

        harness = chatroom.Harness(Gate)
        harness.get(Gate, "ann").crowd()
        self.assertEqual(harness.state(Gate, "ann").arrived, protocol.MAX_PENDING + 1)

    def test_the_limits_are_those_of_the_cases(self):
        limits = {name: value for name, value in vars(protocol).items() if name.startswith(("MAX_", "MIN_"))}
        self.assertEqual(limits, LIMITS)

    def test_the_effects_are_those_of_the_cases(self):
        answers = [rest for _, lines in CASES for word, rest in lines if word == "=>"]
        verbs = {effect[0] for answer in answers for effect in effects(answer)}
        self.assertEqual(verbs - {"again", "emit", "then"}, set(protocol.VERBS.values()))
