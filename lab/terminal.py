# -*- coding: utf-8 -*-
"""What master.py needs only for a person at a terminal.

The prompt with its history, Tab and Ctrl-C, suggestions for mistyped commands, the reports of
watched servers, and colours. Python 2.7 and 3, as master.py.
readline is used if Python has it.
"""
from __future__ import print_function

import difflib
import os
import re
import signal
import socket
import sys
import threading

from chatroom_lab.texts import visible

try:
    import readline
except ImportError:
    readline = None

PY2 = sys.version_info[0] == 2
HISTORY = "~/.chatroom_history"
WORDS = ("sleep", "exit", "help")
COMMANDS = """\
  ID watch            show the events of server ID as they happen; a second `watch` stops that
"""
RED, CYAN, PLAIN = b"\x1b[31m", b"\x1b[36m", b"\x1b[0m"
CLEAR_LINE = b"\r\x1b[K"
# Names of our commands in other programs.
SYNONYMS = {"quit": "exit", "q": "exit", "bye": "exit", "stop": "pause", "delay": "hold", "?": "help",
            "say": "broadcast", "send": "broadcast", "log": "get", "wait": "sleep", "continue": "resume",
            "disconnect": "cut", "partition": "cut", "connect": "heal"}


def colours():
    return os.environ.get("TERM", "dumb") != "dumb" and not os.environ.get("NO_COLOR")


def coloured(colour, data):
    return colour + data + PLAIN if colours() else data


def verbs(commands):
    """Returns the verbs of a help text, in its order, each with its arguments."""
    found = []
    for line in commands.splitlines():
        head = re.match(r"  (?:ID|-1) (.*?)(?:  .*)?$", line)
        for each in head.group(1).split(", ") if head else []:
            verb, _, more = each.partition(" ")
            if verb not in dict(found):
                found.append((verb, more))
    return found


def suggestion(line, commands):
    """Returns the command of this help text that a line was probably meant to be, as text, or an
    empty text."""
    known = dict(verbs(commands + COMMANDS))
    words = line.decode("utf-8", "replace").split()
    # The verb follows the id, or precedes it, as in `get 0`.
    at = 1 if len(words) > 1 and words[0].lstrip("-").isdigit() else 0
    verb = words[at]
    if verb not in known and verb not in WORDS:
        meant = SYNONYMS.get(verb.lower())
        verb = meant if meant in known or meant in WORDS else nearest(verb, list(known) + list(WORDS))
    if verb is None:
        return u""
    if verb in WORDS:
        return u"sleep MS" if verb == "sleep" else verb
    # The given numbers go where numbers are expected.
    given = [word for word in words[:at] + words[at + 1:] if word.isdigit()]
    fields = ["ID", verb] + known[verb].split()
    for place, field in enumerate(fields):
        if field in ("ID", "N", "PORT") and given:
            fields[place] = given.pop(0)
    return u" ".join(fields)


def nearest(word, known):
    """Returns the word that is most similar to this one, or None if none is similar enough."""
    lower = dict((each.lower(), each) for each in sorted(known))
    return lower.get((difflib.get_close_matches(word.lower(), sorted(lower), 1) or [None])[0])


def completions(before, word, n, running, commands):
    """Returns what can complete `word`, which is typed in part, after the words `before`.

    `n` is the grid's size, or 0 if it is not known yet; `running` has the ids of running servers.
    """
    known = verbs(commands + COMMANDS)
    if not before:
        found = ["%d " % pid for pid in range(max(n, 1))] + ["sleep ", "exit", "help"]
    elif len(before) == 1 and before[0].isdigit():
        found = [verb + (" " if more else "") for verb, more in known
                 if (verb == "start") != (int(before[0]) in running)]
    elif len(before) == 2 and before[1] == "start":
        found = ["%d " % n] if n else []
    elif len(before) == 3 and before[1] == "start" and before[0].isdigit():
        found = ["%d" % (10000 + int(before[0]))] if int(before[0]) <= 55535 else []
    elif before[1:] == ["kill"]:
        found = ["after ", "writing"]
    elif len(before) == 2 and dict(known).get(before[1], "").startswith("ID"):
        found = ["%d" % pid for pid in running if str(pid) != before[0]]
    else:
        found = []
    return [each for each in found if each.startswith(word)]


def execute(master, line):
    """Runs a command that exists only on a terminal. Returns False if this is none."""
    from chatroom_lab.master_waits import write
    if line == b"help":
        write(1, (master.commands + COMMANDS).encode("ascii"), master.deadline)
        return True
    match = re.match(br"([0-9]{1,9})\s+watch\Z", line)
    if match is None:
        return False
    server = master.server(int(match.group(1)))
    if server.pid in master.watches and not master.watches[server.pid].ended:
        master.watches.pop(server.pid).close()
    else:
        master.watches[server.pid] = Watch(master, server)
    return True


class Watch(object):
    """Shows what one server reports to `watch`, above the line that is being typed."""

    def __init__(self, master, server):
        from chatroom_lab.master_connection import Connection
        self.master, self.pid = master, server.pid
        self.ended = False
        with server.network:
            self.connection = Connection(server.address[0], server.address[1], master.limit(1.0))
        self.connection.socket.setblocking(True)
        self.connection.socket.sendall(b"watch\n")
        self.thread = threading.Thread(target=self.listen)
        self.thread.daemon = True
        self.thread.start()

    def close(self):
        """Ends the watch, and waits for its thread, unless a stopped terminal holds that up."""
        from chatroom_lab.master_constants import END_LIMIT
        self.ended = True
        try:
            self.connection.socket.shutdown(socket.SHUT_RDWR)
        except socket.error:
            pass    # the server has ended the connection
        self.thread.join(END_LIMIT)

    def listen(self):
        rest = b""
        while True:
            try:
                data = self.connection.socket.recv(65536)
            except socket.error:
                data = b""
            if not data:
                break
            lines = (rest + data).split(b"\n")
            rest = lines.pop()
            self.show(lines)
        if not self.ended:
            self.ended = True
            self.show([b"the connection ended"])
        self.connection.socket.close()

    def show(self, lines):
        text = b"\n".join(("server %d: " % self.pid).encode("ascii") + visible(line) for line in lines)
        prompt = self.master.prompt
        typed = b""
        if prompt and readline:
            typed = readline.get_line_buffer()
            typed = typed if isinstance(typed, bytes) else typed.encode("utf-8", "surrogateescape")
        clear = CLEAR_LINE if colours() else b"\n" if prompt else b""
        os.write(1, clear + coloured(CYAN, text) + b"\n" + prompt.encode("ascii") + typed)


def typed_lines(master):
    """Yields the lines of a user, with a prompt and a history."""
    if readline:
        prepare(master)
    path = os.path.expanduser(HISTORY)
    try:
        if readline:
            readline.set_history_length(1000)
            readline.read_history_file(path)
    except (IOError, OSError):
        pass    # there is no history yet
    try:
        cleared = False     # by Ctrl-C, with no line entered since
        while True:
            try:
                line = ask(master, "> ")
                cleared = False
            except EOFError:
                print()
                return
            except UnicodeDecodeError:
                master.fail("Invalid command: not in the terminal's encoding, %s" % sys.stdin.encoding)
                continue
            except KeyboardInterrupt:
                print()
                half = master.signals.typed
                if half or half is None and not cleared:
                    # Without readline it is unknown whether a line was begun.
                    cleared = True
                    if half is None:
                        print("Ctrl-C again or `exit` ends the session")
                    continue
                cleared = False
                if confirm_end(master):
                    master.leave(signal.SIGINT)
                continue
            yield line
    finally:
        try:
            if readline:
                readline.write_history_file(path)
        except (IOError, OSError):
            pass    # the session works without a history


def ask(master, prompt):
    """Returns one line, as bytes. Ctrl-C raises KeyboardInterrupt, Ctrl-D EOFError."""
    signals = master.signals
    master.prompt = prompt
    try:
        signals.interruptible = True
        line = raw_input(prompt) if PY2 else input(prompt)     # noqa: F821
    finally:
        signals.interruptible = False
        master.prompt = ""
    return line if PY2 else line.encode(sys.stdin.encoding, "surrogateescape")


def confirm_end(master):
    """Whether to end the session. Asks for confirmation while a grid runs."""
    count = len(master.running())
    if not count:
        return True
    try:
        answer = ask(master, "End the grid of %d server%s? [y/N] " % (count, "s"[count == 1:]))
    except (EOFError, KeyboardInterrupt):
        print()
        return True
    except UnicodeDecodeError:
        return False
    if readline and answer.strip() and readline.get_current_history_length():
        readline.remove_history_item(readline.get_current_history_length() - 1)
    return answer.strip().lower() in (b"y", b"yes")


def prepare(master):
    """Sets up completion by readline, and lets Ctrl-C see what is being typed."""
    found = []

    def complete(word, state):
        if state == 0:
            before = readline.get_line_buffer()[:readline.get_begidx()].split()
            running = [server.pid for server in master.running()]
            found[:] = completions(before, word, master.n, running, master.commands)
        return found[state] if state < len(found) else None

    readline.set_completer(complete)
    readline.set_completer_delims(" \t")
    libedit = "libedit" in (readline.__doc__ or "")
    readline.parse_and_bind("bind ^I rl_complete" if libedit else "tab: complete")
    master.signals.half_typed = readline.get_line_buffer
