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
from puppet import Puppet, expand

import chatroom
from chatroom._entities import protocol

HERE = Path(__file__).resolve().parent
TIMEOUT = 120
RUNNERS = {"python", "rust", "workers", "harnesses", "tests", "python-run", "rust-run"}


def read():
    """Returns the limits, and each case's name and lines. A line is its first word and the rest."""
    limits, cases = {}, []
    for line in (HERE.parents[1] / "entity/tests/cases.txt").read_text(encoding="utf-8").splitlines():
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


def compact(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def check(found, expected):
    """Compares two lists of fields."""

    def fits(field, pattern):
        return pattern[1:] in field if pattern.startswith("~") else field == pattern

    if len(found) != len(expected) or not all(map(fits, found, expected)):
        raise AssertionError(f"expected {[text[:100] for text in expected]}, got {[text[:200] for text in found]}")


def play_on_worker(ask, lines):
    state, time, number, answer = "", "0", 0, None
    for word, rest in lines:
        if word == "stored":
            state = rest
        elif word == "at":
            time = rest
        elif word == "=>":
            expected = effects(rest)
            flat = [field for effect in expected for field in effect]
            check(answer, ["again", str(number), *flat[1:]] if flat[0] == "again" else ["done", str(number), *flat])
            state = {"state": expected[-1][-1], "delete": ""}.get(expected[-1][0], state)
        elif word != "answered":
            number += 1
            kind, origin, handler, arguments, *result = task_of(word, rest)
            task = ["task", str(number), kind, "ann", f"call-{number}", time, "0", origin, handler, arguments, state]
            answer = ask("\t".join(task + result)).split("\t")


def task_of(word, rest):
    """Returns the fields of the line `task` that a line stands for."""
    if word in ("client", "timer"):
        return ["Puppet", word, "run", compact({"steps": rest})]
    if word == "callback":
        code, result, steps = rest.split("|")
        return ["Puppet", word, "resume", compact({"steps": steps}), code, result]
    assert word == "task", f"a worker can't play the line `{word}`"
    return fields(rest)


class HarnessRun:
    """Plays one case, and collects by subject the fields that the case expects and those that the harness shows."""

    def __init__(self):
        self.harness = chatroom.Harness(Puppet)
        # No public method shows a state's unknown fields, or tells a retry from a deferred call.
        self.entity = self.harness._entities["Puppet", "ann"]
        self.expected, self.found = defaultdict(list), defaultdict(list)
        self.state, self.time = "", 0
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
            else:
                self.origin = word
                {"client": self.call, "callback": self.call_back, "timer": lambda steps: None}[word](rest)
        if not self.entity.mailbox:
            self.harness.advance(2 * protocol.MAX_DELAY / 1000)
        self.compare()

    def call(self, steps):
        self.compare()
        try:
            self.reply = self.harness.start(Puppet, "ann").run(steps)
        except Exception as error:  # noqa: BLE001 (a harness raises what a worker would log)
            self.reply = Future()
            self.reply.set_exception(chatroom.FailedError(str(error)))

    def call_back(self, line):
        self.compare()
        code, result, _ = line.split("|")
        sent = self.harness.sent[-1]
        {"ok": lambda: sent.reply(json.loads(result)), "refused": lambda: sent.refuse(result)}[code]()

    def expect(self, verb, values):
        if verb == "return" and self.origin == "client":
            check(["again"] if self.entity.mailbox else outcome(self.reply), values)
        elif verb == "return":
            self.expected["dead letters"] += [] if values[0] == "ok" else values
        elif verb == "again":
            assert self.entity.mailbox, "expected the call to wait"
        elif verb == "defer":
            self.reply.add_done_callback(lambda reply: self.found["answered"].extend(outcome(reply)))
        elif verb in ("state", "delete"):
            self.state = "".join(values)
        elif verb in ("send", "ask"):
            self.expected["messages"] += values[:-2]
        elif verb == "event":
            self.expected["events"] += values
        else:
            # What these bring about has lines of its own.
            assert verb in ("timer", "cancel", "reply"), f"a harness can't show the effect `{verb}`"

    def compare(self):
        harness, found = self.harness, self.found
        found["events"] = [compact(event) for event in harness.events(Puppet, "ann")]
        found["dead letters"] = [field for letter in harness.dead_letters for field in (letter.code, letter.error)]
        found["messages"] = []
        for sent in harness.sent:
            body = [sent.key, sent.handler, compact(sent.arguments)] if sent.key else [sent.text]
            found["messages"] += [sent.route, *body]
        check([self.entity.state], [self.state])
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
                env={**os.environ, "CHATROOM_WORKER": mode},
            )
        with worker, ours, ours.makefile("rb") as answers:
            self.assertEqual(answers.readline(), b"hello\t1\tPuppet\n")

            def ask(line):
                ours.sendall(f"{line}\n".encode())
                return answers.readline().decode().removesuffix("\n")

            for name, lines in cases_for("python", "workers", *names):
                with self.subTest(name):
                    play_on_worker(ask, lines)

    def test_a_worker_of_chatroom_run(self):
        self.run_worker("serve", "python-run")

    def test_a_worker_of_chatroom_test(self):
        self.run_worker("test", "tests")

    def test_a_harness(self):
        for name, lines in cases_for("python", "harnesses", "tests"):
            with self.subTest(name), mock.patch("logging.Logger.warning"):
                HarnessRun().play(lines)

    def test_the_limits_are_those_of_the_cases(self):
        limits = {name: value for name, value in vars(protocol).items() if name.startswith(("MAX_", "MIN_"))}
        self.assertEqual(limits, LIMITS)

    def test_the_effects_are_those_of_the_cases(self):
        answers = [rest for _, lines in CASES for word, rest in lines if word == "=>"]
        verbs = {effect[0] for answer in answers for effect in effects(answer)}
        self.assertEqual(verbs - {"again"}, set(protocol.VERBS.values()))
