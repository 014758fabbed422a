"""Tells `chatroom test` what must be true of an application, how to call it, and what replaces its outside services.

```python
@testing.invariant(Account)
def no_overdraft(account):
    assert account.balance >= 0
```

Declarations have no effect on an application that is serving. `simulate` runs the command from pytest or unittest.

**Where declarations are found.** They may be in the application itself. For `bank.py`, the command loads
`test_bank.py`, `bank_test.py` and `bank_tests.py`, where `-` and `_` count as the same. It looks beside the
application, and anywhere in a folder `tests` or `test` there. If the application is in a package, it also looks in
the folders up to the one that holds the package, or its `src`. Apart from `test_bank.py` beside the application, a
file is loaded only if it has a declaration itself, and no other `bank.py` with entities beside it. If it needs a
missing module, it is left out with a warning, except in a rehearsal.

Declarations also count in every module that these files import, and in each file that `--tests` names. A warning
names any other file in those places, or in the current folder's `tests`, that seems to have declarations for the
application.

**Randomness and time.** The seed determines `random`, `secrets`, `os.urandom`, `uuid.uuid4`, `datetime.now`, and
`time.time`, `monotonic` and `perf_counter`. As on real servers, their values differ when a call runs again, while
`ctx.id` and `ctx.now` stay the same, except for a type without I/O: `time.time` and `datetime.now` are ahead of
`ctx.date` by a second for each run. `time.sleep` and asyncio's timers take no real time. They advance only the
handler's own clock, and make no entity's timer fire. Waiting for a subprocess takes real time. Native code reads
the real clock, while a run begins on 2030-01-01 or at its backup's date: so pydantic's `PastDatetime` and
`FutureDatetime` misjudge a date that comes from `ctx.date`. Compare with `datetime.now` in a validator instead.

**Deadlines.** A handler is given up and retried, as on servers, if its sleeps and those of its mocks reach
`--call-timeout`, if it awaits something that can't happen, or if it blocks the event loop with `time.sleep` for
over 3 s. Its outside effects so far have happened, and the seed decides whether it has further ones. That is no
violation unless it happens every time, which violates `stuck`. Without `--call-timeout` or `--old`, a handler that
always sleeps too long gets a warning instead and may finish, since your servers may allow that. An endless loop of
sleeps is still `stuck`.

**Tasks.** An attempt that sleeps past its `timeout` times out. An exception ends the attempt. If no mock has raised
one in that attempt, a warning names the exception and its place; a task that gives up on purpose raises `Refused`
or `Retry`. An exception that points to a bug, as listed for `chatroom.Harness`, is a violation.

**What a run can't see or control:**

- Many runs share one Python process, in which one handler runs at a time. With `--jobs` or `--from`, several such
  processes run at once; pass `--jobs 1` if your code or mocks write to files. Global variables are not reset, nor
  are files without a private copy, and your own threads are not controlled, so a failure that depends on them may
  not replay.
- As on servers, handlers and tasks do not run on the thread that has imported the application, so a `sqlite3`
  connection that is opened at import fails in both. But they all share one thread and one process here. So a test
  does not notice a connection that one call leaves to the next, or a global variable that a handler sets for a
  task.
- If the tests have a mock, which may need the importing thread, everything runs there. Only the use of a global
  `sqlite3` connection from the application's import is still reported.
- Python's sockets can't connect or look up names, even while the application is imported; that violates
  `no-network`. Subprocesses and C libraries are stopped only with `--from`.

**With `--old`**, both versions run in one process. Each has its own modules and environment variables. Installed
packages are shared, but each version keeps its own value where both imports set a package's variable, attribute or
entry of a dict. A pure-Python package in which the old version's import fails, as over a Prometheus metric that
exists, is loaded again for it. Other state is common, so also test without `--old`.
"""

from ._command import Violation, simulate
from ._session import Session
from ._suite import accept, at_rest, invariant, mock, workload
from ._workload import Client
from ._world import Call, World

__all__ = [
    "Call",
    "Client",
    "Session",
    "Violation",
    "World",
    "accept",
    "at_rest",
    "invariant",
    "mock",
    "simulate",
    "workload",
]
