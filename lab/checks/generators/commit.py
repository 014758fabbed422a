"""Generates the scripts of the commit lab."""
from checks.commit import SHORT_URL, CommitChecker
from checks.generators.base import WORDS, Script

MYPY = False
if MYPY:
    from typing import Callable


class CommitScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        self.commit = CommitChecker()
        Script.__init__(self, seed, self.commit)
        self.songs = self.shuffled(WORDS)[:2]

    def scenarios(self):    # type: () -> list[Callable[[], None]]
        return [self.vetoes, self.partial_precommit, self.participant_crashes, self.total_failure,
                self.partial_commit, self.all_uncertain, self.missed_transactions, self.partial_vote_request,
                self.last_to_fail_returns_first, self.two_crashes_in_a_transaction]

    def begin(self):    # type: () -> None
        self.size = self.pick([3, 3, 4])
        self.start(*range(self.pick([3, self.size])))
        self.add(0)

    def sequels(self, others):      # type: (list[Callable[[], None]]) -> list[Callable[[], None]]
        if self.commit.coordinator is None:     # crash points need roles
            return [self.missed_transactions]
        return [self.pick(others)]

    def roles(self):    # type: () -> tuple[int, list[int]]
        """Returns the coordinator and the participants. If it is a guess, the checker allows no crash point."""
        coordinator = self.commit.coordinator or min(self.checker.up)
        return coordinator, sorted(self.checker.up - {coordinator})

    def read(self):     # type: () -> None
        for song in sorted(self.commit.playlist):
            self.everyone("get", song)

    def add(self, song, length=0):      # type: (int, int) -> None
        self.count += 1
        self.do(-1, "add", self.songs[song], ("u%d" % self.count).ljust(length, "x"))
        self.read()

    def delete(self, song):     # type: (int) -> None
        self.do(-1, "delete", self.songs[song])
        self.read()

    def recover(self):      # type: () -> None
        for server in self.shuffled(sorted(set(self.checker.starts) - self.checker.up)):
            self.start(server)
            self.read()

    def transact_and_recover(self):     # type: () -> None
        song = self.pick([0, 1])
        self.add(song)
        if self.pick([False, True]):
            self.add(1 - song)
        self.recover()
        self.add(1 - song)

    def vetoes(self):   # type: () -> None
        coordinator, participants = self.roles()
        self.do(participants[-1], "vote NO")
        self.add(0, SHORT_URL + 1)
        self.add(1, SHORT_URL)
        self.do(coordinator, "vote NO")
        self.delete(1)
        if self.commit.votes_by_length:     # only a participant with a lower id is stricter than the coordinator
            self.do(coordinator, "crash")
            self.add(1, SHORT_URL + 1)
            self.recover()
        self.do(participants[0], "vote NO")
        self.do(participants[-1], "crashAfterVote")
        self.add(0, SHORT_URL + 1)
        self.recover()

    def participant_crashes(self):      # type: () -> None
        for point in self.shuffled(["crashBeforeVote", "crashAfterVote", "crashAfterAck"]):
            self.do(self.pick(self.roles()[1]), point)
            self.add(self.pick([0, 1]))
            self.recover()

    def partial_precommit(self):    # type: () -> None
        """First the successor lacks the pre-commit, and then it alone has it."""
        for place in (-1, 0):
            coordinator, participants = self.roles()
            self.do(coordinator, "crashPartialPreCommit", participants[place])
            self.add(place)
        self.recover()

    def partial_commit(self):   # type: () -> None
        for informed in (1, 0):
            coordinator, participants = self.roles()
            self.do(coordinator, "crashPartialCommit", *self.shuffled(participants)[:informed])
            self.add(informed)
        self.recover()

    def all_uncertain(self):    # type: () -> None
        self.do(self.roles()[0], "crashPartialPreCommit")
        self.transact_and_recover()

    def partial_vote_request(self):     # type: () -> None
        coordinator, participants = self.roles()
        self.do(coordinator, "crashVoteREQ", *sorted(self.shuffled(participants)[:self.pick([0, 1, 1, 3])]))
        self.transact_and_recover()

    def two_crashes_in_a_transaction(self):     # type: () -> None
        coordinator, participants = self.roles()
        self.do(participants[0], "crashAfterAck")
        self.do(coordinator, "crashPartialPreCommit", participants[0])
        self.transact_and_recover()

    def missed_transactions(self):      # type: () -> None
        coordinator, participants = self.roles()
        self.add(0)
        self.do(participants[0], "crash")
        self.delete(0)
        self.do(coordinator, "crash")   # the election has to skip its successor
        self.add(1)
        self.recover()
        self.add(0)

    def fail_in_turn(self):     # type: () -> list[int]
        servers = self.servers()
        self.each(servers[:-1], "crash")
        self.add(0)
        self.do(servers[-1], "crash")
        return servers

    def total_failure(self):    # type: () -> None
        servers = self.fail_in_turn()
        self.start(servers[0])
        self.add(1)
        self.start(servers[-1])
        self.add(1)
        self.recover()

    def last_to_fail_returns_first(self):   # type: () -> None
        self.start(self.fail_in_turn()[-1])
        self.add(1)
        self.recover()
