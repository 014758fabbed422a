"""Runs the grader's cases side by side. Python 2.7 and 3."""
import threading

import generated
import pacing
from grader_addresses import Addresses
from grader_case import Case
from grader_jobs import run_all
from grader_output import print_text

MYPY = False
if MYPY:
    from argparse import Namespace
    from typing import Callable


def run_cases(cases, options, done):
    # type: (list[Case], Namespace, Callable[[Case], None]) -> None
    """Runs all cases, `options.jobs` at a time or else as the machine allows. Calls `done` in their order."""
    addresses = Addresses(options.base_port)
    most = pacing.capacity() if options.namespaces else 1
    pacer = pacing.Pacer(most)
    counterexamples = generated.Counterexamples(pacer, addresses)

    def attempt(case, stopping, alone=False):   # type: (Case, threading.Event, bool) -> bool
        """Runs a case once. Returns whether a failure may be the machine's fault."""
        case.reset()
        if options.jobs or not case.starts_servers():
            case.attempt(addresses, stopping)
            return bool(case.stalled)
        with pacer.turn(stopping, alone) as turn:
            if not stopping.is_set():
                case.attempt(addresses, stopping)
        return turn.was_crowded or bool(case.stalled)

    def run(case, stopping):    # type: (Case, threading.Event) -> None
        if case.restored:
            return
        is_doubtful = attempt(case, stopping)
        # Our own servers get no second chance in the written cases, which are their tests.
        for alone in (False, True) if options.submission or options.seeds else ():
            if case.faults and is_doubtful and not stopping.is_set():
                print_text("grading.py: the machine was overloaded, so %s runs again" % case.label, 2)
                is_doubtful = attempt(case, stopping, alone)
        if stopping.is_set():
            return
        case.conclude()
        if options.seeds:
            counterexamples.explain(case, stopping)
            case.conclude()     # now with its counterexample

    with pacer:
        run_all(cases, options.jobs or most, run, done)
