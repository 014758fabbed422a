"""A start for the Paxos lab: a server that decides alone, and stores nothing."""
from __future__ import annotations

import asyncio
import sys

import peers
from master_link import MasterLink, crash


class Server:
    def __init__(self, own_id: int, size: int) -> None:
        self.id = own_id
        self.size = size
        self.master = MasterLink()
        self.log: list[str] = []

    async def run(self, port: int) -> None:
        await peers.listen(self.id, self.on_peer)
        await peers.greet(self.id)
        # TODO: read the acceptor's state in state/, connect to the peers, and learn what was decided.
        await self.master.serve(port, self.on_command)

    def on_peer(self, line: str) -> None:
        """TODO: handle a line from a peer."""

    def on_command(self, verb: str, rest: str) -> None:
        if verb == "msg":
            # TODO: propose the message, and append it when it is decided, unless its id is in the log.
            message_id, word = rest.split()
            self.log.append(word)
            self.master.send(f"ack {message_id} {len(self.log) - 1}")
        elif verb == "get":
            self.master.send("chatLog " + ",".join(self.log))
        elif verb == "crash":
            crash()
        # TODO: remember the crash points.


if __name__ == "__main__":
    own_id, size, port = map(int, sys.argv[1:])
    asyncio.run(Server(own_id, size).run(port))
