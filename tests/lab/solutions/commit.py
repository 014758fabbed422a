"""A playlist under three-phase commit, with termination, recovery and total failure.

All servers are linked, and a closed link is a death, so there are no timeouts. A server reports its DT log to each
coordinator that it follows. From the reports, a new coordinator terminates the open transaction. Between
transactions, it admits those that have reported, and gives them what they missed.
"""
import os
import sys

from network import MeshServer, crash, load, save

PARTICIPANT_STEPS = ("crashBeforeVote", "crashAfterVote", "crashAfterAck")
COORDINATOR_STEPS = ("crashVoteREQ", "crashPartialPreCommit", "crashPartialCommit")

EMPTY_LOG = {
    "history": [],          # for each decided transaction its update, or None if it aborted
    "open": None,           # the undecided update: [song, url], where a delete has the url None
    "committable": False,
    "up": [],               # the servers of the last admission that were not seen to die
    "view": 0,              # counts admissions: only within one does `up` tell who failed last
}


class Commit(MeshServer):
    def __init__(self, pid, n):
        super().__init__(pid)
        self.n = n
        self.log = load(pid, EMPTY_LOG)
        self.admitted = False
        self.coordinator = None
        self.reports = {}       # live peer: its DT log, until it is admitted
        self.answers = {}       # participant: its vote, or its acknowledgement of the pre-commit
        self.requests = []      # the master sends one at a time
        self.votes_no = False
        self.armed = {}         # crash command: its ids

    def run(self, port):
        self.dial(range(self.n))
        self.wait_until(lambda: not self.dialling and (self.coordinator is not None or not self.links))
        self.serve_master(port)
        self.elect()
        while self.coordinator != self.pid:
            self.send([self.coordinator], "report", self.log)
            self.wait_until(lambda: self.coordinator not in self.links)
            self.elect()
        self.take_over()
        while True:
            self.wait_until(lambda: self.reports or self.requests)
            if self.reports:
                self.admit()
            else:
                self.transact(self.requests.pop(0))

    def record(self, **changes):
        self.log = {**self.log, **changes}
        save(self.pid, self.log)

    def vote(self, update):
        if os.environ.get("CHATROOM_VOTE") == "length":
            return len(update[1] or "") <= self.pid + 5
        yes = not self.votes_no
        self.votes_no = False
        return yes

    # The master's commands

    def do_add(self, rest):
        self.requests.append(rest.split())

    def do_delete(self, rest):
        self.requests.append([rest.split()[0], None])

    def do_get(self, song):
        playlist = dict(update for update in self.log["history"] if update)
        self.reply("resp " + (playlist.get(song) or "NONE"))

    def do_vote(self, _):
        self.votes_no = True

    def arm(self, step, ids):
        self.armed[step.replace("Pretial", "Partial")] = ids

    def disarm(self, steps):
        for step in steps:
            self.armed.pop(step, None)

    def crash_at(self, step):
        if step in self.armed:
            crash()

    # Membership

    def elect(self):
        first = self.coordinator or 0
        self.coordinator = min([self.pid, *self.links], key=lambda pid: (pid - first) % self.n)

    def link_up(self, peer):
        self.send([peer], "following", self.coordinator)

    def link_down(self, peer):
        self.reports.pop(peer, None)
        if self.admitted:
            self.record(up=[pid for pid in self.log["up"] if pid != peer])

    def on_following(self, sender, coordinator):
        if self.coordinator is None:
            self.coordinator = coordinator

    def on_report(self, sender, log):
        self.reports[sender] = log

    def admit(self):
        up = [self.pid, *self.participants() | set(self.reports)]
        view = 1 + max(log["view"] for log in self.logs())
        self.reports.clear()
        self.on_admission(self.pid, view, up, self.log["history"])
        self.send(up, "admission", view, up, self.log["history"])

    def on_admission(self, sender, view, up, history):
        self.admitted = True
        up = [pid for pid in up if pid == self.pid or pid in self.links]
        self.record(view=view, up=up, history=history, open=None, committable=False)

    # Participant

    def on_vote_request(self, sender, update):
        self.crash_at("crashBeforeVote")
        self.record(open=update)
        self.send([sender], "answer", self.vote(update))
        self.crash_at("crashAfterVote")

    def on_pre_commit(self, sender, history, update):
        self.record(history=history, open=update, committable=True)
        self.send([sender], "answer", True)
        self.crash_at("crashAfterAck")

    def on_decision(self, sender, history):
        if self.admitted and self.log["open"]:
            self.disarm(PARTICIPANT_STEPS)
        self.record(history=history, open=None, committable=False)

    # Coordinator

    def participants(self):
        return set(self.log["up"]) - {self.pid} if self.admitted else set(self.reports)

    def logs(self):
        return [self.log, *self.reports.values()]

    def broadcast(self, step, *message):
        self.send(self.participants().intersection(self.armed.get(step, self.links)), *message)
        self.crash_at(step)

    def ask(self, step, *message):
        """Waits until each participant has answered or died. Returns whether all said yes."""
        asked = self.participants()
        self.answers.clear()
        self.broadcast(step, *message)
        self.wait_until(lambda: asked & self.participants() <= set(self.answers))
        return all(self.answers.get(pid, False) for pid in asked)

    def on_answer(self, sender, yes):
        self.answers[sender] = yes

    def transact(self, update):
        self.record(open=update)
        own_vote = self.vote(update)
        if self.ask("crashVoteREQ", "vote_request", update) and own_vote:
            self.commit(self.log["history"], update)
            self.reply("ack commit")
        else:
            self.decide([*self.log["history"], None])
            self.reply("ack abort")

    def commit(self, history, update):
        self.record(history=history, open=update, committable=True)
        self.ask("crashPartialPreCommit", "pre_commit", history, update)
        self.decide([*history, update])

    def decide(self, history):
        self.record(history=history, open=None, committable=False)
        self.broadcast("crashPartialCommit" if history[-1] else None, "decision", history)
        self.disarm(COORDINATOR_STEPS)

    def take_over(self):
        self.wait_until(lambda: set(self.links) <= set(self.reports))
        if self.has_last_to_fail():
            self.terminate()
            self.reply(f"coordinator {self.pid}")
        else:
            self.reply(f"coordinator {self.pid}")
            self.wait_until(self.has_last_to_fail)
            self.terminate()

    def has_last_to_fail(self):
        """Whether no dead server can have outlived all that have reported."""
        view = max(log["view"] for log in self.logs())
        last = set.intersection(*(set(log["up"]) for log in self.logs() if log["view"] == view))
        return last <= {self.pid, *self.reports}

    def terminate(self):
        logs = self.logs()
        history = max((log["history"] for log in logs), key=len)
        undecided = [log for log in logs if log["open"] and len(log["history"]) == len(history)]
        committable = [log["open"] for log in undecided if log["committable"]]
        if committable:
            self.commit(history, committable[0])
        elif undecided:
            self.decide([*history, None])
        elif any(log["open"] for log in logs):
            self.decide(history)    # some have the decision already
        else:
            self.record(history=history)
        self.admit()


if __name__ == "__main__":
    Commit(int(sys.argv[1]), int(sys.argv[2])).run(int(sys.argv[3]))
