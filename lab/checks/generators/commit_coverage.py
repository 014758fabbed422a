"""Measures which cases of the commit lab's assignment a script covers.

A *cover point* names a situation, not the way to it. It counts only once replies can show a mistake in it:
a crash when its victim has recovered, a NO when the same servers have voted again, and a meeting of logs
when they differ, since any way to merge equal logs is right.
"""
from chatroom_lab.checks.commit import CHANGES, NONE, SHORT_URL, CommitChecker, next_in_turn, point_of, recipients
from chatroom_lab.checks.model import Step

# For each of ten seeds in a row: how many servers begin, and the points that it aims at. Total failures come last,
# since they may leave the roles open.
SHARES = [
    (3, ["coordinator vetoes", "crashPartialPreCommit to others", "coordinator fails last", "last to fail was killed",
         "first back is behind", "news comes last"]),
    (2, ["crashPartialPreCommit to nobody", "crashAfterVote", "missed delete", "last to fail has only caught up",
         "first back is behind", "news comes last"]),
    (3, ["participant vetoes", "crashPartialCommit to successor", "election wraps", "all are killed"]),
    (3, ["crashBeforeVote", "crashPartialPreCommit to successor", "abort is replayed", "last goes on alone",
         "news comes from a replayed log", "first back has only caught up"]),
    (2, ["unknown song is deleted", "late start", "crashVoteREQ to others", "all crash committable"]),
    (3, ["both roles veto", "crashPartialCommit to nobody", "coordinator is killed", "missed replacement",
         "election passes a lower id", "newcomer is elected"]),
    (3, ["crashVoteREQ to successor", "election skips the dead", "first back was killed", "two wait for the last"]),
    (3, ["crashAfterVote with NO", "crashPartialCommit to others", "crashPretialCommit", "delete is replayed"]),
    (3, ["successor is killed", "only the crashed are committable", "crashPretialPreCommit"]),
    (2, ["crashAfterAck", "delete is vetoed", "longest URL", "first back is uncertain", "first back fails again",
         "add is held"]),
]


class Coverage(object):
    def __init__(self, checker):    # type: (CommitChecker) -> None
        self.checker = checker
        self.points = set()     # type: set[str]
        # What counts at a server's next start, when it is next back alone, and at the next undisturbed commit.
        self.at_start = {}      # type: dict[int, set[str]]
        self.at_replay = {}     # type: dict[tuple[int, str], str]  # by server and song
        self.at_commit = set()  # type: set[str]
        self.killed = set()     # type: set[int]
        # The servers that have got from their peers what they missed, and have had no transaction since.
        self.caught_up = set()  # type: set[int]
        self.replayer = None    # type: int | None  # the last to fail, if it was back first and is still up
        self.was_waiting = False    # the server that died last was waiting for the last to fail
        self.was_deserted = False   # the coordinator has lost its last participant since the last transaction

    def note(self, step):   # type: (Step) -> None
        """Notes a step that the checker is about to apply."""
        if step.verb == "start":
            self.points.update(self.recovery(step.server))
        elif step.verb in CHANGES:
            self.note_transaction(step)
            self.was_deserted = False
        elif step.verb in ("crash", "kill") and not step.after:
            self.note_deaths({step.server})
        if step.verb == "kill":
            self.killed.add(step.server)

    def note_deaths(self, servers):     # type: (set[int]) -> None
        self.at_commit = set()
        self.was_waiting = bool(self.checker.last_to_fail)
        if self.replayer in servers:
            self.replayer = None
        old = self.checker.coordinator
        left = self.checker.up - servers
        if left:
            self.was_deserted = left == {old}
        if old is None or old in left or not left:
            return
        new = next_in_turn(left, old)
        self.points.update(those({
            "election wraps": new < old and len(left) > 1,
            "election passes a lower id": new != min(left),
            "election skips the dead": new != next_in_turn(set(self.checker.starts), old + 1),
            "newcomer is elected": new in self.caught_up,
        }))

    def note_transaction(self, step):   # type: (Step) -> None
        checker = self.checker
        song = step.words[0]
        old_urls = checker.expected(song).values
        outcomes = checker.outcomes(step).values
        victims = checker.up - checker.survivors()
        if victims:
            self.note_deaths(victims)
        self.caught_up = set()
        if step.verb == "delete" and NONE in old_urls:
            if outcomes == {"commit"} and len(checker.survivors()) > 1:
                self.points.add("unknown song is deleted")
            return
        for server in victims:
            self.at_start[server] = self.fate(server, step)
            if outcomes == {"abort"} and server not in checker.objectors(step) | checker.armed_with("crashBeforeVote"):
                self.at_start[server] |= {"uncertain"}
        for server in checker.up:
            self.at_replay[server, song] = step.verb if "commit" in outcomes else "abort"
        if outcomes == {"commit"}:
            self.note_commit(step, "replacement" if step.verb == "add" and NONE not in old_urls else step.verb)
        elif not victims and checker.coordinator is not None and len(checker.up) > 1:
            objectors = checker.objectors(step)
            self.at_commit = those({
                "coordinator vetoes": objectors == {checker.coordinator},
                "participant vetoes": checker.coordinator not in objectors and len(checker.up - objectors) > 1,
                "both roles veto": objectors > {checker.coordinator},
                "delete is vetoed": step.verb == "delete",
            })

    def note_commit(self, step, kind):      # type: (Step, str) -> None
        checker = self.checker
        lowest = min(checker.up)
        is_back_alone = checker.up == {checker.previous.server} <= checker.newcomers and not checker.last_to_fail
        self.points |= self.at_commit | those({
            "last goes on alone": is_back_alone,
            "coordinator fails last": is_back_alone and self.was_deserted,
            "longest URL": lowest > 0 and step.verb == "add" and len(step.words[1]) == lowest + SHORT_URL,
        })
        for server in set(range(checker.size)) - checker.up:
            self.at_start[server] = self.at_start.get(server, set()) | those({
                "missed " + kind: server in checker.starts,
                "late start": server not in checker.starts,
                "add is held": checker.last_to_fail == {server},
            })

    def fate(self, victim, step):   # type: (int, Step) -> set[str]
        checker = self.checker
        survivors = checker.survivors()
        outcomes = checker.outcomes(step).values
        if not survivors:
            return those({
                "all are killed": checker.doomed == checker.up and len(checker.up) > 1,
                "all crash committable": outcomes == {"commit"} and bool(checker.armed_with("crashPartialPreCommit")),
            })
        if checker.coordinator is None:
            return set()
        successor = next_in_turn(checker.up, checker.coordinator + 1)
        if victim in checker.doomed:
            return those({
                "coordinator is killed": victim == checker.coordinator and len(survivors) > 1,
                "successor is killed": victim == successor and bool(checker.armed_with("crashPartialPreCommit")),
            })
        point = checker.armed[victim]
        if point.verb == "crashAfterAck" and len(outcomes) > 1 and not checker.doomed:
            return {"only the crashed are committable"}
        if not checker.reaches(step, point):
            return set()
        told = recipients(point) & checker.up
        whom = "nobody" if not told else "all" if told == survivors else "successor" if successor in told else "others"
        is_alone = len(checker.armed) == 1
        return those({
            point.verb + (" with NO" if checker.objectors(step) else ""): is_alone or victim == checker.coordinator,
            "%s to %s" % (point_of(point), whom): is_alone,
        })

    def recovery(self, server):     # type: (int) -> set[str]
        checker = self.checker
        last = checker.last_to_fail
        points = set()      # type: set[str]
        if last and not checker.up:
            log = {kind for (owner, _), kind in self.at_replay.items() if owner == server}
            points = {kind + " is replayed" for kind in log if last == {server}} | those({
                "last to fail was killed": last == {server} and server in self.killed and "add" in log,
                "last to fail has only caught up": last == {server} and server in self.caught_up,
                "first back has only caught up": server not in last and server in self.caught_up,
                "first back is behind": server not in last and self.is_behind(server),
                "first back was killed": server not in last and server in self.killed and "add" in log,
                "first back is uncertain": server not in last and "uncertain" in self.at_start.get(server, ()),
                "first back fails again": server not in last and server == checker.starts[-1] and self.was_waiting,
            })
            self.replayer = server if last == {server} else None
        self.killed.discard(server)
        if last <= checker.up | {server}:
            if self.is_behind(server):
                self.caught_up.add(server)
            for back in checker.up | {server}:
                points |= self.at_start.pop(back, set())
            is_awaited = last == {server} and bool(checker.up)
            points |= those({
                "news comes last": is_awaited and all(map(self.is_behind, checker.up)),
                "two wait for the last": is_awaited and checker.holds_add and len(checker.up) > 1,
                "news comes from a replayed log": checker.up == {self.replayer} and self.is_behind(server),
            })
        return points

    def is_behind(self, server):    # type: (int) -> bool
        """Whether a server's log surely lacks a change, which no held `add` is about to hide."""
        checker = self.checker
        ended = checker.ended.get(server, 0)
        songs = {each.song for each in checker.history[ended:]}
        if checker.holds_add:
            songs.discard(checker.history[-1].song)
        return any(checker.expected(song, ended).values.isdisjoint(checker.expected(song).values) for song in songs)


def those(conditions):      # type: (dict[str, bool]) -> set[str]
    return {point for point, holds in conditions.items() if holds}
