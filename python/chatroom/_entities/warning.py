"""A named warning, which users can accept by name in `chatroom test`. See docs/reference/warnings.md."""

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
