"""Generates the scripts of the Paxos lab.

Paxos is safe because any two majorities meet, so the walk makes them meet in as little as it can. It keeps a *group*
of connected servers, which gets most requests. Faults take servers out of it, above all its leader in the middle of a
ballot. Those that have been away longest know the least, and return first, with the messages that were held back.
"""
from chatroom_lab.checks.generators.base import Script
from chatroom_lab.checks.model import Step
from chatroom_lab.checks.paxos import ACCEPTOR_POINTS, LEADER_POINTS, PaxosChecker

MYPY = False
if MYPY:
    from typing import Iterable

SIZES = (3, 3, 4, 3, 3, 5, 3, 4, 3, 1)
BURST = 24
SECONDS = 58        # for the walk, and for restarting those that it leaves down
LINES = 250         # ends a walk whose steps take no time
CATCH_UP_MS = 500   # for a server that returns,
BALLOT_MS = 200     # for a leader's ballot,
WRITE_MS = 700      # for its retry,
ELECTION_MS = 2200  # and for a server that must first notice that it leads


class PaxosScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        self.paxos = PaxosChecker()
        Script.__init__(self, seed, self.paxos)
        self.size = self.in_turn(SIZES)
        self.quorum = self.size // 2 + 1
        self.away = self.shuffled(range(self.size))     # not in the group, the longest first
        self.pending = []       # type: list[str]  # the messages that no line has waited for
        self.turn = 3 * seed + 1    # of the ways to begin a change of leaders, so that a few seeds have all
        self.calm_era = -1      # that of the last decision
        self.calm = set()       # type: set[str]  # the messages that followed a decision, with no fault between
        self.last_leader = -1   # of the last decision
        # A guess, which alternates: where one server leads, it is mostly the lowest id or the highest.
        self.lowest_leads = self.chance(0.5)
        self.crashed = set()    # type: set[int]  # their restart waits for the course's pause

    def duration(self, step):   # type: (Step) -> float
        previous = self.checker.previous
        if step.verb == "start":
            return self.start_seconds(step.server)
        if step.verb == "get" and not previous.is_read:
            return 3.0 if any(" start " in line for line in self.lines[-8:]) else 2.0 if self.pending else 1.2
        if step.verb == "waitForAck" and not self.paxos.caught_up and previous.verb == "msg":
            return 0.7
        if step.fault == "crash" and previous.verb == "waitForAck":
            return 2.0
        return Script.duration(self, step) + 0.02

    def start_seconds(self, server):    # type: (int) -> float
        return 0.0 if server in self.checker.up else 5.0 if server in self.crashed else 3.0

    def has_time(self):     # type: () -> bool
        restarts = sum(map(self.start_seconds, self.away))
        return self.seconds + restarts < (SECONDS if self.size > 1 else SECONDS // 2) and len(self.lines) < LINES

    def write(self):    # type: () -> list[str]
        if self.in_turn([True, False, False, False]):   # a majority is of all servers, even before they have started
            self.gather(max(self.quorum - 1, 1))
            self.lose_majority()
        self.gather(self.quorum if self.chance(0.2) else self.size)
        self.wait_unaided()
        if self.seed % len(SIZES) in (1, 3, 6):     # a counter that was not stored repeats its first value
            self.restart_leader()
        self.decide()
        if self.in_turn([False, False, False, False, True]):    # shows whether a server works without faults
            self.read()
        faults = [(10, self.change_leaders)] + self.swarm([
            (1, self.exclude), (0.5, self.stop_writers), (1.3, self.duel), (0.3, self.lose_majority),
            (0.5, self.lose_acceptor)])
        fault = self.in_turn([self.stop_writers, self.change_leaders, self.change_leaders, self.change_leaders,
                              self.stop_writers])
        if self.size > 3:   # of three, most wrong formulas for a majority give the right number
            fault = self.lose_majority
        while self.has_time():
            fault()
            self.gather(self.quorum)
            if self.chance(0.3):
                self.wait_unaided()
            self.work()
            if self.chance(0.2):
                self.read()
            if self.chance(0.9):
                self.reunite()
            if self.chance(0.3):
                self.read()
            fault = self.weighted(faults)
        self.reunite()
        if self.chance(0.5):
            self.repeat()
        self.read()
        return self.lines

    def group(self):    # type: () -> list[int]
        return sorted(set(range(self.size)) - set(self.away))

    def leader(self):   # type: () -> int
        return self.group()[0 if self.lowest_leads else -1]

    def followers(self):    # type: () -> list[int]
        return self.shuffled(server for server in self.group() if server != self.leader())

    def fault(self, **weights):     # type: (**float) -> str | None
        """Draws one of these kinds, if any was chosen, and there is time for the restart that it needs."""
        possible = self.faults if self.has_time() else self.faults - {"crash", "kill"}
        kinds = [(weights[kind], kind) for kind in sorted(possible.intersection(weights))]
        return self.weighted(kinds) if kinds else None

    # Requests

    def propose(self, server, word=None):   # type: (int, str | None) -> str
        numbers = range(len(self.paxos.messages) + 30)
        scale = self.pick([1, 1, 1, 100003])
        number = self.pick([str(each * scale) for each in numbers if str(each * scale) not in self.paxos.messages])
        plain = self.word()
        word = word or self.weighted([(20, plain), (3, plain.title()), (1, "0%d" % self.count), (1, plain * 12)])
        self.do(server, "msg", number, word)
        self.pending.append(number)
        if self.calm_era == self.paxos.era:
            self.calm.add(number)
        return number

    def wait(self, numbers):    # type: (Iterable[str]) -> None
        """Repeating a message would hide a proposer that gives up, but the course's master does so near a fault."""
        for number in list(numbers):
            is_recent = self.paxos.messages[number].era == self.paxos.era
            is_calm = is_recent and number in self.calm
            if self.is_handout() and not is_calm or not self.do(-1, "waitForAck", number):
                self.do(self.pick(sorted(self.paxos.majority()) or self.group()), "waitForAck", number)
            self.pending.remove(number)
            if is_recent:
                self.calm_era = self.paxos.era
        if not self.paxos.majority():   # a held link leaves progress open
            self.do("sleep", ELECTION_MS)
        self.last_leader = self.leader()

    def wait_unaided(self):     # type: () -> None
        """Waits for the group's open messages before a new request can wake a proposer that is stuck."""
        for number in list(self.pending):
            if self.paxos.allows(Step("-1 waitForAck " + number)):
                self.wait([number])

    def work(self):     # type: () -> None
        """Has at least one new message decided, which shows what a fault has done."""
        may_burst = self.away and not self.is_handout() and len(self.paxos.messages) < BURST
        bursts = self.in_turn([0, 0, 30]) if may_burst else 0
        self.weighted([(8, self.decide), (2, self.rivals), (1, self.repeat), (bursts, self.burst)])()

    def decide(self):   # type: () -> None
        self.wait([self.propose(self.pick(self.group()))])

    def rivals(self):   # type: () -> None
        self.wait([self.propose(server) for server in self.shuffled(self.group() * 2)[:5]])

    def burst(self):    # type: () -> None
        """More than a buffer or a batch holds, also for a server that has to catch up."""
        self.wait([self.propose(self.pick(self.group())) for _ in range(BURST)])

    def repeat(self):   # type: () -> None
        """Sends an old message again, and then its word as a new message to two servers."""
        old = self.pick(sorted(set(self.paxos.messages) - set(self.pending)))
        word = self.paxos.messages[old].word
        self.do(self.pick(self.group()), "msg", old, word)
        self.pending.append(old)
        self.wait([old])
        servers = self.shuffled(self.group())
        new = self.propose(servers[0], word)
        self.do(servers[-1], "msg", new, word)
        self.wait([new])

    def read(self):     # type: () -> None
        if not self.checker.previous.is_read:
            self.everyone("get chatLog")

    # Faults

    def separate(self, server, kind=None):      # type: (int, str | None) -> None
        """Takes a server out of the group. A restart takes long, so it is the rarer way."""
        kind = kind or self.fault(cut=8, pause=2, kill=1, crash=0.5) or self.fault(hold=1)
        if not kind:
            return
        self.away.append(server)
        if kind in ("cut", "hold"):
            self.disconnect(server, self.group(), kind)
        else:
            self.do(server, kind)
        if kind == "crash":
            self.crashed.add(server)

    def disconnect(self, server, others, kind):     # type: (int, list[int], str) -> None
        for other in others:
            self.do(server, kind, other)
            self.do(other, kind, server)

    def exclude(self):      # type: () -> None
        """Takes a server away, often with a message in flight, and gives it one that it cannot decide."""
        server = self.pick([self.leader()] + self.group())
        if self.chance(0.5):
            self.propose(self.pick(self.group()))
        self.separate(server)
        if server in self.checker.awake() and self.chance(0.7):
            self.propose(server)

    def thin(self, count):      # type: (int) -> None
        """Leaves so many in the group, with its leader."""
        for server in self.followers()[max(count - 1, 0):]:
            self.separate(server)

    def lose_majority(self):    # type: () -> None
        """Asks the largest minority, and gives failure detectors the time to be misled."""
        self.thin(self.quorum - 1)
        self.propose(self.leader())
        self.do("sleep", ELECTION_MS)
        self.read()

    def stop_group(self):   # type: () -> None
        """Leaves what the group knows on its disks alone."""
        for server in self.shuffled(self.group()):
            kind = self.fault(kill=12, crash=1)
            if kind:
                self.separate(server, kind)

    def stop_writers(self):     # type: () -> None
        """Stops the group within its writes. The leader goes last, since followers write only what it sends."""
        if not self.fault(kill=1):
            self.stop_group()
            return
        followers = self.followers()
        for server in followers:
            self.kill_writing(server)
        if followers:
            self.end_writers(followers)
        self.do(self.leader(), "kill writing")      # now that it is alone, this also strikes at a new file
        self.end_writers(self.group())

    def end_writers(self, servers):     # type: (list[int]) -> None
        self.propose(self.leader())
        self.do("sleep", WRITE_MS)
        for server in servers:
            self.separate(server, "kill")

    def restart_leader(self):   # type: () -> None
        """The leader of three restarts in phase 2, and tries another value with the other follower. Then the proposal
        of its earlier life arrives, or the answers to that."""
        if not self.faults >= {"cut", "hold", "kill"}:
            return
        self.gather(self.size)
        leader = self.leader()
        witness = self.followers()[0]
        others = [server for server in self.followers() if server != witness]
        holds_answers = self.chance(0.75)
        late = (witness, leader) if holds_answers else (leader, witness)
        for server in (leader, witness):
            self.disconnect(server, others, "cut")
        first_phase = self.pick([0, 1, 1, 1])   # its messages on a link; a stable leader has none
        self.hold(late[0], late[1], first_phase)
        self.do(leader, "crashP2a", witness)    # its own acceptor would remind it of the value
        self.propose(leader)
        self.do("sleep", BALLOT_MS)
        self.do(leader, "kill")
        self.disconnect(leader, others, "heal")
        self.start(leader)
        self.hold(late[1], late[0], 0)
        for server in others:
            self.hold(leader, server, first_phase + (not holds_answers))
        self.propose(leader)
        self.do("sleep", BALLOT_MS)
        self.do(late[0], "release", late[1])
        self.do("sleep", BALLOT_MS)
        self.separate(leader, "cut")
        self.join(witness)
        self.last_leader = -1

    def restart_group(self):    # type: () -> None
        group = self.group()
        self.stop_group()
        for server in group:
            self.join(server)

    def change_leaders(self):   # type: () -> None
        """Interrupts leaders one after the other, so that their ballots are for the same slot.

        Most is at stake if the earlier ones leave values behind, and the last has decided with a bare majority.
        Those that remain of that may have to tell the next majority from their disks.
        """
        openings = [self.stall_proposal, self.stall_promises, self.change_followers, self.restart_followers,
                    self.stall_proposal, self.change_followers, self.stall_promises]
        for _ in range(self.pick([1, 1, 1, 2])):
            if len(self.group()) > self.quorum:
                self.turn += 1
                openings[self.turn % len(openings)]()
                self.gather(self.quorum)
        self.thin(self.quorum)
        self.interrupt(self.weighted([(1, 1), (10, 2)]))
        if self.chance(0.25):
            self.restart_group()
        self.lowest_leads = not self.lowest_leads

    def stall_proposal(self):   # type: () -> None
        self.interrupt(1)

    def stall_promises(self):   # type: () -> None
        """The leader has time to try higher ballots. A stable one has phase 1 behind it, and stalls in phase 2."""
        self.interrupt(0)
        if self.chance(0.7):
            self.do("sleep", ELECTION_MS)
            self.last_leader = self.leader()

    def change_followers(self):     # type: () -> None
        """One leader fails with two majorities, and must not add up what it got from them."""
        self.thin(self.quorum)
        self.begin_ballot(1, self.fault(hold=1))
        self.thin(1)
        self.gather(self.quorum)
        self.last_leader = -1
        self.interrupt(1)

    def restart_followers(self):    # type: () -> None
        """The next leader has missed a ballot, which is known only to servers that have restarted since."""
        for _ in self.group()[self.quorum:]:
            self.separate(self.leader())
        self.decide()
        self.interrupt(1)
        self.restart_group()
        self.gather(self.quorum)
        self.do("sleep", CATCH_UP_MS)

    def interrupt(self, phases):    # type: (int) -> None
        """Takes the leader away within a ballot."""
        kind = self.fault(hold=14, crash=1.5, kill=0.7)
        self.begin_ballot(phases, kind)
        self.separate(self.leader(), self.fault(cut=1) if kind == "hold" else kind)
        self.last_leader = -1

    def begin_ballot(self, phases, kind):   # type: (int, str | None) -> None
        """Lets the leader complete so many phases. Of the first, its questions may be held, or the answers."""
        leader = self.leader()
        hearers = self.followers()[:int(self.chance(0.1))]      # of the next phase
        if kind == "hold":
            holds_answers = not phases and self.chance(0.7)
            for server in self.followers():
                sender, receiver = (server, leader) if holds_answers else (leader, server)
                self.hold(sender, receiver, phases + (server in hearers))
        elif kind == "crash":
            self.do(leader, LEADER_POINTS[phases], *hearers)
        elif kind == "kill":
            self.do(leader, "kill after", phases * len(self.followers()) + 1)
        self.propose(leader)
        if leader == self.last_leader:
            self.do("sleep", BALLOT_MS)
        elif self.chance(0.6):
            self.do("sleep", ELECTION_MS)
        else:   # this takes as long, and shows the logs while a slot is open
            self.do("sleep", BALLOT_MS)
            self.read()

    def hold(self, sender, receiver, count):    # type: (int, int, int) -> None
        self.do(sender, "hold", receiver, *(["after", count] if count else []))

    def lose_acceptor(self):    # type: () -> None
        """A follower dies just after an answer, which the leader counts."""
        kind = self.fault(kill=1, crash=2)
        if kind and self.followers():
            server = self.followers()[0]
            self.do(server, self.pick(ACCEPTOR_POINTS if kind == "crash" else ("kill after 1", "kill after 2")))
            self.propose(self.leader())
            self.do("sleep", BALLOT_MS)
            self.separate(server, kind)

    def duel(self):     # type: () -> None
        """Two servers do not hear each other, so both lead. The others may get the first one's ballot late."""
        kind = self.fault(hold=1, cut=1)
        if not kind or len(self.group()) <= self.quorum:
            return
        ranks = sorted(self.group(), reverse=not self.lowest_leads)
        first, second = self.shuffled(ranks[:2])
        self.disconnect(first, [second], kind)
        self.do("sleep", self.pick([50, ELECTION_MS, ELECTION_MS]))
        count = self.pick([0, 1, 1])
        for other in ranks[2:] if self.chance(0.7) else []:
            self.hold(first, other, count)
        for server in (first, second):
            self.propose(server)
            self.do("sleep", 50)
        for other in ranks[2:]:
            self.do(first, "release", other)
        for server in (first, second):
            self.propose(server)
        self.do("sleep", BALLOT_MS)
        self.join(first)

    # Repairs

    def gather(self, count):    # type: (int) -> None
        while len(self.group()) < count:
            self.join(self.away[0])

    def join(self, server):     # type: (int) -> None
        self.away = [other for other in self.away if other != server]
        self.start(server)
        self.crashed.discard(server)
        self.disconnect(server, [other for other in self.away if other in self.checker.awake()], "cut")
        self.do(server, "resume")
        for other in self.group():
            self.do(server, "heal", other)
            self.do(server, "release", other)
            self.do(other, "release", server)

    def reunite(self):      # type: () -> None
        """Repairs everything. Then every message must be decided, and every log complete."""
        self.gather(self.size)
        if not self.paxos.caught_up:
            self.propose(self.pick(self.group()))
        elif self.checker.previous.verb == "start":     # it must catch up without a further decision
            self.read()
        self.wait(self.pending[::-1])
