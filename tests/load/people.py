#!/usr/bin/env python3
"""Ten people in one room over five servers, while servers are killed and stopped.

    ./build && tests/load/people.py [SECONDS]

Two use the page, three a terminal or a pipe, three irssi, and two WeeChat, each with several servers
to choose from. Everybody must see every message once, in the order in which its sender sent it.
What is said when a server dies must reach all others within two seconds.

Needs Debian's packages irssi, weechat-headless, weechat-plugins, tmux, chromium and
chromium-driver."""

import collections
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests/browser"), str(ROOT / "tests/support/kit")]
from driver import Browser  # noqa: E402
from kit import HOSTS, Servers, until  # noqa: E402

BINARY = os.environ.get("CHATROOM", str(ROOT / "target/release/chatroom"))
SECONDS = float(sys.argv[1]) if len(sys.argv) > 1 else 300
# The address of the gateways.
HOST = next(HOSTS)
SERVERS = 5
# The pause between two messages, and between two failures of servers, in seconds.
MESSAGE_INTERVAL, FAULT_INTERVAL = 0.2, 6
# How long a server is away, in seconds.
DOWNTIME = 3
# How soon after a server's crash everybody receives everybody's messages, in seconds.
MAX_RECOVERY = 2
# A message: its sender, and its number.
SAID = re.compile(r"\b([a-z]{3})-(\d+)\.")


class Person:
    """A person's client, and what it showed."""

    def __init__(self, name):
        self.name, self.count, self.errors = name, 0, []
        self.seen, self.last = {}, collections.Counter()

    def send_next(self):
        self.count += 1
        text = "%s-%d." % (self.name, self.count)
        self.say(text)
        return text

    def record(self, text):
        """Records a message that is new on the screen."""
        sender, number = SAID.fullmatch(text).groups()
        if text in self.seen:
            self.errors.append("%s twice" % text)
        elif int(number) < self.last[sender]:
            self.errors.append("%s behind %s-%d." % (text, sender, self.last[sender]))
        self.seen.setdefault(text, time.monotonic())
        self.last[sender] = max(self.last[sender], int(number))


class LogFileClient(Person):
    """A client that writes what it shows to a file."""

    def __init__(self, name, log):
        super().__init__(name)
        self.log, self.file, self.rest = log, None, ""

    def read_output(self):
        if not self.file:
            if not self.log.exists():
                return
            self.file = self.log.open(encoding="utf-8")
        *lines, self.rest = (self.rest + self.file.read()).split("\n")
        for line in lines:
            for found in SAID.finditer(line):
                self.record(found.group())


class ScreenClient(Person):
    """A client whose output can only be read from the screen."""

    def read_output(self):
        texts = [found.group() for found in SAID.finditer(self.screen())]
        for text, count in collections.Counter(texts).items():
            if count > 1 and "%s twice" % text not in self.errors:
                self.errors.append("%s twice" % text)
        for text in texts:
            if text not in self.seen:
                self.record(text)


class Tmux:
    """Terminals in a private tmux server."""

    def __init__(self):
        self.base = ["tmux", "-L", "crowd-%d" % os.getpid(), "-f", "/dev/null"]

    def run(self, *words):
        return subprocess.run([*self.base, *words], check=True, capture_output=True, text=True).stdout

    def open(self, name, *command):
        self.run("new-session", "-d", "-s", name, "-x", "120", "-y", "100", *command)

    def type(self, name, text):
        self.run("send-keys", "-t", name, "-l", text)
        self.run("send-keys", "-t", name, "Enter")


class Terminal(ScreenClient):
    def __init__(self, name, tmux, servers):
        super().__init__(name)
        self.tmux = tmux
        tmux.open(name, BINARY, "chat", "--as", name, *servers)

    def say(self, text):
        self.tmux.type(self.name, text)

    def screen(self):
        return self.tmux.run("capture-pane", "-p", "-t", self.name)


class Page(ScreenClient):
    def __init__(self, name, address, server):
        super().__init__(name)
        self.browser = Browser().__enter__()
        self.browser.open(address)
        self.browser.until("return document.body.dataset.ready", "the page is ready")
        self.browser.click("#servers button:nth-child(%d)" % (server + 1))
        self.browser.click("#tab-chat")
        self.browser.until("return document.getElementById('people').textContent.includes('guest')", "they are here")
        self.browser.run("const name = document.getElementById('my-name'); name.value = '%s'; name.dispatchEvent(new Event('change'))" % name)

    def say(self, text):
        self.browser.run("document.getElementById('my-words').value = '%s'; document.getElementById('tell').requestSubmit()" % text)

    def screen(self):
        return self.browser.run("return [...document.querySelectorAll('#lines .said')].slice(-100).map((line) => line.textContent).join('\\n')")


class Pipe(LogFileClient):
    def __init__(self, name, folder, servers):
        super().__init__(name, folder / name)
        self.process = subprocess.Popen([BINARY, "chat", "--as", name, *servers], stdin=subprocess.PIPE,
                                        stdout=self.log.open("w"), text=True)

    def say(self, text):
        self.process.stdin.write(text + "\n")
        self.process.stdin.flush()


class Irssi(LogFileClient):
    CONFIG = """
servers = ( { address = "%(host)s"; chatnet = "grid"; port = "%(port)d"; autoconnect = "yes"; } );
chatnets = { grid = { type = "IRC"; nick = "%(name)s"; }; };
channels = ( { name = "#lobby"; chatnet = "grid"; autojoin = "yes"; } );
settings = {
  "irc/core" = { cmd_queue_speed = "10msec"; };
  "fe-common/core" = { autolog = "yes"; autolog_path = "%(log)s"; };
};
"""

    def __init__(self, name, folder, tmux, port):
        super().__init__(name, folder / name)
        self.tmux = tmux
        home = folder / (name + "-home")
        home.mkdir()
        (home / "config").write_text(self.CONFIG % {"host": HOST, "port": port, "name": name, "log": self.log})
        tmux.open(name, "irssi", "--home", str(home))

    def say(self, text):
        self.tmux.type(self.name, "/msg #lobby " + text)


class WeeChat(LogFileClient):
    def __init__(self, name, folder, port):
        super().__init__(name, folder / ("%s.#lobby" % name))
        home = folder / (name + "-home")
        commands = [
            "/set logger.file.flush_delay 0", "/set logger.file.path %s" % folder, "/set logger.file.mask $name",
            "/set irc.server_default.anti_flood_prio_high 0", "/server add %s %s/%d -notls -nicks=%s -autojoin=#lobby" % (name, HOST, port, name),
            "/connect %s" % name,
        ]
        self.process = subprocess.Popen(["weechat-headless", "-d", str(home), "-r", ";".join(commands)],
                                        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.home = home

    def say(self, text):
        fifo = next(self.home.rglob("weechat_fifo_*"))
        fifo.write_text("irc.%s.#lobby *%s\n" % (self.name, text))


class Crowd:
    """The servers, the gateways in front of them, and the people."""

    def __init__(self, grid):
        self.grid, self.folder, self.processes, self.people = grid, grid.folder, [], []
        self.tmux = Tmux()
        grid.write('log = "error"')
        grid.start_all()

    def start(self, *command, **options):
        self.processes.append(subprocess.Popen(command, **options))
        return self.processes[-1]

    def start_clients(self):
        def around(first):
            return self.grid.addresses[first:] + self.grid.addresses[:first]

        folder, tmux = self.folder, self.tmux
        for gateway in range(3):
            self.start(BINARY, "irc", "--listen", "%s:%d" % (HOST, 6660 + gateway), "--log", "error", *around(gateway + 1))
        up = self.start(BINARY, "up", "--grid", self.grid.file, stdout=subprocess.PIPE, text=True)
        address = next(line.strip() for line in up.stdout if "http://" in line)
        eve = Pipe("eve", folder, around(4))
        self.processes.append(eve.process)
        make = [
            lambda: Page("ann", address, 0), lambda: Page("amy", address, 3),
            lambda: Terminal("bob", tmux, around(1)), lambda: Terminal("ben", tmux, around(2)),
            lambda: Irssi("cat", folder, tmux, 6660), lambda: Irssi("cem", folder, tmux, 6661), lambda: Irssi("cid", folder, tmux, 6662),
            lambda: WeeChat("dan", folder, 6660), lambda: WeeChat("dee", folder, 6661),
        ]
        self.people = [eve]
        for one in make:
            self.people.append(one())
            self.await_joined(self.people[-1].name)
        self.processes += [one.process for one in self.people if isinstance(one, WeeChat)]

    def await_joined(self, name):
        until(lambda: re.search(r"\b%s\b" % name, (self.folder / "eve").read_text()), "%s joins" % name)

    def end(self):
        for one in self.people:
            if isinstance(one, Page):
                one.browser.__exit__()
        subprocess.run([*self.tmux.base, "kill-server"], capture_output=True, check=False)
        for process in self.processes:
            process.kill()
            process.wait()

    def read_output(self, screens):
        for one in self.people:
            if screens or isinstance(one, LogFileClient):
                one.read_output()

    def run(self):
        """Lets them talk. Returns when each message was said, and when servers died."""
        said, crashes = {}, []
        begin = time.monotonic()
        next_said, next_look, next_fault, pending_restore, turn, faults = begin, begin, begin + 3, None, 0, 0

        def send_next(who):
            said[who.send_next()] = time.monotonic()

        while time.monotonic() < begin + SECONDS or pending_restore:
            now = time.monotonic()
            if pending_restore and now >= pending_restore[0]:
                pending_restore[1]()
                pending_restore = None
            if now >= next_fault and now < begin + SECONDS - DOWNTIME:
                id = faults // 2 * 2 % SERVERS
                server = self.grid.processes[id]
                if faults % 2 == 0:
                    self.grid.kill(id)
                    crashes.append(now)
                    pending_restore = (now + DOWNTIME, lambda id=id: self.grid.start(id))
                    for one in self.people:
                        send_next(one)
                else:
                    server.send_signal(signal.SIGSTOP)
                    pending_restore = (now + DOWNTIME, lambda server=server: server.send_signal(signal.SIGCONT))
                faults += 1
                next_fault += FAULT_INTERVAL
            if now >= next_said:
                send_next(self.people[turn % len(self.people)])
                turn += 1
                next_said += MESSAGE_INTERVAL
            self.read_output(now >= next_look)
            if now >= next_look:
                next_look = now + 0.25
            time.sleep(0.02)
        end = time.monotonic() + 10
        while time.monotonic() < end and any(len(one.seen) < len(said) for one in self.people):
            self.read_output(True)
            time.sleep(0.1)
        return said, crashes, faults

    def judge(self, said, crashes):
        """Prints how it went for each person. Returns whether all went well."""
        is_well = True
        for one in self.people:
            missing = [text for text in said if text not in one.seen]
            waits = [one.seen[text] - crash for crash in crashes for text, at in said.items()
                     if crash <= at < crash + 1 and text in one.seen]
            slowest = max(waits, default=0)
            print("%-8s %s  received %d of %d, %d errors, slowest after a crash %.2f s" % (
                type(one).__name__, one.name, len(said) - len(missing), len(said), len(one.errors), slowest))
            for line in one.errors[:5] + ["%s missing" % text for text in missing[:5]]:
                print("    " + line)
            is_well &= not missing and not one.errors and slowest <= MAX_RECOVERY
        return is_well


def main():
    missing = [name for name in ["irssi", "weechat-headless", "tmux", "chromedriver"] if not shutil.which(name)]
    if missing:
        sys.exit("people.py: not installed: %s" % ", ".join(missing))
    for name in [name for name in os.environ if name.startswith("CHATROOM_")]:
        del os.environ[name]
    with Servers(SERVERS, BINARY) as grid:
        crowd = Crowd(grid)
        try:
            crowd.start_clients()
            said, crashes, faults = crowd.run()
            is_well = crowd.judge(said, crashes)
        finally:
            crowd.end()
    print("%d messages; %d crashes, %d pauses" % (len(said), len(crashes), faults - len(crashes)))
    sys.exit(not is_well)


if __name__ == "__main__":
    main()
