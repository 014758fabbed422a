"""The connection to the master, which is the same in every lab."""
from __future__ import annotations

import asyncio
import os
from typing import Callable, NoReturn

MAX_LINE = 1 << 20  # in bytes; a longer command ends the connection


class MasterLink:
    """Receives commands and sends replies. All runs in one asyncio loop, so a server needs no locks."""

    def __init__(self) -> None:
        self.writer: asyncio.StreamWriter | None = None

    def send(self, line: str) -> None:
        """Sends a line, which is lost if the master has not connected yet."""
        if self.writer is not None:
            self.writer.write(line.encode() + b"\n")

    async def serve(self, port: int, on_command: Callable[[str, str], None],
                    on_connect: Callable[[], None] = lambda: None) -> None:
        """Calls `on_command` with the first word of each command and the rest of its line. Never returns."""

        async def read_commands(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self.writer = writer
            try:
                on_connect()
                async for line in reader:
                    verb, _, rest = line.decode().rstrip("\r\n").partition(" ")
                    on_command(verb, rest)
                    await writer.drain()
            finally:
                writer.close()

        host = os.environ.get("CHATROOM_HOST") or "127.0.0.1"
        listener = await asyncio.start_server(read_commands, host, port, limit=MAX_LINE)
        await listener.serve_forever()


def crash() -> NoReturn:
    """Ends the process at once. Whatever is still in its buffers is lost."""
    os._exit(1)
