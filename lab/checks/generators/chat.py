"""Generates the scripts of the chat lab. They need few reads, since the master probes between their steps."""
from chatroom_lab.checks.chat import HANDOUT_BYTES, HEAVY, MOST_BYTES, MOST_TEXTS, SENDS, ChatChecker
from chatroom_lab.checks.generators.base import Script
from chatroom_lab.checks.model import REPAIRS, Step

SECONDS = 40    # of the walk, with the first starts
PLAIN_TEXTS = ("@ and  @", "get alive broadcast @", "@: is 1-0 ok?")
# Each has what some protocol takes for a separator, an escape or a word of its own.
AWKWARD_TEXTS = ("@, @,,@", "@\t@", "@|1;2#3=4&5/6~7^8$9*_+!", "@ \"A\" 'B' \\n \\ %s %20 {0} [1] <C>", "1 2 @",
                 "ping @", "heartbeat 1 @", "hello 0 @ msg ack HB PING HEARTBEAT", "messages @ crash")
BARE_WORDS = ("ping", "heartbeat", "alive", "get", "0")
NONSENSE = ("GET / HTTP/1.1", "ping", "msg x y")


class ChatScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        self.chat = ChatChecker()
        Script.__init__(self, seed, self.chat)
        self.ids = []   # type: list[int]  # of the servers that may start

    def duration(self, step):   # type: (Step) -> float
        if step.verb in ("start", "sleep") or step.is_read or self.chat.comes_at_once(step):
            return Script.duration(self, step)
        return 1.5 if step.verb in REPAIRS else 1.0

    def write(self):    # type: () -> list[str]
        self.size = self.in_turn([4, 3, 5, 16, 4, 12])
        self.ids = self.shuffled(range(self.size))[:4]
        if self.size > 10:      # ids that sort differently as texts
            self.ids = self.shuffled([self.pick([0, 1]), self.pick(range(2, 10)), self.size - 1]) + [10]
        self.start(*self.ids[:self.pick([1, 2, 3, 3])])
        self.everyone("alive")
        self.talk()
        self.start(*self.ids[:3])
        if self.in_turn([True, False]):     # not always, or a mangled text would hide all other bugs
            self.odd_texts()
        moves = self.swarm([(1.5, self.crash), (2.5, self.pause), (2, self.cut), (1, self.bursts),
                            (2, self.restart), (2.5, self.hold), (0.5, self.rest), (0.7, self.outlive)])
        self.walk(moves + [(6, self.repair), (2, self.join), (0.5, self.restart)], SECONDS)
        self.repair_all()
        self.talk()
        self.everyone("get")
        # Heavy work comes last, since it loosens all later deadlines.
        self.in_turn([self.fill_link, self.odd_texts, lambda: self.fill_link(is_fatal=True),
                      self.strangers, self.bursts])()
        self.do("sleep", 500)
        return self.lines

    # Requests

    def talk(self):     # type: () -> None
        """Uses every link. After a fault, a burst comes before the servers have noticed it, and a broadcast after."""
        self.end_series()
        is_early = self.chance(0.5)
        for server in self.servers():
            if is_early:
                self.do(server, "burst", self.pick([1, 2, 3]), 0, self.word())
            else:
                self.do(server, "broadcast", self.word())

    def burst(self, server):    # type: (int) -> None
        shapes = [(10, 0), (10, HANDOUT_BYTES)]
        if not self.is_handout() and self.chat.deadlines.slack < HEAVY / 2:
            shapes = [(MOST_TEXTS, 0), (25, HANDOUT_BYTES), (15, 5000), (3, MOST_BYTES)]
        count, size = self.pick(shapes)
        self.do(server, "burst", count, size, self.word())

    def bursts(self):   # type: () -> None
        self.end_series()
        for server in self.servers()[:2]:
            self.burst(server)

    def odd_texts(self):    # type: () -> None
        self.end_series()
        forms = PLAIN_TEXTS if self.is_handout() else PLAIN_TEXTS + AWKWARD_TEXTS + BARE_WORDS
        texts = [form.replace("@", self.word()) for form in self.shuffled(forms)[:11]]
        for server in self.servers()[:1]:
            for text in texts + texts[-1:]:
                self.do(server, "broadcast", text)

    def end_series(self):   # type: () -> None
        """Keeps the broadcasts of two moves from adding up to more than may come at once."""
        if self.chat.previous.verb in SENDS:
            self.each(self.servers()[:1], "get")

    def rest(self):     # type: () -> None
        self.do("sleep", self.pick([2000, 3000, 6000]))
        self.talk()

    # Faults

    def strike(self, server):   # type: (int) -> bool
        """Ends a server, often while some server's texts are under way."""
        verbs = sorted(self.faults & {"crash", "kill"})
        if not verbs:
            return False
        self.end_series()
        if self.chance(0.25) and self.do(server, "kill after", self.pick([1, 1, 2, 3])):
            self.burst(server)
            return self.do(server, "kill")
        if self.chance(0.5):
            self.burst(self.pick([server] + self.servers()[:1]))
        return self.do(server, self.pick(verbs))

    def end(self, server):      # type: (int) -> None
        if not self.do(server, "crash"):
            self.do(server, "kill")

    def victim(self):   # type: () -> int
        """Prefers a server whose messages are stuck, so that they outlive it."""
        stuck = [sender for sender, _ in self.chat.holds] + [end for link in self.chat.cuts for end in link]
        if self.chat.paused:
            stuck += self.chat.awake()
        return self.weighted([(6 if server in stuck else 1, server) for server in sorted(self.chat.up)])

    def crash(self):    # type: () -> None
        if len(self.chat.up) > 2 and self.strike(self.victim()):
            self.talk()

    def restart(self):      # type: () -> None
        server = self.victim()
        if any(to == server for _, to in self.chat.holds):
            return
        if self.repairs():
            self.end_series()
            self.burst(server)      # a backlog, which the texts of the next life may overtake
        self.end_series()
        is_unnoticed = self.chance(0.35) and self.do(server, "kill")
        if not is_unnoticed and self.strike(server) and self.chance(0.6):
            self.talk()
        self.start(server)
        self.talk()

    def outlive(self):      # type: () -> None
        """Leaves one server alone."""
        if len(self.chat.up) > 2:
            for server in self.shuffled(sorted(self.chat.up))[1:]:
                self.strike(server)
            self.talk()
            self.join()

    def join(self):     # type: () -> None
        for server in self.shuffled(self.ids):
            if self.do(server, "start", self.size, self.port()):
                self.talk()
                return

    def pause(self):    # type: () -> None
        if len(self.servers()) > 1 and self.do(self.servers()[0], "pause"):
            self.in_silence()

    def cut(self):      # type: () -> None
        self.silence("cut")

    def hold(self):     # type: () -> None
        self.silence("hold")

    def silence(self, verb):    # type: (str) -> None
        """Cuts or holds one of a server's links, or all."""
        servers = self.servers()
        struck = [peer for peer in servers[1:self.pick([2, 2, None])] if self.do(servers[0], verb, peer)]
        if struck:
            self.in_silence()

    def in_silence(self):   # type: () -> None
        self.talk()
        self.pick([self.rest, self.restart, self.restart, self.bursts, self.repair, self.repair])()

    def repairs(self):      # type: () -> list[list[str]]
        """Returns the lines that would repair each kind of fault that is in effect."""
        kinds = [["%d resume" % server for server in self.chat.paused],
                 ["%d heal %d" % (min(link), max(link)) for link in self.chat.cuts],
                 ["%d release %d" % link for link in self.chat.holds]]
        return [sorted(lines) for lines in kinds if lines]

    def repair(self):   # type: () -> None
        if self.repairs():
            for line in self.pick(self.repairs()):
                self.do(line)
            self.talk()
        elif len(self.chat.up) < 3:
            self.join()

    def repair_all(self):   # type: () -> None
        for lines in self.repairs():
            for line in lines:
                self.do(line)
        while len(self.chat.up) < 3:
            self.start(self.pick(self.ids))

    def fill_link(self, is_fatal=False):    # type: (bool) -> None
        """Sends a silent peer more than the 4 MiB that Linux buffers for a connection. That stops the sender within
        a message, whatever its writes are, so its death leaves half of one."""
        sender, peer = self.servers()[:2]
        if self.do(sender, "cut", peer) or self.do(sender, "hold", peer) or self.do(peer, "pause"):
            for _ in range(2):
                self.do(sender, "burst", MOST_TEXTS, MOST_BYTES, self.word())
            if is_fatal:
                self.do(sender, "alive")    # or it would die before it has sent them
                self.end(sender)
            self.repair_all()
            self.do(peer if is_fatal else sender, "broadcast", self.word())

    def strangers(self):    # type: () -> None
        """Has a lower and a higher id link up with a flooded server, since either end may be the one that dials."""
        lower, server, higher = sorted(self.servers()[:3])
        if self.do(server, "stranger", self.pick(NONSENSE)):
            self.end(lower)
            self.end(higher)
            self.do(server, "flood")    # only now, or the old links would leave room for the new ones
            self.start(lower, higher)
            self.talk()
