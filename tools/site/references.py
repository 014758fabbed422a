"""The pages of the reference that come from the code, as Markdown."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = os.environ.get("CHATROOM_TEST_BINARY", ROOT / "target/release/chatroom")
MODULES = ["chatroom", "chatroom.testing", "chatroom.aio", "chatroom.mypy"]
# The indented and empty lines below that heading of clap's help.
COMMANDS = re.compile(r"^Commands:\n((?: .*\n|\n)*)", re.MULTILINE)


def python() -> str:
    return "# Python API\n\n" + "".join(f"::: {module}\n\n" for module in MODULES)


def commands() -> str:
    return "# Commands\n\n" + "".join(help_sections(["chatroom"]))


def help_sections(command: list[str]) -> Iterator[str]:
    """Yields a section for a command, and for each one below it."""
    # clap's help shows the values of the variables that it reads.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CHATROOM_")}
    text = subprocess.check_output([PROGRAM, *command[1:], "--help"], env=environment, encoding="utf-8")
    level = "#" * max(2, len(command))
    yield f"{level} {' '.join(command)}\n\n```text\n{text}```\n\n"
    for listing in COMMANDS.findall(text):
        for name in re.findall(r"^  ([a-z][\w-]*)", listing, re.MULTILINE):
            if name != "help":
                yield from help_sections([*command, name])


def grid_file() -> str:
    grid = json.loads((ROOT / "docs/deploy/grid.schema.json").read_text("utf-8"))
    server = grid["properties"].pop("server")["items"]
    agent = grid["properties"].pop("agent")["additionalProperties"]
    options = grid["properties"].keys() & server["properties"].keys()
    return f"""# The grid file

The file is TOML. `chatroom grid example 3` prints one, and `chatroom grid check FILE` reports its mistakes.

## At the top

{table(grid, grid["properties"].keys() - options)}

## In each `[[server]]`

{table(server, server["properties"].keys() - options)}

## In each `[agent.NAME]`

[The guide to agents](../services/agents.md#settings) explains these settings.

{table(agent, set(agent["properties"]))}

## Options

These are options of [`chatroom serve`](commands.md#chatroom-serve). At the top of the file they apply to all servers,
and in a `[[server]]` to that one.

{table(grid, options)}
"""


def table(schema: dict[str, Any], keys: set[str]) -> str:
    rows = ["| key | value | description |", "| --- | --- | --- |"]
    for key in sorted(keys):
        field = schema["properties"][key]
        required = " (required)" if key in schema["required"] else ""
        rows.append(f"| `{key}`{required} | {values(field)} | {field.get('description', '')} |")
    return "\n".join(rows)


def values(field: dict[str, Any]) -> str:
    if "enum" in field:
        return ", ".join(f"`{value}`" for value in field["enum"])
    if "pattern" in field:
        return f"a string that matches `{field['pattern']}`"
    if "maximum" in field:
        return f"{field['minimum']} to {field['maximum']}"
    types = field["type"]
    return types if isinstance(types, str) else " or ".join(types)
