#!/usr/bin/env python3
"""Measures `chatroom test --old --from` on the backup of a large shop, and compares its memory with the server's.

    python3 tools/bench/rehearsal.py [--entities 1000000] [--waiting 10000] [--keep DIR]

The program is target/release/chatroom, and the state is in $TMPDIR. The backup has --entities accounts, of which one
has no mail address, and --waiting orders that wait for days. Three edits are rehearsed: a safe one, one that renames
the handler of the orders' timers, and one that fails only at that account. --keep leaves the files in a folder, and
uses the backup that is there. Memory is the peak of the resident set of the largest process.
"""
import argparse
import contextlib
import os
import subprocess
import tempfile
import time
from pathlib import Path

# This import also finds the kit.
from application import BATCH, descendants, running
from data import Caller
from kit import ENVIRONMENT, HOSTS, MASTERS, PROGRAM

APP = """from typing import Optional

import chatroom
from chatroom import Context, testing

@chatroom.entity
class Account:
    mail: Optional[str] = ""
    points: int = 0

    def open(self, ctx: Context, mail: str, points: int) -> None:
        self.mail, self.points = mail, abs(points)

    def contact(self, ctx: Context) -> Optional[str]:
        return self.mail

    @chatroom.internal
    def earn(self, ctx: Context, points: int) -> None:
        self.points += points

@chatroom.entity
class Order:
    account: str = ""
    status: str = "new"

    def place(self, ctx: Context, account: str, days: int) -> None:
        if self.status == "new" and account.isalnum() and len(account) < 20:
            self.account, self.status = account, "waiting"
            ctx.after(86400 * (1 + days % 20)).settle(days % 20)

    @chatroom.internal
    def settle(self, ctx: Context, points: int) -> None:
        self.status = "settled"
        ctx.send(Account, self.account).earn(points)

@testing.invariant(Account)
def no_debts(account):
    assert account.points >= 0
"""
# Each edit of the application, with the status that its rehearsal must have.
EDITS = {
    "safe": ("    points: int = 0\n", "    points: int = 0\n    level: int = 1\n", 0),
    "a timer's handler is renamed": ("settle(", "close(", 1),
    "one account in all fails": ("return self.mail", "return self.mail.lower()", 1),
}


def peak(pid: int) -> int:
    """Returns the peak of a process's resident memory in KiB, or 0 if it has ended."""
    with contextlib.suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0])
    return 0


def back_up(folder: Path, entities: int, waiting: int) -> int:
    """Writes the backup, and returns the server's peak memory before that."""
    # An earlier version has let an account go without an address.
    (folder / "app.py").write_text(APP.replace("mail: str, points", "mail: Optional[str], points"))
    host = next(HOSTS)
    with running(str(folder), host) as (pid, client):
        caller = Caller(client)
        for start in range(0, entities + waiting, BATCH):
            calls: list[tuple[str, str, str, dict[str, object]]] = []
            for n in range(start, min(start + BATCH, entities + waiting)):
                if n < entities:
                    mail = None if n == entities // 2 else f"user{n}@shop.org"
                    calls.append(("Account", f"a{n}", "open", {"mail": mail, "points": n % 1000}))
                else:
                    calls.append(("Order", f"o{n}", "place", {"account": f"a{n * 7919 % entities}", "days": n}))
            caller.call(calls)
        memory = max(map(peak, descendants(pid)))
        command = [str(PROGRAM), "backup", "--server", f"{host}:{MASTERS}", "shop.backup"]
        subprocess.run(command, cwd=folder, env=ENVIRONMENT, check=True, stdout=subprocess.DEVNULL)
    return memory


def rehearse(folder: Path, name: str, server: int) -> None:
    before, after, expected = EDITS[name]
    for version, source in ("old", APP), ("new", APP.replace(before, after)):
        (folder / version).mkdir(exist_ok=True)
        (folder / version / "app.py").write_text(source)
    command = [str(PROGRAM), "test", "new/app.py", "--old", "old/app.py", "--from", "shop.backup"]
    began = time.perf_counter()
    process = subprocess.Popen(command, cwd=folder, env=ENVIRONMENT)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    seconds, memory = time.perf_counter() - began, usage.ru_maxrss
    print(f"== {name}: {seconds:.1f} s, {memory >> 10} MiB, {memory / server:.2f} of the server's\n", flush=True)
    assert process.returncode == expected, f"status {process.returncode}: expected {expected}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--entities", type=int, default=1_000_000)
    parser.add_argument("--waiting", type=int, default=10_000)
    parser.add_argument("--keep", type=Path)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        folder = args.keep or Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        noted = folder / "server-kib"
        if not noted.exists():
            noted.write_text(str(back_up(folder, args.entities, args.waiting)))
        server = int(noted.read_text())
        print(f"== the server: {server >> 10} MiB; its backup: {(folder / 'shop.backup').stat().st_size >> 20} MiB\n", flush=True)
        for name in EDITS:
            rehearse(folder, name, server)


if __name__ == "__main__":
    main()
