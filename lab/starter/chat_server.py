"""A start for the chat lab: a server that knows of no other."""
from __future__ import annotations

import asyncio
import sys

from master_link import MasterLink


class Server:
    def __init__(self, own_id: int, size: int) -> None:
        self.id = own_id
        self.size = size
        self.master = MasterLink()
        self.log: list[str] = []

    async def run(self, port: int) -> None:
        # TODO: listen for peers, connect to them, and send heartbeats.
        await self.master.serve(port, self.on_command)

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
