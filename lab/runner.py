"""Runs the grader's cases side by side. Python 2.7 and 3."""
import threading

import generated
import grading
import pacing

MYPY = False
if MYPY:
    from argparse import Namespace
    from typing import Callable


def run_cases(cases, options, done):
    # type: (list[grading.Case], Namespace, Callable[[grading.Case], None]) -> None
    """Runs all cases, `options.jobs` at a time or else as the machine allows. Calls `done` in their order."""
    addresses = grading.Addresses(options.base_port)
    most = pacing.capacity() if options.namespaces else 1
    pacer = pacing.Pacer(most)
    counterexamples = generated.Counterexamples(pacer, addresses)

    def attempt(case, stopping, alone=False):   # type: (grading.Case, threading.Event, bool) -> bool
        """Runs a case once. Returns whether a failure may be the machine's fault."""
        case.reset()
        if options.jobs or not case.starts_servers():
            case.attempt(addresses, stopping)
            return bool(case.stalled)
        with pacer.turn(stopping, alone) as turn:
            if not stopping.is_set():
                case.attempt(addresses, stopping)
        return turn.was_crowded or bool(case.stalled)

    def run(case, stopping):    # type: (grading.Case, threading.Event) -> None
        if case.restored:
            return
        is_doubtful = attempt(case, stopping)
        # Our own servers get no second chance in the written cases, which are their tests.
        for alone in (False, True) if options.submission or options.seeds else ():
            if case.faults and is_doubtful and not stopping.is_set():
                grading.print_text("grading.py: the machine was overloaded, so %s runs again" % case.label, 2)
                is_doubtful = attempt(case, stopping, alone)
        if stopping.is_set():
            return
        case.conclude()
        if options.seeds:
            counterexamples.explain(case, stopping)
            case.conclude()     # now with its counterexample

    with pacer:
        grading.run_all(cases, options.jobs or most, run, done)
