"""The process that runs an application's handlers: `python -m chatroom._worker FILE.py`.

`chatroom run` and `chatroom test` start it with a Unix socket as its standard input.
"""

from __future__ import annotations

import contextlib
import io
import os
import signal
import socket
import stat
import sys
import threading

from ._entities import background_tasks, hook, protocol
from ._entities.application import format_exception, format_failure, load
from ._entities.host import Code
from ._entities.manifest import manifest
from ._entities.pool import Pool
from ._entities.process import exit_if_forked
from ._entities.sources import Sources

# How many logged calls are remembered, so that their retries are not logged again.
_MAX_LOGGED = 4096
# How long a computing handler keeps the interpreter from the other threads, in seconds. The default is 5 ms.
_SWITCH_INTERVAL = 0.001


class _Log:
    """Writes each call's exception to the standard error once."""

    def __init__(self) -> None:
        self._logged: dict[tuple[str, str, str, type], None] = {}
        # A garbage collection may report an error on the thread that holds the lock.
        self._lock = threading.RLock()

    def report(self, task: protocol.Task, error: BaseException) -> None:
        exit_if_forked(error)
        call = task.type, task.key, task.id, type(error)
        heading = f"error in {task.type}.{task.handler}, key {task.key!r}, call {task.id}:\n"
        if task.origin == protocol.BACKGROUND_TASK:
            heading = f"error in the task {task.handler}, key {task.owner!r}, id {task.id}, attempt {task.attempt}:\n"
        elif task.origin == protocol.AUTHORIZE:
            # Strangers must not be able to fill the log.
            call, heading = ("", "", "", type(error)), "error in the function with @chatroom.authorize:\n"
        with self._lock:
            if call in self._logged:
                return
            self._logged[call] = None
            if len(self._logged) > _MAX_LOGGED:
                del self._logged[next(iter(self._logged))]
        with contextlib.suppress(OSError, ValueError):
            sys.stderr.write(heading + format_exception(error))


def _take_socket() -> socket.socket:
    """Moves the socket off the standard input, where `input()` or a child process would consume tasks."""
    supervisor = socket.socket(fileno=os.dup(0))
    supervisor.setblocking(True)
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    return supervisor


def _receive_sources(supervisor: socket.socket) -> Sources:
    # Nothing follows this line before the `hello`, so the buffer swallows no task.
    with supervisor.makefile(encoding="ascii") as lines:
        return Sources(lines.readline().removeprefix(f"{protocol.CODE}\t"))


def main() -> None:
    mode = os.environ.pop("CHATROOM_WORKER", None)
    if len(sys.argv) != 2 or mode not in ("serve", "test") or not stat.S_ISSOCK(os.fstat(0).st_mode):
        sys.exit("this is a worker: expected to be started by `chatroom run FILE.py` or `chatroom test FILE.py`")
    if os.environ.pop("CHATROOM_WORKER_PROTOCOL", None) is None:
        sys.exit("the program `chatroom` is too old for this application: upgrade it")
    supervisor = _take_socket()
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    del sys.argv[0]
    sys.dont_write_bytecode = True
    exchange = sys._xoptions.get("chatroom_code")
    sources = _receive_sources(supervisor) if exchange == "receive" else Sources()
    file = os.path.abspath(sys.argv[0])
    sources.install(file)
    if mode == "test":
        from .testing import _worker as simulated

        simulated.prepare()
    try:
        code = Code(load(sys.argv[0], sources.exists), background_tasks.defined(), hook.defined())
        declared = manifest(code.types, code.tasks, code.hook is not None)
        greeting = f"{protocol.MANIFEST}\t{declared}\n{protocol.hello(code.types)}"
    except Exception as error:  # noqa: BLE001 (the application's file may raise anything)
        sys.exit(format_failure(error, sys.argv[0]))
    if mode == "test":
        simulated.serve(supervisor, code, greeting, file)
        return
    if exchange == "send" and (texts := sources.dump()):
        supervisor.sendall(f"{protocol.CODE}\t{texts}\n".encode())
    supervisor.sendall(greeting.encode() + b"\n")
    sys.setswitchinterval(_SWITCH_INTERVAL)
    Pool(supervisor, code, _Log().report).serve()


if __name__ == "__main__":
    main()
