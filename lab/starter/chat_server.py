"""A start for the chat lab: a server that ignores its peers."""
from __future__ import annotations

import asyncio
import sys

import peers
from master_link import MasterLink


class Server:
    def __init__(self, own_id: int, size: int) -> None:
        self.id = own_id
        self.size = size
        self.master = MasterLink()
        self.log: list[str] = []

    async def run(self, port: int) -> None:
        await peers.listen(self.id, self.on_peer)
        await peers.greet(self.id)
        # TODO: connect to the peers, and send heartbeats.
        await self.master.serve(port, self.on_command)

    def on_peer(self, line: str) -> None:
        """TODO: handle a line from a peer."""

    def on_command(self, verb: str, rest: str) -> None:
        if verb == "broadcast":
            # TODO: send the text to every peer that is alive.
            self.log.append(rest)
        elif verb == "get":
            self.master.send("messages " + ",".join(self.log))
        elif verb == "alive":
            # TODO: add the peers that you have heard from lately.
            self.master.send(f"alive {self.id}")


if __name__ == "__main__":
    own_id, size, port = map(int, sys.argv[1:])
    asyncio.run(Server(own_id, size).run(port))
