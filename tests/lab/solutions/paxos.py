"""A replicated chat room: both phases of Paxos for each slot of the log, over UDP.

Every server is a replica, a leader and an acceptor. It proposes only for the first slot that it does not know to
be decided, so the log has no holes and no message twice. A ballot that stalls is replaced by a higher one, and
heartbeats with the length of the log make up for lost decisions.
"""
import json
import random
import socket
import sys
import time

from network import PEER, Server, address, crash, load, save, watch

RETRY = 0.3     # a ballot has between this and twice this many seconds
BATCH = 20      # decisions in one datagram


class Attempt:
    """One ballot for one slot. A value is [message id, word]."""

    def __init__(self, slot, ballot, value):
        self.slot = slot
        self.ballot = ballot
        self.value = value
        self.promises = {}      # acceptor: the [ballot, value] that it had accepted, or None
        self.accepts = set()


class Paxos(Server):
    def __init__(self, pid, n):
        super().__init__(pid)
        self.n = n
        self.majority = n // 2 + 1
        # `promised` and `accepted` are by slot, as text since they are JSON. `ballot` is the highest seen.
        self.log, self.promised, self.accepted, self.ballot = load(pid, [[], {}, {}, 0])
        self.requests = {}      # message id: word, until it is decided
        self.attempt = None
        self.retry_at = 0
        self.armed = {}         # crash command: its ids
        self.sock = socket.socket(type=socket.SOCK_DGRAM)
        self.sock.bind(address(pid))
        watch(self.sock, PEER, self.receive)

    def run(self, port):
        self.serve_master(port)
        self.run_every_tick(self.tick)

    def tick(self):
        self.send(set(range(self.n)) - {self.pid}, "length", len(self.log))
        if time.monotonic() >= self.retry_at:
            self.propose()

    def store(self):
        save(self.pid, [self.log, self.promised, self.accepted, self.ballot])

    def receive(self):
        while True:
            try:
                message = json.loads(self.sock.recv(65536))
            except (OSError, ValueError):
                return
            self.deliver(*message)

    def send(self, peers, *message):
        datagram = json.dumps([self.pid, *message]).encode()
        for peer in peers:
            try:
                self.sock.sendto(datagram, address(peer))
            except OSError:
                pass    # as any lost datagram

    def broadcast(self, step, *message):
        self.send(self.armed.get(step, range(self.n)), *message)
        self.crash_at(step)

    def arm(self, step, ids):
        self.armed[step] = ids

    def crash_at(self, step):
        if step in self.armed:
            crash()

    # Replica

    def do_msg(self, rest):
        message, word = rest.split()
        decided = [known for known, _ in self.log]
        if message in decided:
            self.reply(f"ack {message} {decided.index(message)}")
            return
        self.requests.setdefault(message, word)
        if not self.attempt:
            self.propose()

    def do_get(self, _):
        self.reply("chatLog " + ",".join(word for _, word in self.log))

    def on_length(self, sender, length):
        if length < len(self.log):
            self.send([sender], "decision", length, self.log[length:length + BATCH])

    def on_decision(self, sender, first, values):
        if first <= len(self.log) < first + len(values):
            for value in values[len(self.log) - first:]:
                self.learn(value)
            self.propose_next()

    def learn(self, value):
        self.log.append(value)
        self.store()
        self.requests.pop(value[0], None)
        self.reply(f"ack {value[0]} {len(self.log) - 1}")

    # Leader

    def back_off(self):
        self.retry_at = time.monotonic() + random.uniform(RETRY, 2 * RETRY)

    def propose_next(self):
        self.attempt = None
        if self.requests:
            self.propose()

    def propose(self):
        slot = str(len(self.log))
        if self.requests:
            value = next(iter(self.requests.items()))
        elif slot in self.accepted:
            value = self.accepted[slot][1]      # its leader may have decided it, and died
        else:
            return
        self.ballot = (self.ballot // self.n + 1) * self.n + self.pid
        self.store()
        self.attempt = Attempt(slot, self.ballot, value)
        self.back_off()
        self.broadcast("crashP1a", "p1a", slot, self.ballot)

    def is_granted(self, slot, ballot, promised):
        """Whether an acceptor's answer is a yes to the current attempt."""
        self.ballot = max(self.ballot, promised)
        return self.attempt and self.attempt.slot == slot and self.attempt.ballot == ballot == promised

    def on_p1b(self, sender, slot, ballot, promised, accepted):
        attempt = self.attempt
        if not self.is_granted(slot, ballot, promised) or len(attempt.promises) == self.majority:
            return
        attempt.promises[sender] = accepted
        if len(attempt.promises) == self.majority:
            earlier = [pair for pair in attempt.promises.values() if pair]
            if earlier:
                attempt.value = max(earlier)[1]
            self.broadcast("crashP2a", "p2a", slot, ballot, attempt.value)

    def on_p2b(self, sender, slot, ballot, promised):
        attempt = self.attempt
        if not self.is_granted(slot, ballot, promised):
            return
        attempt.accepts.add(sender)
        if len(attempt.accepts) == self.majority:
            self.learn(attempt.value)
            self.broadcast("crashDecision", "decision", int(slot), [attempt.value])
            self.propose_next()

    # Acceptor

    def promise(self, slot, ballot):
        """Promises the ballot unless a higher one has a promise, and returns whether it did."""
        if ballot < self.promised.get(slot, 0):
            return False
        self.promised[slot] = ballot
        self.ballot = max(self.ballot, ballot)
        return True

    def on_p1a(self, sender, slot, ballot):
        if self.promise(slot, ballot):
            self.store()
        self.send([sender], "p1b", slot, ballot, self.promised[slot], self.accepted.get(slot))
        self.crash_at("crashAfterP1b")

    def on_p2a(self, sender, slot, ballot, value):
        if self.promise(slot, ballot):
            self.accepted[slot] = [ballot, value]
            self.store()
            self.back_off()     # that leader is about to decide
        self.send([sender], "p2b", slot, ballot, self.promised[slot])
        self.crash_at("crashAfterP2b")


if __name__ == "__main__":
    Paxos(int(sys.argv[1]), int(sys.argv[2])).run(int(sys.argv[3]))
