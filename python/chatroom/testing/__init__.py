"""Declares an application's invariants, workloads and mocks of external services for `chatroom test`.

```python
@testing.invariant(Account)
def no_overdraft(account):
    assert account.balance >= 0
```

Declarations have no effect on an application that is serving. `simulate` runs `chatroom test` from pytest or unittest.

**Where declarations are found.** Declarations may be in the application itself. For `bank.py`, `chatroom test` also
loads `test_bank.py`, `bank_test.py` and `bank_tests.py`, where `-` and `_` count as the same. It searches the
application's directory, and everything under a `tests` or `test` subdirectory. If the application is in a package, it
also searches the parent directories up to the one that contains the package, or its `src`. A `test_bank.py` next to the
application is always loaded. Any other file is loaded only if it contains a declaration, and is not next to a different
`bank.py` that defines entities. If such a file imports a missing module, the test fails, as it does
if the file skips an invariant for that reason.

Declarations are also collected from every module that these files import, and from each file passed to `--tests`. The
test fails if any other file in those places, or in the current directory's `tests`, has declarations for the
application, unless you `accept` that.

**Randomness and time.** The seed determines `random`, `secrets`, `os.urandom`, `uuid.uuid4`, `datetime.now`, and
`time.time`, `monotonic` and `perf_counter`. As on real servers, their values differ when a call is retried, while
`ctx.id` and `ctx.now` stay the same (except in a type with `io=False`). Each run of the call puts `time.time` and
`datetime.now` another second ahead of `ctx.date`.

`time.sleep` and asyncio's timers take no real time. They advance only the handler's own clock, and never fire an
entity's timers. Waiting for a subprocess takes real time. Native code reads the real clock, whereas a simulation starts
on 2030-01-01 or at its backup's date, so pydantic's `PastDatetime` and `FutureDatetime` misjudge a date that comes from
`ctx.date`. Compare with `datetime.now` in a validator instead.

**Deadlines.** A handler is abandoned and retried, as on servers, if its sleeps and those of its mocks reach
`--call-timeout`, if it awaits something that can't happen, or if it blocks the event loop with `time.sleep` for over
3 s. Its external side effects up to that point remain, and the seed decides whether it goes on to cause more. The test
reports a violation (`stuck`) only if the handler is abandoned on every retry. Without `--call-timeout` or `--old`, a
handler that always sleeps too long gets a warning instead and may finish, since your servers may have a longer timeout.
An endless loop of sleeps is still `stuck`.

**Tasks.** An attempt that sleeps past its `timeout` times out. An exception ends the attempt. If no mock raised an
exception during that attempt, a warning reports the exception and its location. To give up on purpose, raise `Refused`
or `Retry`. An exception that indicates a bug, as listed for `chatroom.Harness`, is a violation.

**What a run can't see or control:**

- Many runs share one Python process, in which one handler runs at a time. With `--jobs` or `--from`, several such
  processes run in parallel. Global variables are not reset, nor are files on a system that gives runs no private copy
  of them. Your own threads are not controlled. A failure that depends on any of these may not replay.
- As on servers, handlers and tasks do not run on the thread that imported the application, so a `sqlite3` connection
  that is opened at import fails in tests too. Unlike on servers, however, all handlers and tasks share one thread and
  one process, so a test does not detect a connection that one call leaves to the next, or a global variable that a
  handler sets for a task.
- If the tests declare a mock, everything runs on the importing thread, because the mock may need that thread. The only
  threading mistake that is then reported is using a global `sqlite3` connection opened by the application's import.
- Python's sockets can't connect or look up names, even while the application is imported; that violates `no-network`.
  The operating system's sandbox keeps subprocesses and C libraries from the network, and all code from changing real
  files. On a system without one, such as macOS, a test runs only once you have allowed it, as its error explains.

**With `--old`**, the old and new code run in one process. Each has its own modules and environment variables. Installed
packages are shared, but if both versions set a package's variable, attribute or dict entry during import, each keeps
its own value. If importing the old version fails inside a pure-Python package, for example on a duplicate Prometheus
metric, the old version gets its own copy of that package. All other state is shared, so also test without `--old`.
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
