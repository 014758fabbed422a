#!/usr/bin/env python3
"""Grades the chat lab as grading.py does, but waits for conditions where the lab allows a fixed time.

    python3 tests/lab/untimed.py [OPTIONS OF grading.py]

The lab gives a server 3 s to start, 1 s to detect a crash, and a script's `sleep` to deliver a message. A busy
machine can miss any of these. Here `sleep` lasts until every broadcast has arrived, and the other limits are
generous. `.ci/release strict` runs the same scripts with the lab's own times.
"""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

import master  # noqa: E402, F401 (it loads the package chatroom_lab)
from chatroom_lab import (master_base, master_commands, master_errors, master_main, master_servers,  # noqa: E402
                          master_waits)

# The time limit for what must happen, in seconds.
TIMEOUT = 30
# Makes this program the master of one script, instead of the grader.
AS_MASTER = "--as-master"


class UntimedMaster(master_base.Master):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        # The broadcasts so far, without those that a server has refused.
        self.accepted = 0
        # For each server, how many of them came before its start.
        self.missed: dict[int, int] = {}

    def broadcast(self, command: master_commands.Command) -> None:
        super().broadcast(command)
        self.accepted += 1

    def fail(self, message: bytes | str, hint: str = "", status: int = 1) -> None:
        if isinstance(message, bytes) and message.startswith(b"Invalid Response: error "):
            self.accepted -= 1
        super().fail(message, hint, status)

    def launch(self, command: master_commands.Command) -> master_servers.Server:
        self.wait_for_delivery()
        self.missed[command.pid] = self.accepted
        return super().launch(command)

    def sleep(self, _: master_commands.Command) -> None:
        self.wait_for_delivery()

    def wait_for_delivery(self) -> None:
        for server in self.running():
            if server.command and server.command.broadcasts:
                # Any refusals come before the reply.
                self.ask(server.pid, b"alive", b"alive")

        def is_delivered() -> bool:
            return all(self.log_length(it) >= self.accepted - self.missed[it.pid] for it in self.running())

        if not master_waits.poll(is_delivered, self.limit(TIMEOUT)):
            raise master_errors.TimedOut

    def log_length(self, server: master_servers.Server) -> int:
        probe = server.connection("probe", self.deadline)
        probe.send(b"status\n", self.deadline)
        return int(re.search(rb" texts=(\d+)", probe.line(self.deadline))[1])


def run_master(arguments: list[str]) -> int:
    master_base.CRASH_LIMIT = TIMEOUT
    master_base.labs_module().LABS["chat"] = UntimedMaster
    os.environ["CHATROOM_SUSPICION"] = str(TIMEOUT * 1000)
    return master_main.main([*arguments, "--lab", "chat", "--start-limit", str(TIMEOUT)])


def run_grader(arguments: list[str]) -> int:
    # Each script has a master of its own, which would pay for this import too.
    from chatroom_lab import grader_case, grader_main

    class UntimedCase(grader_case.Case):
        def command(self) -> list[str]:
            python, _, *options = super().command()
            return [python, __file__, AS_MASTER, *options]

    grader_main.Case = UntimedCase
    return grader_main.main(arguments)


if __name__ == "__main__":
    sys.exit(run_master(sys.argv[2:]) if sys.argv[1:2] == [AS_MASTER] else run_grader(sys.argv[1:]))
