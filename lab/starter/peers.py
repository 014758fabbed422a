"""Where the servers find each other, and a first message between them."""
from __future__ import annotations

import asyncio
import contextlib
import os
from typing import Callable

from master_link import MAX_LINE


def address(server_id: int) -> tuple[str, int]:
    """Returns where to reach a peer or, for this server's own id, where to listen.

    Each server may get other addresses, so messages must name servers by their ids.
    """
    host, _, port = os.environ["LAB_ADDRESSES"].split(",")[server_id].rpartition(":")
    return host.strip("[]"), int(port)


async def listen(own_id: int, on_line: Callable[[str], None]) -> None:
    """From now on, calls `on_line` with each complete line that arrives at this server's address."""

    async def read_lines(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            async for line in reader:
                if line.endswith(b"\n"):
                    on_line(line[:-1].decode(errors="replace"))

    await asyncio.start_server(read_lines, *address(own_id), limit=MAX_LINE)


async def greet(own_id: int) -> None:
    """Sends one line to each running peer with a lower id. TODO: replace this with your own links."""
    for peer in range(own_id):
        # A peer that is down refuses the connection, and one behind a cut does not answer.
        with contextlib.suppress(OSError, asyncio.TimeoutError):
            _, writer = await asyncio.wait_for(asyncio.open_connection(*address(peer)), 0.2)
            writer.write(f"hello {own_id}\n".encode())
            writer.close()
