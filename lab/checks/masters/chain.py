"""The master of a checked script in the chain lab."""
from chain_lab import Chain
from labs import DIE_LIMIT
from master import Command, Server, Signals

from checks.chain import GRACE, PROPAGATION, ChainChecker
from checks.masters.base import Checked, decoded
from checks.model import Violation

MYPY = False
if MYPY:
    from argparse import Namespace


class CheckedChain(Checked, Chain):
    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        Checked.__init__(self, options, signals, ChainChecker())

    def before(self, command):      # type: (Command) -> None
        if self.checker.previous.is_read:
            self.settled_at = 0
        Checked.before(self, command)

    def await_crash(self, server, command):     # type: (Server, bytes) -> None
        if command != b"crash" and not self.wait(server.ended, DIE_LIMIT + GRACE):
            raise Violation(PROPAGATION, "`%s` has not reached replica %d, or that ignores its `%s`"
                            % (self.step.line, server.pid, decoded(command)))
        Chain.await_crash(self, server, command)

    def snapshot(self, command):    # type: (Command) -> None
        self.read(super(CheckedChain, self).snapshot, command)
