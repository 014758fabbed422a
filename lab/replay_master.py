"""A lab's master that tells the page and the terminal what it does. Python 2.7 and 3.

Until the script is over, it sends servers nothing that the lab's own master would not, since a further
question could hide the failure that the script is to show.
"""
import functools

from chatroom_lab import labs, links, texts, timeline
from chatroom_lab.master_base import Master
from chatroom_lab.master_commands import FAULTS, Command
from chatroom_lab.master_connection import kind_of
from chatroom_lab.master_constants import STDERR_LIMIT
from chatroom_lab.master_errors import Disconnected, LabError, TimedOut
from chatroom_lab.master_servers import Server
from chatroom_lab.master_signals import Signals
from chatroom_lab.master_waits import now, write
from chatroom_lab.replay_page import Page
from chatroom_lab.server_output import ServerOutput

MYPY = False
if MYPY:
    from argparse import Namespace

PACE = 0.25         # the pause before each line for our servers, which would be too fast to watch
LOG_LIMIT = 1.0     # how long a server has for its log after the script
# The request for a server's log, and the first word of the reply.
LOGS = {"chat": (b"get\n", b"messages"), "paxos": (b"get chatLog\n", b"chatLog")}


class Watched(Master):
    """Comes before a lab's master among the bases of a class."""

    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        super(Watched, self).__init__(options, signals)
        self.page = Page(self)
        self.next_line = b""
        self.verb = ""          # of the line that runs
        self.is_over = False

    def make_relays(self):      # type: () -> None
        try:
            self.relays = links.make_relays(self)
            self.relays.on_traffic = functools.partial(self.page.record, b"traffic")
        except EnvironmentError as error:
            self.print_stderr("warning: links can be neither shown nor cut here: %s" % error,
                              "  this needs Linux, and root or unprivileged user namespaces")
        if self.foreign and self.book.is_proxied:
            self.print_stderr("warning: without namespaces, links are shown only if servers use LAB_ADDRESSES")

    def prepare(self):      # type: () -> None
        if not self.options.cuts:   # the page needs relays in any case
            self.make_relays()
        self.page.begin()   # only now, since a process with threads cannot enter a user namespace
        super(Watched, self).prepare()

    def execute(self, line):    # type: (bytes) -> bool
        self.next_line = line
        return bool(super(Watched, self).execute(line))

    def before(self, command):      # type: (Command) -> None
        """Shows a line once the waits before it are over, so that it follows the replies to the last one."""
        is_partition = command.verb == self.verb and command.verb in ("cut", "heal")
        self.verb = ""
        is_holding = self.relays and self.relays.strikes.holds      # a longer hold could pass for a crash
        if not (self.foreign or is_partition or is_holding):
            self.idle(PACE)
        super(Watched, self).before(command)
        if isinstance(self, labs.Commit) and command.verb.encode("ascii") not in FAULTS + (b"sleep",):
            self.idle(self.settled_at - now())      # this lab's commands would begin with it
        self.verb = command.verb
        step = b"line %d: %s" % (self.at, self.next_line)
        self.page.update()
        self.page.record(b"step", (), step)
        self.print_line(step)
        if command.verb in ("cut", "hold") and not self.relays:
            self.aborted = True     # the rest would show another run than the script's
            raise LabError(b"links cannot be cut here", "see the warning at the start")

    def capture(self, pid):     # type: (int) -> ServerOutput
        return self.page.capture(pid)

    def spawn(self, command):   # type: (Command) -> Server
        server = super(Watched, self).spawn(command)    # type: Server
        self.page.add(server)
        return server

    def forget(self, server):   # type: (Server) -> None
        self.page.remove(server)
        super(Watched, self).forget(server)

    def note_traffic(self, pid, kind, mark, data):      # type: (int, str, bytes, bytes) -> None
        (self.note_command if mark == timeline.SENT else self.note_reply)(pid, data)

    def note_command(self, pid, line):      # type: (int, bytes) -> None
        verb, _, text = line.partition(b" ")
        if verb in (b"broadcast", b"msg", b"add", b"delete"):
            self.page.record(b"said", (pid,), text if verb == b"broadcast" else text.split()[-1])

    def note_reply(self, pid, reply):   # type: (int, bytes) -> None
        self.page.update()
        is_probe = self.is_over or kind_of(reply) in (b"alive", b"status") and self.verb != "alive"
        self.page.record(b"probe" if is_probe else b"reply", (pid,), reply)
        if not is_probe:
            self.print_line(b"    server %d: %s" % (pid, reply))

    def print_line(self, line):     # type: (bytes) -> None
        try:
            write(1, texts.visible(line) + b"\n", now() + STDERR_LIMIT)
        except (OSError, TimedOut):
            pass    # the page has it too

    def print_stderr(self, *lines):     # type: (bytes | str) -> None
        text = b"\n".join(line if isinstance(line, bytes) else line.encode("utf-8", "replace") for line in lines)
        text = text.replace(b"see standard error", b"see the page's events")    # where servers print here
        self.page.record(b"error", (), text)
        super(Watched, self).print_stderr(text)

    def stop(self, forced):     # type: (bool) -> None
        self.is_over = True
        try:
            if self.signals.ending is None:
                self.ask_logs()
                ending = b"the script has failed" if self.status else b"the script has ended"
                self.page.end(ending)
                self.print_line(ending)
        finally:
            super(Watched, self).stop(forced)

    def ask_logs(self):     # type: () -> None
        """Lets the page compare all logs, also those that the script has not read."""
        if self.name not in LOGS:
            return
        request, kind = LOGS[self.name]
        for connection in [server.command for server in self.awake() if server.command]:
            until = now() + LOG_LIMIT
            try:
                connection.send(request, until)
                while kind_of(connection.line(until)) != kind and now() < until:
                    pass
            except (Disconnected, TimedOut):
                pass    # the page keeps the log that it has


class Quiet(Master):
    """Comes after a lab's master, since every reply was printed when it came."""

    def show(self, reply):      # type: (bytes | None) -> None
        pass


def watched(lab):   # type: (type[Master]) -> type[Master]
    return type("Watched" + lab.__name__, (Watched, Quiet) if lab is Master else (Watched, lab, Quiet), {})
