#!/usr/bin/env python3
"""Measures how many generated Paxos scripts find each planted bug, in simulated time.

A script takes a minute on real servers, which is too slow for tuning a generator. Here the solution's own source runs
on a model of the master and the network, and the real checker judges it. Files are not modelled, so `kill writing`
strikes after a complete write. Confirm a result with marking.py.
"""
import argparse
import collections
import heapq
import importlib.util
import itertools
import json
import random
import sys
import tempfile
from types import SimpleNamespace
from unittest import mock

from bench import ROOT

import solutions
from chatroom_lab.checks.generators import generate
from chatroom_lab.checks.model import Step, Violation, direction_of
from chatroom_lab.checks.paxos import PaxosChecker
from solutions import network

LEADERS = {"lowest": min, "highest": max}


class Died(Exception):
    """Unwinds a server that has crashed or was killed."""


def crash():
    raise Died


def with_leader(base, grid):
    """Returns the other common design, in which servers forward their messages to an elected leader."""
    heard = {}

    class Forwarding(base):
        def on_length(self, sender, length):
            heard[sender] = grid.now
            super().on_length(sender, length)

        def on_request(self, _, message, word):
            self.do_msg(f"{message} {word}")

        def propose(self):
            leader = grid.elect([self.pid, *(peer for peer, at in heard.items() if grid.now < at + 1)])
            if leader == self.pid:
                super().propose()
                return
            self.attempt = None
            for request in list(self.requests.items())[:1]:
                self.send([leader], "request", *request)

    return Forwarding


class Process:
    """One life of a server, and its socket."""

    def __init__(self, grid, pid):
        self.grid = grid
        self.pid = pid
        self.is_alive = True
        self.doom = None        # the step that will kill it
        self.backlog = []       # what arrived during a pause
        grid.module.socket = SimpleNamespace(socket=lambda **_: self, SOCK_DGRAM=None)
        design = with_leader(grid.module.Paxos, grid) if grid.elect else grid.module.Paxos
        self.server = design(pid, grid.checker.size)
        self.server.reply = lambda line: grid.note_reply(pid, line)
        grid.later(grid.random.uniform(0.03, 0.2), self.run, self.tick)

    def run(self, action, *arguments):
        if self.is_alive and self.pid in self.grid.checker.paused:
            self.backlog.append((action, *arguments))
        elif self.is_alive:
            try:
                action(*arguments)
            except Died:
                self.is_alive = False

    def resume(self):
        """The event loop looks at the clock before it reads its socket."""
        backlog, self.backlog = self.backlog, []
        for call in sorted(backlog, key=lambda call: call[0] != self.tick):
            self.run(*call)

    def tick(self):
        self.grid.later(network.TICK, self.run, self.tick)
        self.server.tick()

    def save(self, state):
        self.grid.disks[self.pid] = json.dumps(state)
        if self.doom and "writing" in self.doom.words:
            raise Died

    def bind(self, _):
        pass

    def sendto(self, datagram, peer):
        message = json.loads(datagram)
        if frozenset((self.pid, peer)) in self.grid.checker.cuts or peer not in self.grid.checker.up:
            return
        counts = message[1] != "length" and peer != self.pid
        self.grid.send((self.pid, peer), message, counts)
        if counts and self.doom and "after" in self.doom.words:
            self.doom.after -= 1
            if not self.doom.after:
                raise Died


class Grid:
    def __init__(self, module, seed, elect):
        self.elect = elect
        self.module = module
        self.random = random.Random(seed)
        self.checker = PaxosChecker()
        self.now = 0.0
        self.readable_at = 0.0
        self.events = []
        self.order = itertools.count()
        self.processes = {}
        self.disks = {}
        self.passes = {}    # for each held link, how many more messages pass
        self.held = collections.defaultdict(list)
        self.acknowledged = set()
        self.log = ""
        vars(module).update(
            address=int, crash=crash, watch=lambda *_: None, random=self.random,
            time=SimpleNamespace(monotonic=lambda: self.now), save=lambda pid, state: self.processes[pid].save(state),
            load=lambda pid, default: json.loads(self.disks[pid]) if pid in self.disks else default)

    def later(self, seconds, *call):
        heapq.heappush(self.events, (self.now + seconds, next(self.order), call))

    def wait(self, seconds, unless=lambda: False):
        end = self.now + seconds
        while self.events and self.events[0][0] <= end:
            if unless():
                return True
            self.now, _, (action, *arguments) = heapq.heappop(self.events)
            action(*arguments)
        self.now = end
        return unless()

    def send(self, link, message, counts=False):
        if self.passes.get(link) == 0:
            self.held[link].append(message)
            return
        if link in self.passes:
            self.passes[link] -= counts
        receiver = self.processes[link[1]]
        self.later(0.0002 if link[0] == link[1] else 0.001, receiver.run, receiver.server.deliver, *message)

    def note_reply(self, pid, line):
        if line.startswith("ack "):
            self.checker.acknowledge(pid, line[len("ack "):])
            self.acknowledged.add(line.split()[1])
            self.readable_at = max(self.readable_at, self.now + 1)
        else:
            self.log = line

    def tell(self, pid, line):
        process = self.processes[pid]
        process.run(process.server.command, None, line)

    def take(self, step):
        self.wait(self.random.uniform(0.0002, 0.002))
        assert self.checker.take(step), step.line
        if step.verb == "start":
            self.processes[step.server] = Process(self, step.server)
            self.wait(3)
            self.readable_at = self.now + 3
        elif step.verb == "sleep":
            self.wait(int(step.text) / 1000)
        elif step.verb in ("kill", "crash"):
            self.processes[step.server].doom = step
            self.processes[step.server].is_alive &= bool(step.words)
        elif step.verb == "resume":
            self.processes[step.server].resume()
        elif step.verb == "hold":
            self.passes[direction_of(step)] = step.after
        elif step.verb == "release":
            self.release(direction_of(step))
        elif step.verb == "waitForAck":
            self.wait_for_ack(step.server, step.text)
        elif step.verb == "get":
            self.read(step)
        elif step.verb == "msg" or step.fault == "crash":
            if step.verb == "msg":
                self.acknowledged.discard(step.words[0])
            self.tell(step.server, f"{step.verb} {step.text}")

    def release(self, link):
        del self.passes[link]
        for message in self.held.pop(link, []):
            if frozenset(link) not in self.checker.cuts:
                self.send(link, message)

    def wait_for_ack(self, pid, number):
        for _ in range(10):
            if self.wait(2, lambda: number in self.acknowledged):
                return
            if pid >= 0:
                self.tell(pid, f"msg {number} {self.checker.messages[number].word}")
        raise Violation(self.checker.liveness, f"no ack for {number}")

    def read(self, step):
        self.wait(max(0, self.readable_at - self.now))
        began = self.now
        while True:
            self.tell(step.server, "get chatLog")
            try:
                return self.checker.observe(step, [self.log])
            except Violation as violation:
                if self.now >= began + violation.grace:
                    raise
            self.wait(0.25)


def imported(bug):
    with tempfile.TemporaryDirectory() as folder, mock.patch.dict(sys.modules, network=network):
        spec = importlib.util.spec_from_file_location("paxos", solutions.hand_in(folder, "paxos", bug) + "/paxos.py")
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
    return module


def failing_seeds(bug, scripts, elect=None):
    """Yields the seeds whose scripts the solution fails with this bug, or with none. `scripts` has lines by seed."""
    module = imported(bug)
    for seed, lines in scripts.items():
        grid = Grid(module, seed, elect)
        try:
            for line in lines[1:]:
                grid.take(Step(line))
        except Violation:
            yield seed


def main():
    bugs = [bug for bug in solutions.BUGS["paxos"] if bug not in solutions.FILE_BUGS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter,
                                     epilog=f"The bugs are in {ROOT}/tests/lab/solutions.")
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--bug", action="append", choices=bugs)
    parser.add_argument("--leader", choices=LEADERS, help="elect a leader (default: every server leads)")
    options = parser.parse_args()
    scripts = {seed: generate("paxos", seed) for seed in range(options.seeds)}
    print(f"{'bug':32} seeds  runs of ten  of the first ten")
    for bug in [None, *(options.bug or bugs)]:
        seeds = list(failing_seeds(bug, scripts, LEADERS.get(options.leader)))
        tens = len({seed // 10 for seed in seeds})
        print(f"{bug or 'none':32} {len(seeds):5} {tens:12} ", *(seed for seed in seeds if seed < 10), flush=True)


if __name__ == "__main__":
    main()
