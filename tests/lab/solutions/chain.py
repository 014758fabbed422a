"""Chain replication of a playlist. Updates go from the highest live id to the lowest, and acknowledgements back.

All replicas are linked, and a closed link is a death, so each finds its neighbours by itself.
"""
import sys

from network import MeshServer, crash


def formatted(updates):
    return "<" + "".join("<" + ":".join(update) + ">" for update in updates) + ">"


class Chain(MeshServer):
    def __init__(self, pid):
        super().__init__(pid)
        self.history = []   # ["add", song, url] and ["delete", song]
        self.stable = 0     # how many of them the tail is known to have
        self.joined = False
        self.armed = None

    def run(self, port):
        self.dial(range(self.pid))
        self.wait_until(lambda: not self.dialling)
        while self.successor() and not self.joined:
            asked = self.successor()
            self.send(asked, "join")
            self.wait_until(lambda: self.joined or self.successor() != asked)
        self.serve_master(port)
        while True:
            self.poll()

    def successor(self):
        """Returns a list of one id, or of none at the tail."""
        return sorted(peer for peer in self.links if peer < self.pid)[-1:]

    def predecessor(self):
        """Returns a list of one id, or of none at the head."""
        return sorted(peer for peer in self.links if peer > self.pid)[:1]

    def on_join(self, sender):
        self.send([sender], "history", self.history, self.stable)

    def on_history(self, sender, history, stable):
        self.history = history
        self.stable = stable
        self.joined = True

    def link_down(self, peer):
        """Repeats whatever the dead replica may have failed to pass on."""
        self.send(self.predecessor(), "ack", self.stable)
        for index in range(self.stable, len(self.history)):
            self.pass_on(index)

    def pass_on(self, index):
        if self.successor():
            self.send(self.successor(), "update", index, self.history[index])
        else:
            self.on_ack(self.pid, index + 1)

    def on_update(self, sender, index, update):
        if index < len(self.history):
            return
        if self.armed == "crashAfterReceiving":
            crash()
        self.history.append(update)
        self.pass_on(index)
        if self.armed == "crashAfterSending":
            crash()

    def on_ack(self, sender, count):
        if not self.stable < count <= len(self.history):
            return
        if not self.predecessor():
            for _ in range(self.stable, count):
                self.reply("ack commit")
        self.stable = count
        self.send(self.predecessor(), "ack", count)

    def on_snapshot(self, sender):
        self.reply("snapshot " + formatted(self.history) + formatted(self.history[:self.stable]))
        self.send(self.successor(), "snapshot")

    def arm(self, step, _):
        self.armed = step

    def do_add(self, rest):
        self.on_update(self.pid, len(self.history), ["add", *rest.split()])

    def do_delete(self, song):
        self.on_update(self.pid, len(self.history), ["delete", song])

    def do_get(self, song):
        url = "NONE"
        for update in self.history[:self.stable]:
            if update[1] == song:
                url = update[2] if update[0] == "add" else "NONE"
        self.reply("resp " + url)

    def do_snapshot(self, _):
        self.on_snapshot(self.pid)


if __name__ == "__main__":
    Chain(int(sys.argv[1])).run(int(sys.argv[2]))
