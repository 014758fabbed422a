"""What the benchmarks of entities share: a running application, and what its processes use."""
import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/support/kit"))

from kit import ENVIRONMENT, MASTERS, PROGRAM, Master, connect

# How many calls are in flight while entities are created.
BATCH = 1000


def descendants(pid: int) -> list[int]:
    """Returns a process's id, and those of all processes below it."""
    found = [pid]
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        # A thread may end meanwhile.
        with contextlib.suppress(OSError):
            for child in children.read_text().split():
                found += descendants(int(child))
    return found


def processor_time(pid: int) -> float:
    """Returns the seconds that all threads of a process have run."""
    # The clock of another process: clock_getcpuclockid(3).
    return time.clock_gettime((~pid << 3) | 2)


@contextlib.contextmanager
def running(folder: str, host: str, servers: int = 1) -> Iterator[tuple[int, Master]]:
    """Runs the application, and yields its process id and a connection that speaks the protocol of entities."""
    command = [str(PROGRAM), "run", "app.py", "--state", "state", "--host", host, "--log", "error"]
    command += ["--servers", str(servers)]
    with subprocess.Popen(command, cwd=folder, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout and process.stdout.readline().startswith("ready: ")
            with contextlib.closing(Master(connect(host, MASTERS))) as client:
                assert client.ask("@grid entities") == "entities"
                yield process.pid, client
        finally:
            process.terminate()
