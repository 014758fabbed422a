"""Tests the rules for a busy machine on made-up measurements: what counts as starved, and what the grader does then."""
import argparse
import itertools
import os
import random
import shutil
import tempfile
import threading
import unittest

from bench import ROOT

from chatroom_lab import capacity, runner
from chatroom_lab.cpu_times import ProcessTable, Thread, Tree
from chatroom_lab.grader_case import Case
from chatroom_lab.pacing import Admission, Turn
from chatroom_lab.starvation import Meter

STEP = 0.25


class Run(object):
    """Gives a meter the snapshots of a run."""

    def __init__(self, has_schedstat=True):
        self.has_schedstat = has_schedstat
        self.time = self.cpu_time = 0.0
        self.totals = {}
        self.meter = Meter(0.0)
        self.meter.has_begun = True
        self.step({})

    def step(self, times, unseen=0.0, frozen=0.0, neighbours=0.0, runnable=True, has_busy_neighbour=False):
        """`times` has the seconds for which each thread ran and waited."""
        tree = Tree()
        for tid, (ran, waited) in times.items():
            before = self.totals.get(tid, (0.0, 0.0))
            total = self.totals[tid] = before[0] + ran, before[1] + waited
            tree.threads[tid] = Thread(1, total[0], total[1] if self.has_schedstat else None, runnable)
        self.cpu_time += unseen + sum(ran for ran, _ in times.values())
        tree.cpu_time = self.cpu_time
        self.time += STEP + frozen
        self.meter.add(self.time, tree, frozen)
        self.meter.attribute(neighbours, has_busy_neighbour)

    def compete(self, seconds, cores, own, neighbours=0, strangers=0):
        """So many threads share the cores equally."""
        ran = STEP * min(1.0, float(cores) / (own + neighbours + strangers))
        for _ in range(int(seconds / STEP)):
            self.step(dict.fromkeys(range(own), (ran, STEP - ran)), neighbours=neighbours * ran / cores)
        return self.meter


class Measuring(unittest.TestCase):
    def test_waiting_is_blamed_on_whoever_had_the_cpus(self):
        for has_schedstat, cores, own in itertools.product((True, False), (1, 2, 16), (1, 2, 5, 100)):
            many = 5 * own * cores
            for others, wanted in (({}, (False, False)), ({"neighbours": many}, (True, False)),
                                   ({"strangers": many}, (True, True))):
                meter = Run(has_schedstat).compete(2, cores, own, **others)
                self.assertEqual((meter.is_starved(), meter.is_starved_from_outside()), wanted, (cores, own, others))

    def test_the_machine_is_not_blamed_beside_a_busy_case(self):
        run = Run()
        run.step({}, has_busy_neighbour=True)
        meter = run.compete(2, 1, 1, strangers=9)
        self.assertEqual((meter.is_starved(), meter.is_starved_from_outside()), (True, False))

    def test_short_waits_do_not_add_up_over_a_long_run(self):
        run = Run()
        for _ in range(1000):
            run.step(dict.fromkeys(range(20), (0.001, 0.05)))
        self.assertFalse(run.meter.is_starved() or run.meter.spins())

    def test_a_long_wait_behind_own_threads_is_no_excuse(self):
        for own_share, is_starved in ((1.0, False), (0.0, True)):
            run = Run()
            for _ in range(20):
                run.step({1: (own_share * STEP, 0.0), 2: (0.0, 0.0)}, runnable=False)
            run.step({1: (0.0, 0.0), 2: (0.001, 20 * STEP)}, runnable=False)
            self.assertEqual(run.meter.is_starved(), is_starved)

    def test_a_process_that_is_killed_while_it_waits(self):
        run = Run()
        for times in [{1: (0.0, 0.0)}] * 3 + [{}]:
            run.step(times)
        self.assertTrue(run.meter.is_starved())

    def test_short_lived_processes_wait_and_make_others_wait(self):
        for visible, unseen, is_starved in (((0.001, 0.006), STEP / 7, True), ((0.001, 0.0), STEP / 7, False),
                                            ((0.01, 0.24), 0.24, False)):
            run = Run()
            for _ in range(8):
                run.step({1: visible}, unseen)
            self.assertEqual(run.meter.is_starved(), is_starved)

    def test_a_frozen_machine_counts_once_the_script_runs(self):
        for has_begun in (True, False):
            run = Run()
            run.meter.has_begun = has_begun
            run.step({}, frozen=1.0)
            self.assertEqual(run.meter.is_starved_from_outside(), has_begun)

    def test_no_load_makes_a_costly_start_look_like_spinning(self):
        for strangers in range(30):
            self.assertFalse(Run().compete(3 * (1 + strangers), 1, 1, strangers=strangers).spins())
        self.assertTrue(Run().compete(30, 1, 1, strangers=2).spins())


class Repeating(unittest.TestCase):
    def setUp(self):
        self.addCleanup(setattr, runner, "print_text", runner.print_text)
        runner.print_text = lambda *_: None

    def outcome(self, loads, passes_in=None, is_conclusive=False, spins=False):
        """Returns the verdict on a case whose runs meet these loads, and which of the runs were alone."""
        case = Case("one", ROOT, ROOT, argparse.Namespace(jobs=None))
        alone = []

        def attempt(turn):
            seconds, neighbours, strangers = loads[len(alone)]
            alone.append(turn.alone)
            case.faults = [] if len(alone) == passes_in else ["late"]
            case.is_conclusive = is_conclusive
            return Run().compete(seconds + spins * case.linger, 1, 1, 0 if turn.alone else neighbours, strangers)

        runner.run_until_judged(case, attempt, threading.Event())
        return "not judged" if case.is_starved else "wrong" if case.faults else "correct", alone

    def test_only_outside_load_in_the_last_run_withholds_a_verdict(self):
        for loads in itertools.product([(2, 0, 0), (2, 9, 0), (2, 0, 9), (2, 40, 3)], repeat=4):
            verdict, alone = self.outcome(loads)
            _, neighbours, strangers = loads[len(alone) - 1]
            self.assertEqual(verdict, "not judged" if strangers else "wrong", loads)
            self.assertTrue(alone[-1] or not neighbours, loads)

    def test_outside_load_does_not_make_cases_run_one_by_one(self):
        self.assertEqual(self.outcome([(2, 0, 9)] * 3), ("not judged", [False] * 3))

    def test_a_pass_or_a_safety_violation_counts_however_starved(self):
        self.assertEqual(self.outcome([(2, 0, 9)] * 2, passes_in=2), ("correct", [False] * 2))
        self.assertEqual(self.outcome([(2, 0, 9)], is_conclusive=True), ("wrong", [False]))

    def test_only_load_after_a_request_excuses_the_missing_reply(self):
        for load_begins in range(0, 30, 5):
            case = Case("one", ROOT, ROOT, argparse.Namespace(jobs=None))

            def attempt(_):
                case.faults, case.late_since = ["no reply"], 20
                run = Run()
                for step in range(int(30 / STEP)):
                    run.step({1: (0.001, 0.9 * STEP if 0 <= step * STEP - load_begins < 2 else 0.0)})
                return run.meter

            runner.run_until_judged(case, attempt, threading.Event())
            self.assertEqual(case.is_starved, load_begins >= 20, load_begins)

    def test_a_server_that_spins_is_judged_by_one_run_alone(self):
        self.assertEqual(self.outcome([(30, 0, 2)] * 2), ("wrong", [False, True]))

    def test_a_short_script_does_not_hide_spinning(self):
        self.assertEqual(self.outcome([(2, 0, 2)] * 4, spins=True)[0], "wrong")
        self.assertEqual(self.outcome([(2, 0, 2)] * 4, spins=False)[0], "not judged")


class Pacing(unittest.TestCase):
    def admitted(self, load):
        """Returns how many runs begin on two cores, if so many have `load(runs)` threads running and waiting."""
        admission = Admission(40, 40, 2)
        admission.waiting = [Turn() for _ in range(100)]
        for _ in range(200):
            running, waiting = load(len(admission.running))
            admission.note_load(running / 10.0, waiting / 10.0, 0.1)
            admission.grant(is_tick=True)
        return len(admission.running)

    def test_the_number_of_runs_follows_their_demand(self):
        self.assertEqual(self.admitted(lambda runs: (0.02 * runs, 0.01 * runs)), 40)
        self.assertLessEqual(self.admitted(lambda runs: (min(2, 3 * runs), max(0, 3 * runs - 2))), 4)
        self.assertIn(self.admitted(lambda runs: (0.03 * runs, 0.5 * runs)), range(15, 30))

    def test_with_jobs_only_one_run_for_each_core_is_starting(self):
        admission = Admission(1, 5, 2)
        admission.waiting = [Turn(paced=False) for _ in range(9)]
        for wanted in (2, 4, 5, 5):
            admission.grant(is_tick=True)
            self.assertEqual(len(admission.running), wanted)
            for turn in admission.running:
                turn.meter = Run().meter

    def test_turns_keep_the_limit_and_none_overtakes_or_joins_one_alone(self):
        for seed in range(200):
            draw = random.Random(seed)
            admission = Admission(3, 5, 2)
            turns = [Turn(draw.random() < 0.1, draw.random() < 0.5) for _ in range(30)]
            admission.waiting = list(turns)
            for _ in range(500):
                admission.grant(is_tick=draw.random() < 0.5)
                running = admission.running
                self.assertLessEqual(len(running), 1 if any(turn.alone for turn in running) else 5)
                behind = itertools.dropwhile(lambda turn: turn.granted.is_set() or not turn.alone, turns)
                self.assertFalse(any(turn.granted.is_set() for turn in behind))
                if running and draw.random() < 0.5:
                    running.remove(draw.choice(running))
            self.assertEqual(admission.waiting, [])


class KernelFiles(unittest.TestCase):
    def setUp(self):
        self.proc = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, self.proc)

    def write(self, name, text):
        path = os.path.join(self.proc, name)
        if not os.path.isdir(os.path.dirname(path)):
            os.makedirs(os.path.dirname(path))
        with open(path, "w") as out:
            out.write(text)

    def add_process(self, pid, parent, threads=1):
        stat = "%d (a) b) R %d 0 7 0 0 0 0 0 0 0 %d 0 0 0 0 0 %d 0 0" % (pid, parent, os.sysconf("SC_CLK_TCK"), threads)
        self.write("%d/stat" % pid, stat)
        for tid in range(pid, pid + threads):
            self.write("%d/task/%d/stat" % (pid, tid), stat)
            self.write("%d/task/%d/schedstat" % (pid, tid), "1000000000 2000000000 5")

    def test_a_tree_has_all_threads_and_adopted_orphans(self):
        self.write("self/stat", "%d (python)" % os.getpid())
        for schedstat, waited in (("0 0 0", None), ("1 0 1", 2.0)):
            self.write("self/schedstat", schedstat)
            for process in ((1, 0), (10, 1), (20, 10), (30, 20, 2), (40, 1)):
                self.add_process(*process)
            table = ProcessTable(self.proc)
            self.assertEqual(sorted(table.trees([10])[10].threads), [10, 20, 30, 31])
            shutil.rmtree(os.path.join(self.proc, "20"))
            self.add_process(30, 10)
            self.assertEqual(table.trees([10])[10].threads, dict.fromkeys([10, 30], Thread(7, 1.0, waited, True)))

    def test_a_busy_master_is_not_a_server_that_spins(self):
        self.write("self/stat", "%d (python)" % os.getpid())
        self.write("self/schedstat", "1 0 1")
        # A sandbox, its master, and a server that the sandbox has adopted, after process ids have wrapped around.
        for is_sandboxed, busy, spins in ((True, 30, False), (True, 10, True), (False, 20, False), (False, 30, True)):
            for start, (pid, parent) in enumerate([(20, 1), (30, 20), (10, 20)]):
                self.write("%d/stat" % pid, "%d (a) R %d 0 %d %s1 0 %d" % (pid, parent, pid, "0 " * 13, start))
                self.write("%d/task/%d/schedstat" % (pid, pid), "%d 0 1" % (9e9 * (pid == busy)))
            meter = Run().meter
            meter.is_sandboxed = is_sandboxed
            meter.add(10.0, ProcessTable(self.proc).trees([20])[20], 0.0)
            self.assertEqual((meter.spins(), meter.is_busy()), (spins, True))

    def test_the_proc_of_another_namespace_is_ignored(self):
        self.add_process(10, 1)
        self.assertEqual(ProcessTable(self.proc).trees([10])[10].threads, {})

    def test_the_smallest_quota_above_the_grader_counts(self):
        self.addCleanup(setattr, capacity, "read", capacity.read)
        for membership, limits in (
                ("0::/a/b", {"a/b/cpu.max": "max 100", "a/cpu.max": "50 100", "cpu.max": "90 100"}),
                ("3:cpu,cpuacct:/a", {"cpu/cpu.cfs_quota_us": "50", "cpu/cpu.cfs_period_us": "100",
                                      "cpu/a/cpu.cfs_quota_us": "-1", "cpu/a/cpu.cfs_period_us": "100"})):
            files = {"/sys/fs/cgroup/" + name: text for name, text in limits.items()}
            files["/proc/self/cgroup"] = membership
            capacity.read = lambda path, files=files: files.get(path, "")
            self.assertEqual(capacity.cpus(), 0.5)
