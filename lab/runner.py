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

    def run_paced(case, stopping):      # type: (grading.Case, threading.Event) -> None
        for alone in (False, True):
            with pacer.turn(stopping, alone) as turn:
                if stopping.is_set():
                    return
                case.reset()
                case.attempt(addresses, stopping)
            if not (case.faults and turn.was_disturbed):
                return

    def run(case, stopping):    # type: (grading.Case, threading.Event) -> None
        if case.restored:
            return
        if options.jobs or not case.starts_servers():
            case.attempt(addresses, stopping)
        else:
            run_paced(case, stopping)
        if options.seeds and not stopping.is_set():
            counterexamples.explain(case, stopping)
        if not stopping.is_set():
            case.save()

    with pacer:
        grading.run_all(cases, options.jobs or most, run, done)
