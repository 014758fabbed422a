"""A warning with the name by which `chatroom test` lets a user accept it. See docs/reference/warnings.md."""

from __future__ import annotations

from typing import NamedTuple


class NamedWarning(NamedTuple):
    name: str
    # What it is about, such as a type or a field.
    subject: str
    text: str

    def encode(self) -> str:
        """Returns it as the simulator reads it."""
        return f"{self.text} [{self.name}:{self.subject}]"
