"""A correct solution to each lab, as a student might hand it in, and bugs to plant in it.

This file also runs under Python 2.7. The servers need Python 3.8.
"""
import os
import sys

HERE = os.path.dirname(os.path.abspath(__file__))

# For each lab and bug, the replacements in the lab's source that plant it.
BUGS = {
    "chat": {
        # The command is split at every blank.
        "first_word_only": [('"msg", text)', '"msg", text.split()[0])')],
        # Peers are dialled only at the start, so one with a lower id that starts later stays unknown.
        "dials_once": [
            ("        self.dial(range(self.pid))\n", ""),
            ("self.serve_master(port)", "self.serve_master(port)\n        self.dial(range(self.pid))"),
        ],
        # An open socket counts as a sign of life.
        "no_timeout": [("time.monotonic() - self.heard[peer] < SUSPICION", "True")],
        # A peer that has timed out is not taken back when its heartbeats return.
        "suspected_for_good": [
            ("self.heard[sender] =", "if self.is_alive(sender):\n            self.heard[sender] ="),
        ],
        # Messages for a dead peer are queued, and reach its next life.
        "queues_for_the_dead": [
            ("self.log = []", "self.log = []\n        self.queued = {}"),
            ('"msg", text)', '''"msg", text)
        for peer in set(self.heard) - set(self.links):
            self.queued.setdefault(peer, []).append(text)'''),
            ("def link_up(self, peer):", '''def link_up(self, peer):
        for text in self.queued.pop(peer, []):
            self.send([peer], "msg", text)'''),
        ],
        # A silent peer is taken back after each timeout, as if a new connection were a sign of life.
        "silent_peer_returns": [
            ("time.monotonic() - self.heard[peer] <", "(time.monotonic() - self.heard[peer]) % 2 <"),
        ],
        # Silence is noticed within the grace, but never within the assignment's second.
        "slow_suspicion": [("SUSPICION = 0.95", "SUSPICION = 2")],
        # A broadcast waits until each peer's connection has taken it.
        "blocking_sends": [('"msg", text)', '''"msg", text)
        for link in self.links.values():
            while link.unsent:
                time.sleep(0.01)
                link.flush()''')],
        # A text that is in the log already is taken for a duplicate.
        "equal_texts_dropped": [
            ("sender, text):", "sender, text):\n        if text in self.log:\n            return"),
        ],
        # Ids are sorted as texts, so 10 comes before 2.
        "ids_sorted_as_text": [("map(str, alive)", "sorted(map(str, alive))")],
        # A receiver splits a text into words, and joins them with one blank.
        "white_space_collapsed": [("sender, text):", 'sender, text):\n        text = " ".join(text.split())')],
        # A peer is listed on another server's word.
        "alive_by_hearsay": [
            ("self.log = []", "self.log = []\n        self.told = {}"),
            ('"ping")', '"ping", [peer for peer in self.links if time.monotonic() - self.heard[peer] < 0.4])'),
            ("def on_ping(self, sender):",
             ("def on_ping(self, sender, others):\n"
              "        self.told.update(dict.fromkeys(others, time.monotonic()))")),
            ("< SUSPICION", "< SUSPICION or time.monotonic() - self.told.get(peer, 0) < 0.4"),
        ],
        # A receiver keeps a sender's last number, and so drops the first texts of its next life.
        "numbers_outlive_sender": [
            ("self.log = []", "self.log = []\n        self.count = 0\n        self.last = {}"),
            ('self.send(self.links, "msg", text)',
             ("self.count += 1\n"
              '        self.send(self.links, "msg", self.count, text)')),
            ("sender, text):",
             ("sender, number, text):\n"
              "        if number <= self.last.get(sender, 0):\n"
              "            return\n"
              "        self.last[sender] = number")),
        ],
        # What has come of a message when its connection ends is taken for a whole one.
        "half_message_logged": [
            ("    def do_get(self, _):",
             ("    def connection_closed(self, connection):\n"
              '        start = b\'["msg", "\'\n'
              "        if connection in self.peers and connection.unread.startswith(start):\n"
              "            self.log.append(connection.unread[len(start):].decode())\n"
              "        super().connection_closed(connection)\n"
              "\n"
              "    def do_get(self, _):")),
        ],
        # Only 64 connections are served, and silent ones keep their places.
        "strangers_fill_the_pool": [
            ("self.log = []", "self.log = []\n        self.pool = []"),
            ("    def tick(self):",
             ("    def greet(self, sock):\n"
              "        if not sock.getblocking():      # dialled, not accepted\n"
              "            return super().greet(sock)\n"
              "        self.pool = [connection for connection in self.pool if not connection.closed]\n"
              "        if len(self.pool) < 64:\n"
              "            self.pool.append(super().greet(sock))\n"
              "        else:\n"
              "            sock.close()\n"
              "\n"
              "    def tick(self):")),
        ],
        # A dead sender's last text is relayed, and is recognised only at the end of a log.
        "relay_duplicates": [
            ("self.log = []", "self.log = []\n        self.last = {}"),
            ("    def on_msg(self, sender, text):",
             ("    def link_down(self, peer):\n"
              "        if peer in self.last:\n"
              '            self.send(self.links, "relay", self.last.pop(peer))\n'
              "\n"
              "    def on_relay(self, sender, text):\n"
              "        if self.log[-1:] != [text]:\n"
              "            self.log.append(text)\n"
              "\n"
              "    def on_msg(self, sender, text):\n"
              "        self.last[sender] = text")),
        ],
        # The texts that have waited for a silent peer are sent newest first.
        "backlog_reversed": [
            ("self.log = []", "self.log = []\n        self.backlog = {}"),
            ("def link_up(self, peer):", "def link_up(self, peer):\n        self.backlog[peer] = []"),
            ('self.send(self.links, "msg", text)',
             ("for peer in self.links:\n"
              "            if self.is_alive(peer):\n"
              '                self.send([peer], "msg", text)\n'
              "            else:\n"
              "                self.backlog[peer].append(text)")),
            ("def on_ping(self, sender):",
             ("def on_ping(self, sender):\n"
              "        while self.backlog[sender]:\n"
              '            self.send([sender], "msg", self.backlog[sender].pop())')),
        ],
    },
    "paxos": {
        # A server that missed a decision never asks for it.
        "no_catching_up": [('self.send(set(range(self.n)) - {self.pid}, "length", len(self.log))', "pass")],
        # A restarted server relies on its peers, which fails once all have restarted.
        "nothing_on_disk": [("load(pid, [[], {}, {}, 0])", "[], {}, {}, 0")],
        # The quorum is one too small, so both sides of a partition can decide.
        "half_is_a_majority": [("n // 2 + 1", "max(1, n // 2)")],
        # A message that is sent again after its decision gets a second slot.
        "known_id_proposed_again": [("if message in decided:", "if False:")],
        # A proposal that loses its slot to another is not made again.
        "loser_gives_up": [
            ("self.requests.pop(value[0], None)", """self.requests.pop(value[0], None)
        if self.attempt and self.requests:
            del self.requests[next(iter(self.requests))]"""),
        ],
        # A leader proposes its own value, whatever the acceptors have accepted.
        "accepted_values_ignored": [("if earlier:", "if False:"), ("elif slot in self.accepted:", "elif False:")],
        # Of two values for a slot, a leader takes that of the lower ballot.
        "lowest_ballot_wins": [("max(earlier)", "min(earlier)")],
        # An acceptor takes any ballot, whatever it has promised.
        "promises_ignored": [("if ballot < self.promised.get(slot, 0):", "if False:")],
        # The file has the decisions and promises, but not what was only accepted.
        "accepted_values_not_stored": [("self.accepted, self.ballot])", "{}, self.ballot])")],
        # The file is written only when the master announces a crash.
        "stored_on_request": [("    def store(self):", """    def command(self, connection, line):
        if line.startswith("crash"):
            self.store = self.write
            self.write()
        super().command(connection, line)

    def store(self):
        pass

    def write(self):""")],
        # An acknowledgement has the message's id in the place of its slot.
        "id_for_slot": [("{len(self.log) - 1}", "{value[0]}"), ("{decided.index(message)}", "{message}")],
        # A repeated message is recognised by its word, instead of its id.
        "equal_words_merged": [
            ("[known for known, _ in self.log]", "[known for _, known in self.log]"),
            ("if message in decided:", "if word in decided:"),
            ("decided.index(message)", "decided.index(word)"),
        ],
        # A ballot is a counter without the leader's id, so two leaders can use the same one.
        "ballots_not_unique": [("(self.ballot // self.n + 1) * self.n + self.pid", "self.ballot + 1")],
        # A decision for a later slot is appended, although one before it is missing.
        "gap_closed_up": [
            ("if first <= len(self.log) <", "if len(self.log) <"),
            ("values[len(self.log) - first:]", "values[max(0, len(self.log) - first):]"),
        ],
        # A peer that has fallen silent is no longer counted in the size of the group.
        "majority_of_the_living": [
            ("self.n = n", "self.n = n\n        self.heard = {}"),
            ("sender, length):", "sender, length):\n        self.heard[sender] = time.monotonic()"),
            ("        self.attempt = Attempt(",
             """        dead = sum(time.monotonic() - heard > 1 for heard in self.heard.values())
        self.majority = (self.n - dead) // 2 + 1
        self.attempt = Attempt("""),
        ],
        # A ballot is replaced when it is outbid or the master asks, but not when its messages are lost.
        "no_retry_on_silence": [
            ("if time.monotonic() >= self.retry_at:",
             "if time.monotonic() >= self.retry_at and (not self.attempt or self.ballot > self.attempt.ballot):"),
            ("        if not self.attempt:", "        if not self.attempt or time.monotonic() >= self.retry_at:"),
        ],
        # The chat log also shows what the server has only accepted.
        "accepted_shown_as_decided": [
            ("def do_get(self, _):", "def do_get(self, _):\n        pending = self.accepted.get(str(len(self.log)))"),
            ("for _, word in self.log)", "for _, word in self.log + (pending or [])[1:])"),
        ],
        # A leader acknowledges as soon as it has the promises, before anybody has accepted.
        "ack_after_phase_one": [
            ('            self.broadcast("crashP2a"', '''            self.reply(f"ack {attempt.value[0]} {slot}")
            self.broadcast("crashP2a"'''),
        ],
        # The acceptances for a slot are counted across ballots, so one acceptor can count several times.
        "accepts_counted_across_ballots": [
            ("self.n = n", "self.n = n\n        self.votes = {}"),
            ("attempt.accepts.add(sender)", "self.votes[slot] = self.votes.get(slot, 0) + 1"),
            ("len(attempt.accepts) == self.majority", "self.votes[slot] >= self.majority"),
        ],
        # The file has what was accepted, but not what was promised.
        "promises_not_stored": [("[self.log, self.promised,", "[self.log, {},")],
        # An answer to an earlier ballot counts for the current one.
        "stale_answers_counted": [
            ("self.attempt.ballot == ballot == promised", "ballot == promised"),
            ("slot, ballot, attempt.value)", "slot, attempt.ballot, attempt.value)"),
        ],
        # The file lacks the last ballot, so a restarted leader uses it again for another value.
        "ballot_reused_after_restart": [("self.accepted, self.ballot])", "self.accepted, 0])")],
        # An acceptance names its request by a counter, which begins again at a restart.
        "answers_to_an_earlier_life": [
            ("self.n = n", "self.n = n\n        self.asked = 0"),
            ('self.broadcast("crashP2a"', 'self.asked += 1\n            self.broadcast("crashP2a"'),
            ("slot, ballot, attempt.value)", "slot, ballot, attempt.value, self.asked)"),
            ("sender, slot, ballot, value):", "sender, slot, ballot, value, asked):"),
            ('"p2b", slot, ballot, self.promised[slot]', '"p2b", slot, ballot, self.promised[slot], asked'),
            ("sender, slot, ballot, promised):", """sender, slot, ballot, promised, asked):
        if self.attempt and asked == self.asked and ballot == promised and len(self.attempt.promises) == self.majority:
            ballot = promised = self.attempt.ballot"""),
        ],
        # A promise reaches the file only with the next accepted value or decision.
        "promise_stored_late": [("ballot):\n            self.store()", "ballot):\n            pass")],
        # An acceptance of an earlier ballot counts for the current one.
        "stale_accepts_counted": [("sender, slot, ballot, promised):", """sender, slot, ballot, promised):
        if self.attempt and ballot == promised and len(self.attempt.promises) == self.majority:
            ballot = promised = self.attempt.ballot""")],
    },
    "chain": {
        # The head never tells the master that an update is stable.
        "never_acknowledges": [('self.reply("ack commit")', "pass")],
        # The head acknowledges an update as soon as it has it.
        "acknowledges_at_once": [
            ('self.reply("ack commit")', "pass"),
            ("*rest.split()])", '*rest.split()])\n        self.reply("ack commit")'),
            ('["delete", song])', '["delete", song])\n        self.reply("ack commit")'),
        ],
        # There is one history, which is shown twice.
        "stable_at_once": [("formatted(self.history[:self.stable])", "formatted(self.history)")],
        # A resent update is known by its text, so an equal one is dropped too.
        "equal_update_dropped": [("if index < len(self.history):", "if [update] == self.history[-1:]:")],
        # A delete enters the history, but not the playlist.
        "delete_not_applied": [('if update[0] == "add" else "NONE"', 'if update[0] == "add" else url')],
        # A new head takes the history as speculative, and its stable history begins empty.
        "stable_history_not_copied": [("        self.stable = stable\n", "")],
        # An acknowledgement goes back by one replica only.
        "ack_not_passed_on": [
            ("self.stable = count\n", "self.stable = count\n        if self.successor():\n            return\n"),
        ],
        # A new successor is not sent the updates that died with the old one.
        "no_resending": [
            ("            self.pass_on(index)",
             "            if not self.successor():\n                self.pass_on(index)"),
        ],
        # A replica that becomes the tail leaves its speculative updates as they are.
        "new_tail_does_not_ack": [
            ("            self.pass_on(index)",
             "            if self.successor():\n                self.pass_on(index)"),
        ],
        # A repair relies on sending again, and a successor that has the update already appends it twice.
        "resent_update_applied_twice": [
            ("        if index < len(self.history):\n            return\n", ""),
            ('self.send(self.predecessor(), "ack", self.stable)',
             "if not max(self.successor(), default=-1) < peer < self.pid:\n            return"),
        ],
        # The delete of an unknown song is acknowledged, but enters no history.
        "idle_delete_skipped": [
            ("def do_delete(self, song):",
             ("def do_delete(self, song):\n"
              '        if [update[0] for update in self.history if update[1] == song][-1:] != ["add"]:\n'
              '            self.reply("ack commit")\n'
              "            return")),
        ],
        # A successor takes an update that equals the last one for a resent one.
        "duplicates_told_by_content": [
            ("if index < len(self.history):", "if sender != self.pid and self.history[-1:] == [update]:"),
        ],
        # A new predecessor is not sent the acknowledgement that died with the old one.
        "lost_ack_not_repeated": [('        self.send(self.predecessor(), "ack", self.stable)\n', "")],
        # The head acknowledges an update once it has passed it on.
        "head_acks_early": [
            ("        if not self.predecessor():", "        if False:"),
            ("    def on_ack(self, sender, count):",
             ("        if sender == self.pid:\n"
              '            self.reply("ack commit")\n'
              "\n"
              "    def on_ack(self, sender, count):")),
        ],
        # Songs that differ only in case are taken for one.
        "case_ignored": [("update[1] == song", "update[1].lower() == song.lower()")],
        # A new replica looks for the head only at the id before its own.
        "head_assumed_at_previous_id": [
            ("        while self.successor() and not self.joined:",
             ("        if self.pid - 1 not in self.links:\n"
              "            for link in list(self.links.values()):\n"
              "                link.close()\n"
              "        while self.successor() and not self.joined:")),
        ],
        # An update is resent only once, so a second death loses it.
        "one_repair_per_update": [
            ("self.armed = None", "self.armed = None\n        self.resent = set()"),
            ("            self.pass_on(index)",
             ("            if not max(self.successor(), default=-1) < peer < self.pid:\n"
              "                continue\n"
              "            if index not in self.resent or not self.successor():\n"
              "                self.resent.add(index)\n"
              "                self.pass_on(index)")),
        ],
        # A replica that becomes the head discards its speculative updates.
        "new_head_rolls_back": [
            ('failed to pass on."""',
             ('failed to pass on."""\n'
              "        if peer > self.pid and not self.predecessor():\n"
              "            del self.history[self.stable:]")),
        ],
    },
    "commit": {
        # The coordinator counts the participants' votes, but not its own.
        "own_vote_ignored": [(" and own_vote:", ":")],
        # A server recovers from its own log, and lacks what it missed until the next transaction.
        "no_catching_up": [("up=up, history=history, ", "up=up, ")],
        # A restarted server relies on its peers, which fails after a total failure.
        "nothing_on_disk": [("load(pid, EMPTY_LOG)", "EMPTY_LOG")],
        # A participant that dies before its vote is left out of the count.
        "missing_vote_is_yes": [("self.answers.get(pid, False)", "self.answers.get(pid, True)")],
        # Termination aborts unless somebody has committed, although the dead coordinator may have.
        "committable_aborts": [("if committable:", "if False:")],
        # After a total failure, the first server to return goes on from its own log.
        "last_to_fail_not_awaited": [("return last <= {self.pid, *self.reports}", "return True")],
        # The log is written when the server is told to crash, and so never if it is killed.
        "stores_only_at_exit": [
            ("        save(self.pid, self.log)\n", ""),
            ("self.n = n", "self.n = n\n        os._exit = lambda _, end=os._exit: (save(pid, self.log), end(0))"),
        ],
        # Only memory has the pre-commit, so a total failure leaves everybody uncertain.
        "pre_commit_not_logged": [("save(self.pid, self.log)", 'save(self.pid, {**self.log, "committable": False})')],
        # A death is not stored until the next transaction, so the last to fail may wait for another server.
        "death_not_stored": [("self.record(up=[", "self.log = dict(self.log, up=[")],
        # A change shows as soon as the server has voted on it.
        "uncertain_change_shown": [('in self.log["history"] if', 'in [*self.log["history"], self.log["open"]] if')],
        # The lowest live id takes over, instead of the next.
        "lowest_id_elected": [("first = self.coordinator or 0", "first = 0")],
        # A coordinator that votes NO asks nobody, so a participant's NO is left for the next transaction.
        "veto_asks_nobody": [(" and own_vote:", ":"), ("if self.ask(", "if own_vote and self.ask(")],
        # The outcome is not named in the assignment's words.
        "ack_in_capitals": [('"ack abort"', '"ack COMMIT"')],
        # An order to vote NO is never cleared.
        "no_vote_sticks": [("        self.votes_no = False\n        return yes", "        return yes")],
        # Termination commits if all survivors are uncertain, since none of them is known to object.
        "all_uncertain_commits": [("        elif undecided:", """        elif len(undecided) == len(logs):
            self.commit(history, undecided[0]["open"])
        elif undecided:""")],
        # A participant that dies between its YES and its acknowledgement aborts the transaction.
        "death_after_yes_aborts": [
            ("        own_vote = self.vote(update)",
             "        own_vote = self.vote(update)\n        voters = self.participants()"),
            ('''            self.commit(self.log["history"], update)
            self.reply("ack commit")''', '''            self.record(committable=True)
            self.ask("crashPartialPreCommit", "pre_commit", self.log["history"], update)
            complete = voters <= set(self.answers)
            self.decide([*self.log["history"], update if complete else None])
            self.reply("ack commit" if complete else "ack abort")'''),
        ],
        # The coordinator votes against deleting a song that it does not have.
        "unknown_delete_aborts": [("own_vote = self.vote(update)", """own_vote = self.vote(update)
        if not update[1] and not dict(filter(None, self.log["history"])).get(update[0]):
            own_vote = False""")],
        # An add that comes during the wait for the last server to fail is forgotten.
        "waiting_add_dropped": [
            ("self.wait_until(self.has_last_to_fail)",
             "self.wait_until(self.has_last_to_fail)\n            self.requests.clear()"),
        ],
        # A new coordinator takes its own history for the newest, and hands it to all others.
        "coordinator_history_wins": [('max((log["history"] for log in logs), key=len)', 'self.log["history"]')],
        # What a server gets from its peers is stored only with its next step.
        "catching_up_not_stored": [("up=up, history=history, open=None, committable=False)",
                                    'up=up, open=None, committable=False)\n        self.log["history"] = history')],
    },
}

# Ways to store state that fail only if a kill strikes during a write. Each replaces `save`, and perhaps `load`.
FILE_BUGS = {
    # The only copy is emptied, and then written.
    "file_overwritten": """
def save(pid, state):
    with open(f"state-{pid}", "w") as file:
        file.write(json.dumps(state))
""",
    # The old copy is removed before the new one has its name.
    "file_removed_before_rename": """
def save(pid, state):
    with open(f"state-{pid}.new", "w") as file:
        file.write(json.dumps(state))
    if os.path.exists(f"state-{pid}"):
        os.remove(f"state-{pid}")
    os.rename(f"state-{pid}.new", f"state-{pid}")
""",
    # A record takes two writes, and recovery expects whole records.
    "half_record_not_skipped": """
def save(pid, state):
    with open(f"state-{pid}", "ab", buffering=0) as file:
        file.write(b"state ")
        file.write(json.dumps(state).encode() + b"\\n")

def load(pid, default):
    if not os.path.exists(f"state-{pid}"):
        return default
    with open(f"state-{pid}") as file:
        return json.loads(file.readlines()[-1][len("state "):])
""",
}
for _lab in ("commit", "paxos"):
    BUGS[_lab].update((bug, [("if __name__", "import json, os\n%s\nif __name__" % code)])
                      for bug, code in FILE_BUGS.items())


def read(name):
    with open(os.path.join(HERE, name)) as source:
        return source.read()


def hand_in(folder, lab, bug=None):
    """Writes a submission for `lab` into `folder`, with the bug of that name if one is given. Returns `folder`."""
    server = read(lab + ".py")
    for old, new in BUGS[lab][bug] if bug else []:
        assert server.count(old) == 1, "%s: %r is %d times in %s.py, not once" % (bug, old, server.count(old), lab)
        server = server.replace(old, new)
    # `python3` may be a version manager's script, which takes longer to start than the server.
    python = os.path.realpath(sys.executable) if sys.version_info >= (3, 8) else "python3"
    files = {
        "process": '#!/bin/sh\nexec "%s" -S %s.py "$@"\n' % (python, lab),
        "stopall": "#!/bin/sh\nrm -f state-*\n",
        "network.py": read("network.py"),
        lab + ".py": server,
    }
    if not os.path.isdir(folder):
        os.makedirs(folder)
    for name, text in files.items():
        path = os.path.join(folder, name)
        with open(path, "w") as target:
            target.write(text)
        if text.startswith("#!"):
            os.chmod(path, 0o755)
    return folder
