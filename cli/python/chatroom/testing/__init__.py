"""Tells `chatroom test` what must be true of an application, how to call it, and what replaces its outside services.

    @testing.invariant(Account)
    def no_overdraft(account):
        assert account.balance >= 0

`chatroom test bank.py` finds these declarations in bank.py, and in test_bank.py beside it or in
tests/. They have no effect on an application that is serving. `simulate` runs the command from pytest or unittest.
"""

from ._command import Violation, simulate
from ._session import Session
from ._suite import at_rest, invariant, mock, workload
from ._workload import Client
from ._world import Call, World

__all__ = ["Call", "Client", "Session", "Violation", "World", "at_rest", "invariant", "mock", "simulate", "workload"]
