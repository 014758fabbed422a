"""`kill`, `hold` and `release` strike at the message that they name, and lose nothing."""
import errno
import os
import random
import select
import signal
import socket
import subprocess
import unittest

from bench import Bench
from test_faults import HOST, Grid, error_of, eventually, in_child, needs_ipv6, needs_namespaces

from chatroom_lab import master_commands, master_errors, relays, strikes
from chatroom_lab.checks.answers import Answers
from chatroom_lab.checks.model import Checker, Step, Violation
from chatroom_lab.socket_table import TCP, UDP

MASTER_PORT = 10001
HEARTBEAT = b"beat"


class Link(object):
    """Carries messages from server 1 to server 0, in one of the ways that solutions do."""

    WAYS = ("stream", "calls", "datagrams")

    def __init__(self, grid, way, host=HOST):
        self.grid = grid
        self.way = way
        self.inbox = grid.bind(0, UDP, host) if way == "datagrams" else grid.listen(0, 0, host, backlog=64)
        self.address = self.inbox.getsockname()[:2]
        grid.refresh()
        self.outbox = grid.bind(1, UDP if way == "datagrams" else TCP, host)
        if way != "calls":
            self.outbox.connect(self.address)
        if way == "stream":
            self.outbox.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.inbox = self.inbox.accept()[0]
        self.send(b"!")
        self.receive()

    def send(self, message):
        outbox = self.grid.dial(1, self.address[1], self.address[0]) if self.way == "calls" else self.outbox
        outbox.send(message)

    def receive(self, size=1):
        return (self.inbox.accept()[0] if self.way == "calls" else self.inbox).recv(size)

    def is_silent(self):
        for _ in ("accept", "read"):
            with self.grid.lock:
                self.grid.relay(self.grid.epoll.poll(0))
        return not select.select([self.inbox], [], [], 0)[0]


class Kills(unittest.TestCase):
    def check_kill(self, grid, link, after):
        """The server sends a message for each command, and then stores, which here is its reply."""
        listener = grid.listen(1, MASTER_PORT)
        commands = grid.dial(1, MASTER_PORT)
        with grid.lock:
            server = os.fork()
        if server == 0:
            commands.close()
            connection = listener.accept()[0]
            for message in iter(lambda: connection.recv(9), b""):
                link.send(message)
                connection.send(b"stored")
            os._exit(0)
        listener.close()
        os.setpgid(server, server)
        grid.strikes.heartbeats = lambda sender: {len(HEARTBEAT)}
        grid.doom(1, after, MASTER_PORT, {server})
        grid.note_request()
        replies = []
        for message in [HEARTBEAT, b"x"] * after:
            commands.send(message)
            self.assertEqual(link.receive(9), message)
            replies.append(commands.recv(9))
        self.assertEqual(replies, [b"stored"] * (2 * after - 1) + [b""], link.way)
        self.assertEqual(os.waitpid(server, 0)[1], signal.SIGKILL)

    def check_ways(self, host):
        grid = Grid()
        for way in Link.WAYS:
            link = Link(grid, way, host)
            for after in (1, 2, 5):
                self.check_kill(grid, link, after)

    @in_child
    def test_the_message_arrives_and_its_sender_takes_no_further_step(self):
        self.check_ways(HOST)

    @needs_ipv6
    @in_child
    def test_ipv6(self):
        self.check_ways("::1")

    @in_child
    def test_what_a_server_receives_does_not_trip_its_wire(self):
        grid = Grid()
        _, zero, one = grid.link()
        server = subprocess.Popen(["setsid", "cat"], stdin=subprocess.PIPE)
        self.assertTrue(eventually(lambda: os.getpgid(server.pid) == server.pid))
        grid.doom(1, 1, MASTER_PORT, {server.pid})
        grid.note_request()
        zero.send(b"x")
        one.recv(1)
        server.communicate()
        self.assertEqual(server.returncode, 0)


class Holds(unittest.TestCase):
    @in_child
    def test_messages_after_the_count_arrive_at_the_release_in_order(self):
        grid = Grid()
        grid.strikes.heartbeats = lambda sender: set()
        messages = [b"%d" % number for number in range(10)]
        for way in Link.WAYS:
            for after in range(4):
                link = Link(grid, way)
                grid.hold((1, 0), after)
                grid.note_request()
                for message in messages[:after]:
                    link.send(message)
                    self.assertEqual(link.receive(), message)
                for message in messages[after:]:
                    link.send(message)
                link.outbox.close()
                self.assertTrue(link.is_silent(), way)
                grid.release((1, 0))
                self.assertEqual([link.receive() for _ in messages[after:]], messages[after:])

    @in_child
    def test_a_held_stream_fills_up_while_the_way_back_works(self):
        grid = Grid()
        link = Link(grid, "stream")
        grid.hold((1, 0), 0)
        link.outbox.setblocking(False)
        self.assertTrue(eventually(lambda: error_of(link.outbox.send, b"x" * (1 << 22)) == errno.EAGAIN))
        link.inbox.send(b"y")
        self.assertTrue(eventually(lambda: not error_of(link.outbox.recv, 1)))
        self.assertTrue(link.is_silent())

    @in_child
    def test_a_first_message_passes_only_within_its_grace(self):
        grid = Grid()
        for grace in (0, 1000):
            grid.streams.first_message_grace = grace
            link = Link(grid, "calls")
            unused = grid.dial(1, link.address[1])
            link.inbox = link.inbox.accept()[0]
            grid.hold((1, 0), 0)
            unused.send(b"x")
            self.assertEqual(link.is_silent(), not grace)
            grid.release((1, 0))

    @in_child
    def test_held_datagrams_are_bounded(self):
        relays.HELD_DATAGRAMS = 2
        grid = Grid()
        link = Link(grid, "datagrams")
        grid.hold((1, 0), 0)
        for message in (b"a", b"b", b"c"):
            link.send(message)
        self.assertTrue(link.is_silent())
        grid.release((1, 0))
        self.assertEqual((link.receive(), link.receive(), link.is_silent()), (b"a", b"b", True))

    @in_child
    def test_held_datagrams_reach_the_next_life(self):
        grid = Grid()
        link = Link(grid, "datagrams")
        grid.hold((1, 0), 0)
        link.send(b"a")
        self.assertTrue(link.is_silent())
        link.inbox.close()
        grid.refresh()
        link.send(b"b")
        grid.cut([])    # relays what has been sent
        with grid.network(0):
            link.inbox = socket.socket(type=socket.SOCK_DGRAM)
        link.inbox.settimeout(30)
        link.inbox.bind(link.address)
        grid.release((1, 0))
        self.assertEqual([link.inbox.recv(9), link.inbox.recv(9)], [b"a", b"b"])

    @in_child
    def test_a_held_call_does_not_reach_the_next_life(self):
        grid = Grid()
        link = Link(grid, "calls")
        grid.hold((1, 0), 0)
        link.send(b"x")
        link.inbox.close()
        grid.network(0)
        link.inbox = grid.listen(0, link.address[1])
        grid.refresh()
        grid.release((1, 0))
        self.assertTrue(link.is_silent())


class Counting(unittest.TestCase):
    def test_only_the_work_after_the_next_request_counts(self):
        self.addCleanup(setattr, strikes, "now", strikes.now)
        for seed in range(50):
            chance = random.Random(seed)
            beat, work = chance.sample(range(1, 99), 2)
            after = chance.randint(1, 5)
            time = [0.0]
            strikes.now = lambda: time[0]
            counter = strikes.Strikes()
            counter.note_request()
            counter.holds[0, 1] = strikes.Countdown(after)
            for size in [work] * 5 + [beat] * chance.randint(6, 40):
                time[0] += 0.25 if size == beat else 0.01
                counter.note_message((0, 1), b"\0" * size)
            counter.note_request()
            sizes = []
            while not counter.is_held((0, 1)) and len(sizes) < 99:
                sizes.append(chance.choice([beat, work]))
                counter.note_message((0, 1), b"\0" * sizes[-1])
            self.assertEqual((sizes.count(work), sizes[-1]), (after, work))

    def test_a_hold_counts_neither_unknown_heartbeats_nor_several_at_once(self):
        self.addCleanup(setattr, strikes, "now", strikes.now)
        time = [0.0]
        strikes.now = lambda: time[0]
        counter = strikes.Strikes()
        counter.is_learning = True
        counter.holds[0, 1] = strikes.Countdown(1)
        counter.note_request()
        for _ in range(12):
            time[0] += 0.25
            counter.note_message((0, 1), b"ping 0\n")
        counter.is_learning = False
        counter.note_request()
        for count in range(1, 5):
            counter.note_message((0, 1), b"ping 0\n" * count)
        self.assertFalse(counter.is_held((0, 1)))
        counter.note_message((0, 1), b"ping 0\nchat 0 a\n")
        self.assertTrue(counter.is_held((0, 1)))

    def test_a_hold_counts_from_a_start_but_not_the_heartbeats_that_follow(self):
        self.addCleanup(setattr, strikes, "now", strikes.now)
        time = [1.0]
        strikes.now = lambda: time[0]
        for after in range(1, 5):
            counter = strikes.Strikes()
            counter.is_learning = True
            counter.holds[0, 1] = hold = strikes.Countdown(after)
            counter.note_request(adds_server=True)
            time[0] += 3
            counter.note_message((0, 1), b"hello 0\n")
            for _ in range(12):
                time[0] += 0.25
                counter.note_message((0, 1), b"ping 0\n")
            counter.end_learning()
            counter.note_message((0, 1), b"ping 0\n")
            self.assertEqual(hold.left, after - 1)

    def test_a_retry_is_no_heartbeat_and_a_heartbeat_may_grow(self):
        self.addCleanup(setattr, strikes, "now", strikes.now)
        time = [0.0]
        strikes.now = lambda: time[0]
        counter = strikes.Strikes()
        for tick in range(24):
            if tick > 12:
                counter.note_message((0, 1), b"prepare %d" % tick)
            counter.note_message((0, 1), b"beat 9")
            time[0] += 0.25
        counter.note_request()
        counter.note_message((0, 1), b"beat 10")
        self.assertEqual(counter.heartbeats(0), {len(b"beat 9"), len(b"beat 10")})


class Lines(unittest.TestCase):
    def test_the_master_and_the_checker_read_a_line_alike(self):
        chance = random.Random(0)
        valid = set()
        for _ in range(3000):
            words = [chance.choice(["after", "1", "0", "-1"]) for _ in range(chance.randint(0, 3))]
            line = " ".join(["2", chance.choice(["kill", "hold", "release"])] + words)
            try:
                self.assertEqual(master_commands.parse(line.encode()).after, Step(line).after)
                valid.add(line.replace("hold 0", "hold 1").replace("release 0", "release 1"))
            except master_errors.LabError:
                pass
        self.assertEqual(valid, {"2 kill", "2 kill after 1", "2 hold 1", "2 hold 1 after 1", "2 release 1"})

    def test_only_a_kill_settles_a_doomed_server_and_a_hold_outlives_it(self):
        checker = Checker()
        for line in ("0 start 2 10000", "1 start 2 10001", "0 hold 1", "0 kill after 2"):
            self.assertTrue(checker.take(Step(line)), line)
        self.assertEqual((checker.neighbours(1), checker.reachable({0})), ({1}, {0, 1}))
        for line in ("0 start 2 10002", "0 crash", "0 pause", "0 hold 1", "0 hold 0", "1 release 0"):
            self.assertFalse(checker.allows(Step(line)), line)
        for line in ("0 kill", "0 start 2 10002", "0 release 1", "0 pause"):
            self.assertTrue(checker.take(Step(line)), line)

    def test_an_answer_too_many_is_a_violation(self):
        for question, answer, servers in ((b"get", b"messages a", [0]), (b"get a", b"resp b", [1]),
                                          (b"get chatLog", b"chatLog", [0]), (b"alive", b"alive 0", [0]),
                                          (b"snapshot", b"snapshot <><>", [2, 1, 0])):
            answers = Answers()
            for _ in range(2):
                answers.sent(question + b"\n")
                for server in servers:
                    answers.received(server, b"ack 1 1")
                    answers.received(server, answer)
            answers.check()
            answers.received(0, answer)
            self.assertRaises(Violation, answers.check)


class Scripts(Bench):
    def test_without_namespaces_a_counted_kill_waits_for_the_plain_one(self):
        self.change("lab/namespaces.py", "getattr(LIBC, name, None)", "None")
        status, out, err = self.master(b"0 start 1 10000\n0 kill after 1\n0 kill\n0 start 1 10001\n0 alive\n")
        self.assertEqual((status, out), (0, b"alive 0\n"), err)
        self.assertIn(b"server 0 runs until `0 kill`", err)
        self.assertIn(b"--faults crash`", self.master(b"# check: paxos\n0 start 2 10000\n0 hold 1\n", ["--ports=fixed"])[2])

    def test_without_namespaces_the_chain_is_checked_without_its_holds(self):
        self.change("lab/namespaces.py", "getattr(LIBC, name, None)", "None")
        status, _, err = self.master(b"# check: chain\n1 hold 0\n1 release 0\n", ["--ports=fixed"])
        self.assertEqual(status, 0, err)
        self.assertIn(b"`1 hold 0` is left out", err)

    @needs_namespaces
    def test_mistakes_are_named(self):
        err = self.master(b"0 hold 1\n0 hold 1\n1 release 0\n0 hold 0\n0 kill\n0 kill after 0\n")[2]
        for hint in (b"0 to 1 is held already", b"1 to 0 is not held", b"no link to itself", b"0 is not running",
                     b"a number of messages from 1"):
            self.assertIn(hint, err)


if __name__ == "__main__":
    unittest.main()
