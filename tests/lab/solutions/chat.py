"""The chat room: FIFO broadcast, and a failure detector with heartbeats.

A silent peer is left out of `alive`, but keeps its link, so a wrong suspicion loses no message.
"""
import sys
import time

from network import MeshServer

SUSPICION = 0.95


class Chat(MeshServer):
    def __init__(self, pid):
        super().__init__(pid)
        self.log = []
        self.heard = {}     # peer: the time of its last heartbeat

    def run(self, port):
        self.serve_master(port)
        self.run_every_tick(self.tick)

    def tick(self):
        self.dial(range(self.pid))
        self.send(self.links, "ping")

    def is_alive(self, peer):
        return time.monotonic() - self.heard[peer] < SUSPICION

    def link_up(self, peer):
        self.heard[peer] = time.monotonic()

    def on_ping(self, sender):
        self.heard[sender] = time.monotonic()

    def on_msg(self, sender, text):
        self.log.append(text)

    def do_broadcast(self, text):
        self.log.append(text)
        self.send(self.links, "msg", text)

    def do_get(self, _):
        self.reply("messages " + ",".join(self.log))

    def do_alive(self, _):
        alive = sorted([self.pid, *filter(self.is_alive, self.links)])
        self.reply("alive " + ",".join(map(str, alive)))


if __name__ == "__main__":
    Chat(int(sys.argv[1])).run(int(sys.argv[3]))
