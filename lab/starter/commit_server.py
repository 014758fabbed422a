"""A start for the commit lab: a server that decides alone, and stores nothing."""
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
        self.playlist: dict[str, str] = {}

    async def run(self, port: int) -> None:
        await peers.listen(self.id, self.on_peer)
        await peers.greet(self.id)
        # TODO: read this server's log in state/, connect to the peers, and recover.
        await self.master.serve(port, self.on_command, self.announce)

    def announce(self) -> None:
        # TODO: only the coordinator says this, and it also does so when it has been elected.
        self.master.send(f"coordinator {self.id}")

    def on_peer(self, line: str) -> None:
        """TODO: handle a line from a peer."""

    def on_command(self, verb: str, rest: str) -> None:
        if verb in ("add", "delete"):
            # TODO: run three-phase commit, and change the playlist only if all vote YES.
            song, _, url = rest.partition(" ")
            if verb == "add":
                self.playlist[song] = url
            else:
                self.playlist.pop(song, None)
            self.master.send("ack commit")
        elif verb == "get":
            self.master.send("resp " + self.playlist.get(rest, "NONE"))
        elif verb == "crash":
            crash()
        # TODO: remember `vote NO` and the crash points for the next transaction.


if __name__ == "__main__":
    own_id, size, port = map(int, sys.argv[1:])
    asyncio.run(Server(own_id, size).run(port))
