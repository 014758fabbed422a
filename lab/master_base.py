"""The master of the chat lab, which those of the other labs extend. Python 2.7 and 3.

One thread runs the script, and every wait is a poll with a deadline, so the time limit of a run holds whatever a
server or a reader does. Text stays bytes throughout: nothing here decodes what a user or a server wrote.
terminal.py has what only a person at a terminal needs.
"""
import binascii
import errno
import functools
import os
import re
import signal
import socket
import subprocess

from chatroom_lab import address_book, installed, journal, process_tree, queries, texts, timeline
from chatroom_lab.master_commands import COMMANDS, FAULTS, REQUESTS, number, parse
from chatroom_lab.master_connection import Connection, kind_of
from chatroom_lab.master_constants import (BLANKS, CONNECT_AFTER, CRASH_LIMIT, DELIVERY_LIMIT, END_LIMIT, HERE, MARK,
                                           OPTIONAL, PY2, REPLY_LIMIT, STDERR_LIMIT, STOPALL_LIMIT)
from chatroom_lab.master_errors import AlreadyReported, Disconnected, LabError, TimedOut, exit_on_io_error, names
from chatroom_lab.master_servers import ForeignServer, Process, Server, SharedNetwork, views, why_not_run
from chatroom_lab.master_signals import Signalled
from chatroom_lab.master_waits import now, pause, poll, retry_on_eintr, standard_error, write


class Master(object):
    """The state of a run, and the commands of the lab chat. lab/labs.py has the other labs."""

    name = "chat"
    commands = COMMANDS
    least_port = 10000
    identifying_verbs = ("alive", "broadcast")  # a script that uses one is of this lab
    lists_peers = True              # `alive` lists the servers that a server is linked with
    lists_addresses = True          # servers get the address book
    connect_after = CONNECT_AFTER
    paces_counts = True             # see counting.py
    without_relays = ""             # ends the error of a machine that allows none

    def __init__(self, options, signals):
        self.host = os.environ.get("CHATROOM_HOST") or "127.0.0.1"
        self.options = options
        self.foreign = options.servers != HERE      # others wrote the servers
        self.probes = not (self.foreign and options.no_probes)  # `start` and `crash` may ask `alive`
        if options.connect_after is not None or not self.foreign:
            self.connect_after = options.connect_after or 0
        self.journal = journal.Writer()
        self.timeline = timeline.Timeline()
        self.spawned = 0        # how often ./process was run
        self.signals = signals
        self.interactive = os.isatty(0) and os.isatty(1)
        self.errors = standard_error()
        self.stderr_blocked = False     # the last write to standard error timed out
        self.aborted = False    # no command can succeed any more
        # Unique even if the process id is reused while servers of an earlier run still live.
        random = binascii.hexlify(os.urandom(8)).decode("ascii")
        self.mark = "%d-%s" % (os.getpid(), random)
        self.servers = {}
        self.lost = set()       # ids of servers that have ended by themselves, and were not started again
        self.delivered_at = 0   # when the last broadcast of others' servers must have arrived
        self.relays = None      # they carry the servers' links, if those can be cut
        self.pacer = None
        self.book = address_book.AddressBook(self.host, self.base_port(), options.ports, options.id_limit)
        self.strangers = []     # connections that stay open
        self.prompt = ""        # the prompt that is shown to a person
        self.watches = {}       # on a terminal: show what servers report to `watch`
        self.n = 0              # the N of the last start
        self.at = 0             # the number of the script's line that is executed, if there is one
        self.status = 0
        self.began = now()
        self.deadline = self.began + options.timeout

    # Output

    def print_stderr(self, *texts):
        lines = [line if isinstance(line, bytes) else line.encode("utf-8") for line in texts]
        self.timeline.note(None, b"\n".join(lines), timeline.ERROR)
        data = visible(2, b"\n".join(lines))
        if self.interactive and os.isatty(2):
            from chatroom_lab import terminal
            data = terminal.coloured(terminal.RED, data)
        try:
            write(self.errors, data + b"\n",
                  now() if self.stderr_blocked else now() + STDERR_LIMIT)
            self.stderr_blocked = False
        except OSError:
            pass    # standard error is closed: only the exit status is left
        except TimedOut:
            self.stderr_blocked = True

    def fail(self, message, hint="", status=1):
        self.status = max(self.status, status)
        hint = ": ".join((["line %d" % self.at] if self.at else []) + ([hint] if hint else []))
        lines = [message] + (["  " + installed.reworded(hint)] if hint else [])
        for line in lines:
            self.journal.record(journal.ERROR, line)
        self.print_stderr(*lines)

    def report_timeout(self, how, error):   # type: (str, TimedOut) -> None
        self.at = error.at or self.at
        awaited = error.awaited and ", waiting for " + error.awaited
        self.fail("Timeout!", "%s %g s%s%s" % (how, self.options.timeout, awaited, self.partial_replies(self.servers)))

    def partial_replies(self, pids):
        """Returns the end of a hint that shows the incomplete replies of these servers."""
        return "".join(server.replies.partial_hint(names([pid]))
                       for pid, server in sorted(self.servers.items()) if pid in pids)

    def debug(self, message):
        if self.options.debug:
            self.print_stderr(("[%9.3f] " % (now() - self.began)).encode("ascii") + message)

    def note_traffic(self, pid, kind, mark, data):
        """Sees what is sent or received on a server's connection of that kind."""
        if kind == "command":
            self.timeline.traffic(pid, mark, data)

    def capture(self, pid):
        """Returns the ServerOutput for a new server, or None if it prints directly to standard error."""
        return self.timeline.capture(pid)

    # The run

    def run(self, lines):
        """Runs every command of `lines`, then ends the grid. Returns the exit status."""
        forced = True
        try:
            try:
                self.journal.record(journal.STARTED)
                self.execute_all(lines)
                forced = False
            except TimedOut as error:
                self.report_timeout("the run took more than", error)
            pause(self.journal.linger)
            self.signals.ignore()
            if self.relays and self.options.ports == address_book.PROBE:
                from chatroom_lab import links
                links.record_probe(self)
            if self.relays and self.relays.failure and not self.journal.has_failure:
                self.journal.record(journal.FAILURE, self.relays.failure)
                self.fail(self.relays.failure)
            self.journal.record(journal.STATUS, str(self.status))
        except Signalled as signalled:
            forced, self.status = True, 128 + signalled.number
        except (Exception, SystemExit) as error:
            self.journal.record(journal.FAILURE, installed.reworded("master.py failed: %r" % error))
            raise
        finally:
            try:
                self.signals.ignore()
            except Signalled as signalled:  # then it was not raised above
                forced, self.status = True, 128 + signalled.number
            self.stop(forced)
            self.end_threads()
        self.debug(b"Goodbye :)")
        return self.status

    def end_threads(self):
        """Python 2 empties all modules when it exits, and a thread that still runs then prints a
        traceback."""
        for watch in self.watches.values():
            watch.close()
        if self.relays:
            self.relays.close()

    def prepare(self):
        """Prepares the run before the first command."""

    def remove_state(self):
        """Removes the state of an earlier script that was killed. The ./stopall of others may kill every
        Python, this one too, so it only runs after the script, as in the courses."""
        if not self.foreign:
            self.stop_all()

    def parse(self, line):
        return parse(line, self.least_port)

    def make_relays(self):
        """Puts the master between the servers, so that it can cut their links."""
        try:
            from chatroom_lab import links
            self.relays = links.make_relays(self)
            if self.paces_counts:
                from chatroom_lab import counting
                self.pacer = counting.Pacer(self.relays)
        except (OSError, IOError) as error:
            if self.options.cuts is OPTIONAL:
                return
            why = "links cannot be cut here: %s" % error
            self.journal.record(journal.FAILURE, why + self.without_relays)
            self.fail(why, "this needs Linux, and root or unprivileged user namespaces" + self.without_relays)

    def note_request(self, adds_server=False):
        if self.pacer:
            self.pacer.before_request(self.linked(), self.deadline)
        for server in self.servers.values():
            if server.file_tripwire:
                from chatroom_lab import faults
                faults.arm_file_tripwire(self, server, not adds_server and self.running() == [server])
        if self.relays:
            with self.signals:
                self.relays.note_request(adds_server)

    def base_port(self):
        """Returns the link port of server 0."""
        return number(os.environ.get("CHATROOM_BASE_PORT", "").encode("utf-8"), 1, 65535) or 3000

    def environment(self):
        environment = dict(os.environ, **{MARK: self.mark})
        if self.options.debug:
            environment.setdefault("CHATROOM_LOG", "info")
        if self.name != Master.name:
            environment.update(CHATROOM_PROTOCOL=self.name, CHATROOM_FRAMING="lines")
        elif environment.get("CHATROOM_PROTOCOL") in ("chain", "commit", "ovid", "paxos", "paxos-lab"):
            del environment["CHATROOM_PROTOCOL"]    # --lab or the script's header has overruled it
        return environment

    def views(self, servers, until):
        return views(servers, until, self.listed)

    def listed(self, line):
        """Returns the ids in an answer to `alive`, or None if it is none."""
        match = re.match(br"alive ([0-9,]+)\s*\Z", line)
        return set(int(i) for i in match.group(1).split(b",") if i) if match else None

    def arguments(self, command):
        """Returns the arguments of ./process."""
        return [str(command.pid), str(command.n), str(command.port)]

    def execute_all(self, lines):
        if self.options.cuts:
            self.make_relays()
        self.prepare()
        for at, line in enumerate(lines(self), 1):
            self.at = 0 if self.interactive else at
            line = line.strip(BLANKS)
            if not line or texts.is_comment(line):
                continue
            self.debug(line[:200])
            if self.interactive:
                self.deadline = now() + self.options.timeout
            elif now() > self.deadline and line != b"exit":     # commands without a reply may never wait
                raise TimedOut()
            if not self.execute(line) or self.aborted:
                break
        self.at = 0
        self.finish()

    def execute(self, line):
        """Runs one command. Returns False after an `exit`."""
        try:
            try:
                self.signals.interruptible = True
                if self.interactive:
                    from chatroom_lab import terminal
                    if terminal.execute(self, line):
                        return True
                command = self.parse(line)
                if command.verb == "exit":
                    return False
                self.before(command)
                self.timeline.step(self.at, line)
                if self.relays:
                    from chatroom_lab import faults
                    faults.check_links(self)
                if command.verb in REQUESTS:
                    self.note_request(adds_server=command.port is not None)
                if command.verb.encode("ascii") in FAULTS:
                    from chatroom_lab import faults
                    getattr(faults, command.verb)(self, command)
                else:
                    getattr(self, command.verb)(command)
            finally:
                self.signals.interruptible = False
        except AlreadyReported:
            pass
        except LabError as error:
            self.fail(error.message, self.advice(line, error), error.status)
        except KeyboardInterrupt:
            self.print_stderr("interrupted")
        except TimedOut as error:
            if not self.interactive:
                raise
            self.report_timeout("no answer within", error)
        return True

    def advice(self, line, error):
        """Returns the hint for an error, or what may have been meant by an invalid command."""
        if not error.message.startswith((b"Invalid command: ", b"Invalid pid: ")):
            return error.hint
        if b"\r" in line:
            return "it has several lines that end with CR: save the script with the line ends of Linux"
        if line.startswith(b"#"):
            return "this comment may hide commands: save the script as UTF-8, with the line ends of Linux"
        other = labs_module().lab_of(line)
        if other not in (None, type(self)):
            return "it belongs to the lab %s: start `python3 master.py --lab %s`" % (other.name, other.name)
        odd, plain = texts.odd_character(line)
        if odd:
            try:
                self.parse(plain)
                return "the character %s does not belong in a command" % odd
            except LabError:
                pass
        from chatroom_lab import terminal
        meant = terminal.suggestion(line, self.commands)
        if meant and meant.split() != line.decode("utf-8", "replace").split():
            return "did you mean `%s`?" % meant
        return error.hint.replace("`python3 master.py --help`", "`help`") if self.interactive else error.hint

    def before(self, command):
        """Waits for what a command must not overtake."""

    def leave(self, number):
        """Ends the run as the signal `number` would."""
        raise Signalled(number)

    def sleep(self, command):
        end = max(now() + command.ms / 1000.0, self.delivered_at)
        pause(min(end, self.deadline) - now())
        if end > self.deadline:
            raise TimedOut()

    def wait_until(self, condition, until):
        """Waits for `condition()`, and returns False after `until`. A lab whose servers speak unasked
        handles that meanwhile."""
        return poll(condition, until)

    def idle(self, seconds, unless=lambda: False):
        """Makes one of the pauses of the courses' masters."""
        if not self.wait_until(unless, self.limit(seconds)) and now() >= self.deadline:
            raise TimedOut()

    def limit(self, seconds):
        return min(now() + seconds, self.deadline)

    def running(self):
        return [s for _, s in sorted(self.servers.items()) if not s.ended()]

    def awake(self):
        """Returns the running servers that are not paused."""
        return [s for s in self.running() if not s.paused]

    def connected(self, pid):
        """Returns the ids of server `pid` and of those that it can exchange messages with."""
        cuts = self.relays.blocked() if self.relays else ()
        return set(s.pid for s in self.awake()
                   if s.pid == pid or not ((pid, s.pid) in cuts or (s.pid, pid) in cuts))

    def linked(self):
        """Returns the ids of the servers that can exchange messages with a peer."""
        return [server.pid for server in self.awake() if len(self.connected(server.pid)) > 1]

    def server(self, pid, awake=True):
        """Returns the running server with that id. Raises LabError if there is none, or if it must
        be `awake` but is paused."""
        server = self.servers.get(pid)
        if server is None and pid in self.lost and self.options.fail_fast:
            raise AlreadyReported(b"Master or testcase error!")
        if server is None:
            raise LabError(b"Master or testcase error!",
                           "server %d is not running: `%d start N PORT` starts it" % (pid, pid))
        if server.ended():
            self.forget(server)
            self.lost.add(pid)
            raise LabError(b"Master or testcase error!",
                           "server %d ended unexpectedly with %s" % (pid, server.exit_status()))
        if awake and server.paused:
            raise LabError(b"Master or testcase error!",
                           "server %d is paused: `%d resume` resumes it" % (pid, pid))
        return server

    def forget(self, server):
        if server.file_tripwire:
            server.file_tripwire.close()
        server.drop("command")
        server.drop("probe")
        if self.servers.pop(server.pid, None) and server.process.returncode is not None:
            self.timeline.note(server.pid, b"./process ended with " + server.exit_status().encode("ascii"))

    # Commands

    def start(self, command):
        pid, port = command.pid, command.port
        if pid in self.servers:
            try:
                self.server(pid, awake=False)
            except LabError as error:
                self.fail(error.message, error.hint)
            else:
                raise LabError(("Invalid pid: %d" % pid).encode("ascii"),
                               "server %d is already running: crash it first" % pid)
        if self.taken(port):
            raise LabError(("Invalid port: %d" % port).encode("ascii"),
                           "something already listens on %s:%d: stop it or use another"
                           " port%s" % (self.host, port, self.another_host()))
        began = now()
        server = self.launch(command)
        unconfirmed = set()
        until = self.limit(self.options.start_limit)

        def operational():
            if server.ended():
                self.forget(server)
                self.start_failed(pid)
                raise LabError(b"Master or testcase error!",
                               "server %d ended with %s during startup: see standard error for"
                               " the reason%s"
                               % (pid, server.exit_status(), self.link_port_hint(pid)))
            try:
                server.connection("command", until)
            except socket.error:
                return False
            if not (self.lists_peers and self.probes):
                return True
            running = [s for s in self.awake() if s.pid in self.connected(pid)]
            if not unconfirmed:
                unconfirmed.update(s.pid for s in running)
            unconfirmed.intersection_update(s.pid for s in running)
            asked = [s for s in running if s.pid in unconfirmed]
            wanted = set(s.pid for s in running)
            for other, view in self.views(asked, until).items():
                if view and (wanted <= view if other == pid else pid in view):
                    unconfirmed.discard(other)
            return not unconfirmed

        if poll(operational, until):
            self.debug(("server %d operational after %.1f ms" % (pid, (now() - began) * 1000)).encode())
            return
        if now() >= self.deadline:
            raise TimedOut()
        if server.command is None:
            why = "it does not accept connections on port %d" % server.address[1]
            self.start_failed(pid)
            self.aborted = self.options.fail_fast
        elif unconfirmed == set([pid]):
            why = "it does not list every running server"
        else:
            why = "not listed by %s" % names(unconfirmed - set([pid]))
        self.fail("server %d is not operational after %g s: %s"
                  % (pid, self.connect_after + self.options.start_limit, why + self.partial_replies(unconfirmed)))

    def start_failed(self, pid):
        """Notes a server that did not start. If it was the first, the others would only fail alike."""
        self.journal.record(journal.NO_START)
        if self.spawned == 1 and pid not in self.servers:   # it has exited, and had no peer that could be late
            self.journal.record(journal.UNSAFE)
        self.lost.add(pid)
        self.aborted = self.options.fail_fast and self.spawned == 1

    def launch(self, command):
        """Runs ./process, and returns its server when it is time to connect. Servers that others wrote
        may choose their role by what they have heard from their peers until then."""
        self.compare_sizes(command)
        with self.signals:      # a server that is started must also be recorded
            server = self.servers[command.pid] = self.spawn(command)
            server.observer = functools.partial(self.note_traffic, command.pid)
        self.n = command.n
        self.lost.discard(command.pid)
        if self.connect_after:
            self.idle(self.connect_after, unless=server.ended)
        return server

    def taken(self, port):
        """Whether something listens on a port, which would be mistaken for the new server."""
        port = self.book.master_port(port)
        if any(s.address[1] == port for s in self.running()):
            return True     # also if each server has a separate network
        try:
            Connection(self.host, port, self.limit(1.0)).close()
            return True
        except socket.error:
            return False

    def another_host(self):
        """Returns advice for a port that is taken, on loopback."""
        if not self.host.startswith("127.") and self.host != "localhost":
            return ""
        other = "127.0.0.3" if self.host == "127.0.0.2" else "127.0.0.2"
        return "; CHATROOM_HOST=%s gives the grid a separate address" % other

    def link_port_hint(self, pid):
        """Returns advice for a server that did not start because its link port is taken."""
        port = self.base_port() + pid
        if not 0 < port < 65536 or self.relays or not self.taken(port):
            return ""
        return "; something listens on its link port, %s:%d%s" % (self.host, port, self.another_host())

    def compare_sizes(self, command):
        """Warns if N differs from that of the running grid."""
        others = [s for s in self.running() if s.n != command.n]
        if others:
            self.print_stderr("warning: server %d is started for a grid of %d, but %s for one of %d:"
                              " all servers of a grid need the same N"
                              % (command.pid, command.n, names(s.pid for s in others), others[0].n))

    def spawn(self, command):
        network = self.relays.network(command.pid) if self.relays else SharedNetwork()
        alone = self.relays.lock if self.relays else SharedNetwork()
        own_session = {"preexec_fn": os.setsid} if PY2 else {"start_new_session": True}
        program = os.path.join(self.options.servers, "process")
        self.spawned += 1
        mark = "%s-%d" % (self.mark, self.spawned)
        environment = dict(self.environment(), **{process_tree.MARK: mark})
        if self.lists_addresses:
            environment.update(self.book.variable(command.pid, command.n))
        command = command._replace(port=self.book.master_port(command.port))
        output = None
        try:
            output = self.capture(command.pid)
            if output:
                environment["PYTHONUNBUFFERED"] = "1"   # or a killed Python server loses what it has printed
            log = output.inlet if output else 2
            with open(os.devnull, "r+b") as null, alone, network:
                # Our sockets close on exec, so the child need not look for descriptors to close.
                process = Process(
                    self.signals,
                    self.command_line(program) + self.arguments(command),
                    stdin=null, stdout=log if self.options.debug or self.options.server_output else null, stderr=log,
                    cwd=self.folder(), env=environment, close_fds=False, **own_session)
            if self.foreign:
                return ForeignServer(command, self.host, process, network, mark)
            return Server(command, self.host, process, network)
        except OSError as error:
            if error.errno in (errno.ENOEXEC, errno.ENOENT, errno.EACCES, errno.ELOOP):     # no fault of the machine
                self.start_failed(command.pid)
            raise LabError(b"Master or testcase error!", "%s: %s" % (program, why_not_run(program, error)))
        finally:
            if output:
                os.close(output.inlet)

    def command_line(self, program):
        return texts.command_line(program) if self.foreign else [program]

    def folder(self):
        """Returns the folder in which others' programs expect to run. Ours run anywhere, and the
        environment may name files from here."""
        return self.options.servers if self.foreign else None

    def get(self, command):
        self.query(command._replace(text=b"get"))

    def query(self, command):
        self.idle(self.delivered_at - now())
        self.show(self.ask(command.pid, command.text, queries.reply_to(command.text)))

    def alive(self, command):
        self.show(self.ask(command.pid, b"alive", b"alive"))

    def show(self, reply):
        """Prints a reply unchanged, or on a terminal with its control characters escaped."""
        try:
            write(1, b"" if reply is None else visible(1, reply) + b"\n", self.deadline)
        except OSError as error:
            exit_on_io_error("print", error)

    def ask(self, pid, request, kind):
        """Returns the reply to a request. A reply of an unknown kind is reported, and None
        returned."""
        server = self.server(pid)

        until = self.limit(REPLY_LIMIT) if self.options.fail_fast else self.deadline

        def exchange(connection):
            connection.send(request + b"\n", until)
            while True:
                try:
                    line = connection.line(until)
                except TimedOut:
                    if now() >= self.deadline:
                        raise TimedOut("`%s` from server %d" % (kind.decode("ascii"), pid))
                    self.aborted = True
                    raise LabError(b"Timeout!", "server %d has not answered `%s` within %g s%s"
                                   % (pid, request.split()[0].decode("ascii"), REPLY_LIMIT, self.partial_replies([pid])))
                if connection.probed and kind_of(line) == b"alive":
                    connection.probed = False
                    continue
                if kind_of(line) == kind:
                    connection.broadcasts = []
                    return line
                # A line of another kind may refuse an earlier broadcast. If there was none, it is
                # the answer to this request.
                refused = connection.broadcasts
                hint = "expected `%s ...` from server %d" % (kind.decode("ascii"), pid)
                if refused and refused[0][0] and kind_of(line) == b"error":
                    at, verb = refused[0]
                    hint = "it refuses %s line %d" % ("a command since" if refused[1:] else "the %s in" % verb, at)
                self.fail(b"Invalid Response: " + line, hint)
                if not refused:
                    return None
                connection.broadcasts = refused[1:]

        return self.over_command(server, exchange)

    def broadcast(self, command):
        self.post(command._replace(text=b"broadcast " + command.text))

    def post(self, command):
        """Sends a command that has no reply, unless the server refuses it."""
        def exchange(connection):
            connection.send(command.text + b"\n", self.deadline)
            connection.broadcasts.append((self.at, texts.label(kind_of(command.text))))

        self.over_command(self.server(command.pid), exchange)
        if self.foreign:
            self.delivered_at = now() + DELIVERY_LIMIT

    def over_command(self, server, exchange):
        """Returns the result of `exchange` on the command connection. Reports its failure as
        LabError."""
        pid = server.pid
        try:
            return exchange(server.connection("command", self.limit(1.0)))
        except (TimedOut, KeyboardInterrupt):
            server.drop("command")      # a late reply would be taken for the next one
            raise
        except Disconnected as error:
            server.drop("command")
            poll(server.ended, self.limit(0.1))
            why = "the connection to server %d ended: %s" % (pid, error)
            if server.ended():
                self.forget(server)
                self.lost.add(pid)
                why = "server %d ended unexpectedly with %s" % (pid, server.exit_status())
            if error.partial_line:
                raise LabError(b"Invalid Response: " + error.partial_line, "the reply is incomplete: " + why)
            raise LabError(b"Master or testcase error!", why)
        except socket.error as error:
            raise LabError(b"Master or testcase error!",
                           "cannot connect to server %d on port %d: %s" % (pid, server.address[1], error))

    def kill(self, server):
        server.kill()

    def killed(self, server):
        """Handles the last lines of a server that the command `kill` has ended."""

    def crash(self, command):
        server = self.server(command.pid, awake=False)
        began = now()
        with self.signals:
            self.kill(server)
            self.forget(server)
        unaware = set(s.pid for s in self.awake() if self.lists_peers and self.probes)
        until = self.limit(CRASH_LIMIT)

        def noticed():
            asked = [s for s in self.running() if s.pid in unaware]
            unaware.intersection_update(s.pid for s in asked)
            for other, view in self.views(asked, until).items():
                if view and command.pid not in view:
                    unaware.discard(other)
            return not unaware

        if poll(noticed, until):
            self.debug(("crash of server %d noticed after %.1f ms"
                        % (command.pid, (now() - began) * 1000)).encode())
        elif now() >= self.deadline:
            raise TimedOut()
        else:
            self.fail("server %d is still listed after %g s by %s"
                      % (command.pid, CRASH_LIMIT, names(unaware)))
        if self.foreign and self.lists_peers:
            self.idle(until - now())

    # Shutdown

    def finish(self):
        """Finds servers that ended by themselves, and broadcasts that were refused since the last
        reply."""
        for pid in sorted(pid for pid in self.servers if not self.servers[pid].doomed):
            try:
                server = self.server(pid, awake=False)
                if server.command is not None and server.command.broadcasts and not server.paused:
                    self.ask(pid, b"alive", b"alive")
            except LabError as error:
                self.fail(error.message, error.hint)

    def stop(self, forced):
        """Ends every server, first by SIGTERM unless `forced`, and runs ./stopall. No signal
        interrupts this."""
        self.timeline.end_script()
        servers = self.running()
        for server in servers:
            if not forced:
                server.signal(signal.SIGTERM)
                server.signal(signal.SIGCONT)
            # A server that shuts down waits a while for its masters to leave.
            server.drop("command")
            server.drop("probe")
        if not forced:
            poll(lambda: not any(s.group_exists() for s in servers), now() + END_LIMIT)
        for server in servers:
            left = server.process.poll() is None
            if server.group_exists():
                server.kill()
            # One that was told to crash may have closed its links, but not ended yet. The courses ask
            # for no orderly shutdown: Java, for one, exits with 143.
            excused = forced or left or server.armed or self.foreign
            if not excused and server.process.poll() not in (0, -signal.SIGTERM):
                self.fail("Master or testcase error!",
                          "server %d ended with %s after SIGTERM" % (server.pid, server.exit_status()))
            self.forget(server)
        self.timeline.close()   # before ./stopall, which may kill the master
        self.stop_all()

    def stop_all(self):
        """Runs ./stopall, to end what our servers left outside their process groups.

        The one of this checkout ends only servers with our mark, since others may run its servers
        too.
        """
        program = os.path.join(self.options.servers, "stopall")
        if self.options.no_stopall or not os.access(program, os.X_OK):
            return
        try:
            with open(os.devnull, "r+b") as null:
                stopall = subprocess.Popen(self.command_line(program), stdin=null, stdout=2, close_fds=False,
                                           cwd=self.folder(), env=dict(os.environ, **{MARK: self.mark}))
        except OSError as error:
            self.fail("%s: %s" % (program, why_not_run(program, error)))
            return
        if not poll(lambda: stopall.poll() is not None, now() + STOPALL_LIMIT):
            stopall.kill()
            retry_on_eintr(stopall.wait)
            self.fail("./stopall did not end within %g s and was killed" % STOPALL_LIMIT)


def visible(number, data):
    """Returns what to write to a descriptor for `data`: on a terminal, control characters are
    escaped."""
    return texts.visible(data) if os.isatty(number) else data


def labs_module():
    """Returns lab/labs.py, which imports this file."""
    from chatroom_lab import labs
    return labs
