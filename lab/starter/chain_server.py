"""A start for the chain lab: a replica that is both head and tail."""
from __future__ import annotations

import asyncio
import sys

import peers
from master_link import MasterLink, crash


class Server:
    def __init__(self, own_id: int) -> None:
        self.id = own_id
        self.master = MasterLink()
        self.playlist: dict[str, str] = {}
        self.history: list[str] = []

    async def run(self, port: int) -> None:
        await peers.listen(self.id, self.on_peer)
        await peers.greet(self.id)
        # TODO: find the head among the lower ids, copy its history, and watch for crashes.
        await self.master.serve(port, self.on_command)

    def on_peer(self, line: str) -> None:
        """TODO: handle a line from a peer."""

    def on_command(self, verb: str, rest: str) -> None:
        if verb in ("add", "delete"):
            # TODO: pass the update on, and acknowledge it when the tail has it.
            song, _, url = rest.partition(" ")
            if verb == "add":
                self.playlist[song] = url
                self.history.append(f"<add:{song}:{url}>")
            else:
                self.playlist.pop(song, None)
                self.history.append(f"<delete:{song}>")
            self.master.send("ack commit")
        elif verb == "get":
            self.master.send("resp " + self.playlist.get(rest, "NONE"))
        elif verb == "snapshot":
            # TODO: put only stable updates into the second list, and pass the request on.
            history = "".join(self.history)
            self.master.send(f"snapshot <{history}><{history}>")
        elif verb == "crash":
            crash()
        # TODO: remember the crash points.


if __name__ == "__main__":
    own_id, port = map(int, sys.argv[1:])
    asyncio.run(Server(own_id).run(port))
