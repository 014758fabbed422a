"""Runs the grader's cases side by side, and repeats those that fail while starved of CPU time. Python 2.7 and 3."""
import itertools
import threading

from chatroom_lab import capacity, generated
from chatroom_lab.grader_addresses import Addresses
from chatroom_lab.grader_case import Case
from chatroom_lab.grader_jobs import run_all
from chatroom_lab.grader_output import print_text
from chatroom_lab.pacing import Pacer, Turn

MYPY = False
if MYPY:
    from argparse import Namespace
    from typing import Callable

    from chatroom_lab.starvation import Meter

RUNS = 3    # of a starved case; one more follows if the grader's other cases may have starved the last
LINGER = 20     # seconds for which busy servers outlive that run's script, to tell spinning from a costly start


def run_cases(cases, options, done, one_at_a_time=False):
    # type: (list[Case], Namespace, Callable[[Case], None], bool) -> None
    """Runs all cases, `options.jobs` at a time or else as the machine allows. Calls `done` in their order."""
    addresses = Addresses(options.base_port)
    most = 1 if one_at_a_time else capacity.idle_cases()
    jobs = 1 if one_at_a_time else options.jobs or most
    pacer = Pacer(most, jobs)
    counterexamples = generated.Counterexamples(pacer, addresses)

    def run(case, stopping):    # type: (Case, threading.Event) -> None
        if case.restored:
            return
        if case.starts_servers():
            run_until_judged(case, lambda turn: pacer.attempt(case, turn, addresses, stopping), stopping)
        else:
            case.attempt(addresses, stopping)
        if stopping.is_set():
            return
        case.conclude()
        if options.seeds:
            counterexamples.explain(case, stopping)
            case.conclude()     # now with its counterexample

    with pacer:
        run_all(cases, jobs, run, done)


def run_until_judged(case, attempt, stopping):      # type: (Case, Callable[[Turn], Meter], threading.Event) -> None
    """Repeats a case while starvation can explain its failure. Only load from outside the grader leaves it
    without a verdict, so no submission can excuse itself, or cost another one its mark."""
    turn = Turn(paced=not case.options.jobs)
    spins = False
    for runs in itertools.count(1):
        meter = attempt(turn)
        if stopping.is_set() or not (case.may_be_late() and meter.is_starved(case.late_since)):
            return
        blames_machine = turn.alone or meter.is_starved_from_outside()
        spins = spins or meter.spins()
        if spins and turn.alone:
            return
        reason = "its servers waited %.1f s for a CPU" % meter.delay.value
        if runs >= RUNS and blames_machine and not spins:
            case.withhold_verdict("the machine was overloaded in %d runs, and in the last %s" % (runs, reason))
            return
        print_text(u"grading.py: the machine was overloaded, so %s runs again: %s" % (case.title(), reason), 2)
        case.linger = LINGER if runs == RUNS - 1 and meter.is_busy() and not spins else 0
        turn = Turn(alone=spins or runs >= RUNS - 1 and not blames_machine)
