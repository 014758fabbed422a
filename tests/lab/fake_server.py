"""A stand-in for the server that can misbehave: fake_server.py ID N PORT.

Fake servers have no links. They find each other by the files HOST-ID in
FAKE_FOLDER, which hold process ids. FAKE_MODES names the servers that
misbehave, as `ID:MODE,ID:MODE`:

exit-at-start      exits at once, with status 3
no-listener        never listens
slow-start         listens after 300 ms
partial-reply      answers a get with half a line and closes
invalid-reply      answers a get with a line of an unknown kind
no-reply           never answers a get, but records it in the file .asked-ID
exit-on-get        exits with status 7 on a get
exit-after-get     exits with status 7 after it has answered a get
fail-on-sigterm    exits with status 7 on SIGTERM
refuse-broadcasts  answers every broadcast with an error
list-only-itself   reports only itself as alive
list-dead-servers  reports dead servers as alive for ever
ignore-sigterm     ignores SIGTERM
contract-only      knows the commands of the lab commit, and exits with status 9 on any other
framed             the same, and each reply follows its length
crash-late         like contract-only, and exits with status 7 on SIGTERM
ignore-crash       ignores the command `crash` of the later labs
ack-again          acknowledges a message of the lab paxos once it has come twice
ack-with-peer      acknowledges the messages of the lab paxos once another server runs
"""
import os
import select
import signal
import socket
import sys
import time


def listed(folder, host, with_dead):
    """Returns the ids of this host's fake servers: those that are alive, or all
    that ever ran."""
    ids = []
    for name in os.listdir(folder):
        if name.rsplit("-", 1)[0] != host:
            continue
        with open(os.path.join(folder, name)) as source:
            text = source.read()
        try:
            if not with_dead:
                os.kill(int(text), 0)
        except (OSError, ValueError):
            continue
        ids.append(int(name.rsplit("-", 1)[1]))
    return sorted(ids)


class Fake(object):
    def __init__(self, pid, mode, folder, host):
        self.pid, self.mode, self.folder, self.host = pid, mode, folder, host
        self.log = []
        self.watchers = []
        self.waiting = []
        self.songs = {}

    def reply(self, line):
        """Returns the reply, and whether to close the connection after it."""
        if line.startswith(b"broadcast "):
            if self.mode == "refuse-broadcasts":
                return b"error not today\n", False
            self.log.append(line[len(b"broadcast "):])
            for watcher in self.watchers:
                watcher.sendall(("delivered %d " % self.pid).encode("ascii") + self.log[-1] + b"\n")
            return b"", False
        if line.startswith(b"msg "):
            self.log.append(line)
            if self.mode == "ack-again" and self.log.count(line) < 2:
                return b"", False
            self.waiting.append(b"ack " + line.split()[1] + b" 0\n")
            return self.acknowledge(), False
        if self.mode in ("contract-only", "framed", "crash-late"):
            answer = self.change(line.split())
            return (str(len(answer)).encode("ascii") + b"-" + answer if answer and self.mode == "framed"
                    else answer and answer + b"\n"), False
        if line.startswith(b"add "):
            return b"ack commit\n", False
        if line == b"crash":
            if self.mode != "ignore-crash":
                os._exit(0)
            return b"", False
        if line == b"get chatLog":
            return b"chatLog " + b",".join(line.split()[2] for line in self.log) + b"\n", False
        if line == b"alive":
            ids = [self.pid]
            if self.mode != "list-only-itself":
                ids = listed(self.folder, self.host, self.mode == "list-dead-servers")
            return ("alive " + ",".join(map(str, ids)) + "\n").encode("ascii"), False
        if self.mode == "exit-on-get":
            os._exit(7)
        if self.mode == "no-reply":
            open(os.path.join(self.folder, ".asked-%d" % self.pid), "w").close()
        answers = {"partial-reply": (b"messages ha", True), "invalid-reply": (b"what?\n", False),
                   "no-reply": (b"", False)}
        return answers.get(self.mode, (b"messages " + b",".join(self.log) + b"\n", False))

    def change(self, words):
        """Returns the reply of a playlist that has only one server."""
        if words[0] in (b"add", b"delete"):
            self.songs[words[1]] = words[2] if words[0] == b"add" else b"NONE"
            return b"ack commit"
        if words[0] == b"get":
            return b"resp " + self.songs.get(words[1], b"NONE")
        if words[0].startswith(b"crashAfter"):
            return b""
        os._exit(0 if words[0] == b"crash" else 9)

    def acknowledge(self):
        """Returns the acknowledgements that may go out."""
        if self.mode == "ack-with-peer" and len(listed(self.folder, self.host, False)) < 2:
            return b""
        ready, self.waiting = self.waiting, []
        return b"".join(ready)

    def serve(self, listener):
        rests = {}
        while True:
            for sock in rests if self.waiting else []:
                sock.sendall(self.acknowledge())
            for sock in select.select([listener] + list(rests), [], [], 0.01 if self.waiting else None)[0]:
                if sock is listener:
                    rests[listener.accept()[0]] = b""
                    continue
                try:
                    data = sock.recv(1 << 20)
                except socket.error:
                    data = b""
                lines = (rests[sock] + data).split(b"\n")
                rests[sock] = lines.pop()
                close = not data
                for line in lines:
                    if line == b"watch":
                        self.watchers.append(sock)
                        continue
                    answer, last = self.reply(line)
                    sock.sendall(answer)
                    if self.mode == "exit-after-get" and line == b"get":
                        os._exit(7)
                    close = close or last
                if close:
                    if sock in self.watchers:
                        self.watchers.remove(sock)
                    del rests[sock]
                    sock.close()


def main():
    pid, port = int(sys.argv[1]), int(sys.argv[3])
    folder, host = os.environ["FAKE_FOLDER"], os.environ["CHATROOM_HOST"]
    modes = dict(pair.split(":") for pair in os.environ.get("FAKE_MODES", "").split(",") if pair)
    mode = modes.get(str(pid))
    if mode == "exit-at-start":
        sys.exit(3)
    if mode == "ignore-sigterm":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    if mode in ("fail-on-sigterm", "crash-late"):
        signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
    if mode == "slow-start":
        time.sleep(0.3)
    # Renamed into place, so that readers find the whole number or no file.
    whole, part = os.path.join(folder, "%s-%d" % (host, pid)), os.path.join(folder, ".%s-%d" % (host, pid))
    with open(part, "w") as out:
        out.write(str(os.getpid()))
    os.rename(part, whole)
    if mode == "no-listener":
        time.sleep(60)
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind((host, port))
    listener.listen(16)
    Fake(pid, mode, folder, host).serve(listener)


if __name__ == "__main__":
    main()
