"""Keeps the working directory out of a worker's own imports. The package imports this module first.

`python -m` searches that directory before the standard library, so an application's queue.py would shadow `queue`.
"""

import os
import sys

_IS_WORKER = getattr(sys, "argv", [])[:1] == ["-m"] and "CHATROOM_WORKER" in os.environ
_hidden = [sys.path.pop(0)] if _IS_WORKER and os.path.abspath(sys.path[0]) == os.path.abspath(".") else []


def restore_path() -> None:
    """Lets the application import from the working directory."""
    sys.path[:0] = _hidden
    _hidden.clear()
