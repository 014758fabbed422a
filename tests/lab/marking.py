#!/usr/bin/env python3
"""Checks on real servers that generated scripts tell right from wrong, and times the grader. Needs ./build.

right   our own servers and the solutions in Python pass every script
wrong   each planted bug fails a script; with --shrink, prints the size and time of its counterexample
pinned  planted bugs fail the scripts that are known to show them
saved   correct servers pass the scripts of release b91f4b6
proxied as an ordinary user without namespaces, correct servers pass, and bugs that need a cut or a hold are found
class   times a class of 30 on 19 written cases
"""
import argparse
import json
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import ROOT

from chatroom_lab import grader_selection, handout
import solutions
import unprivileged

# Bugs that depend on no race, each with a seed that shows it early.
PINNED = {
    "chain": {"stable_history_not_copied": 8, "delete_not_applied": 9, "never_acknowledges": 6, "no_resending": 5,
              "new_tail_does_not_ack": 0, "head_acks_early": 8},
    "chat": {"dials_once": 0, "no_timeout": 5, "suspected_for_good": 4, "queues_for_the_dead": 3,
             "equal_texts_dropped": 0, "silent_peer_returns": 3, "blocking_sends": 5, "half_message_logged": 2,
             "strangers_fill_the_pool": 3},
    "commit": {"own_vote_ignored": 0, "no_catching_up": 4, "missing_vote_is_yes": 3, "committable_aborts": 0,
               "last_to_fail_not_awaited": 9, "stores_only_at_exit": 0, "file_overwritten": 2,
               "file_removed_before_rename": 8},
    "paxos": {"no_catching_up": 0, "stored_on_request": 9, "half_is_a_majority": 0, "known_id_proposed_again": 9,
              "id_for_slot": 9, "promises_ignored": 8, "ballot_reused_after_restart": 1,
              "answers_to_an_earlier_life": 3, "file_overwritten": 0, "half_record_not_skipped": 4},
}
# The pinned bugs that their seeds show through a cut or a hold.
BY_LINK_FAULTS = {"head_acks_early", "blocking_sends", "half_message_logged", "promises_ignored",
                  "ballot_reused_after_restart", "answers_to_an_earlier_life"}


def grade(lab, bugs, *options):
    """Grades a solution for each bug or None. Returns the rows of the report, and the seconds."""
    with tempfile.TemporaryDirectory() as folder:
        given = [f"--submission={solutions.hand_in(f'{folder}/class/{at}', lab, bug)}" for at, bug in enumerate(bugs)]
        began = time.monotonic()
        done = subprocess.run([sys.executable, f"{ROOT}/grading.py", "--no-build", f"--lab={lab}", *given, *options,
                               f"--output={folder}/out", f"--report={folder}/report.json", "--allow-unsandboxed"],
                              capture_output=True, text=True, check=False)
        assert "Traceback" not in done.stderr and done.returncode in (0, 1), done.stderr
        rows = json.loads(Path(folder, "report.json").read_text())
        if repeats := done.stderr.count("runs again"):
            print(f"{lab}: {repeats} starved runs were repeated, {sum(map(is_starved, rows))} cases were not judged")
        return rows, time.monotonic() - began


def is_starved(row):
    return row["reason"].startswith("not judged")


def all_correct(lab, rows, seconds):
    """Whether some cases were judged, and none of those has lost a point."""
    judged = [row for row in rows if not is_starved(row)]
    wrong = [row for row in judged if row["verdict"] != "correct"]
    for row in wrong:
        print(lab, row["submission"], row["case"], row["reason"], *row["stderr"])
    print(f"{lab}: {len(judged) - len(wrong)} of {len(rows)} correct, {len(rows) - len(judged)} not judged,"
          f" in {seconds:.0f} s", flush=True)
    return bool(judged) and not wrong


def passes_every_fault(lab, *options):
    rows, seconds = grade(lab, [None], "--reference", *options)
    untested = sorted({fault for row in rows for fault in row["untested"]})
    if untested:
        print(f"{lab}: NOT TESTED: {', '.join(untested)}")
    return all_correct(lab, rows, seconds) and not untested


def passes_saved(lab, *options):
    folder = Path(ROOT, "tests/lab/saved/b91f4b6")
    cases = [f"--case={path.name}" for path in folder.glob(f"{lab}-*.input")]
    return all_correct(lab, *grade(lab, [None], folder, "--reference", "--time=300", *cases, *options))


def is_found(lab, bug, *options):
    rows, seconds = grade(lab, [bug], *options)
    found = [row["case"] for row in rows if row["reason"].startswith("violates ")]
    sizes = [sum(line.startswith("  ") for line in row["difference"]) for row in rows]
    shrunk = f", shrunk to {[size for size in sizes if size]} lines" if any(sizes) else ""
    print(f"{lab} {bug}: {' '.join(found) or 'NOT FOUND'}{shrunk} in {seconds:.0f} s", flush=True)
    return bool(found)


def check(options, passed_on):
    """Returns whether each part has passed."""
    labs = options.lab or sorted(solutions.BUGS)
    bugs = [(lab, bug) for lab in labs for bug in solutions.BUGS[lab]]
    given = [f"--seeds={options.seeds}", *passed_on] + ([] if options.shrink else ["--no-shrink"])
    if options.check == "class":
        left_out = handout.beyond_handout(f"{ROOT}/tests")
        cases = [f"--case={case}" for case in grader_selection.all_cases(f"{ROOT}/tests")
                 if case not in left_out][::3][:19]
        return [all_correct("chat", *grade("chat", [None] * 30, *cases, *passed_on))]
    with ThreadPoolExecutor(options.graders) as pool:
        if options.check == "right":
            return list(pool.map(lambda lab: all_correct(lab, *grade(lab, [None], "--reference", *given)), labs))
        if options.check == "proxied":
            found = [pool.submit(is_found, lab, bug, *given, f"--seeds={seed}..{seed + 1}")
                     for lab in labs for bug, seed in PINNED[lab].items() if bug in BY_LINK_FAULTS]
            passed = [pool.submit(passes_every_fault, lab, *given) for lab in labs]
            return [each.result() for each in found + passed]
        if options.check == "saved":
            return list(pool.map(lambda lab: passes_saved(lab, *passed_on), labs))
        if options.check == "pinned":
            bugs = [(lab, bug, f"--case=seed-{seed}") for lab in labs for bug, seed in PINNED[lab].items()]
        return list(pool.map(lambda words: is_found(*words, *given), bugs))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter,
                                     epilog="Other options are passed to grading.py.")
    parser.add_argument("check", choices=["right", "wrong", "pinned", "saved", "proxied", "class"])
    parser.add_argument("--lab", action="append", choices=sorted(solutions.BUGS))
    parser.add_argument("--seeds", default="10")
    parser.add_argument("--shrink", action="store_true")
    parser.add_argument("--graders", type=int, default=1, help="how many labs or bugs are graded at once")
    parser.add_argument("--busy", type=int, default=0, help="how many processes spin meanwhile")
    options, passed_on = parser.parse_known_args()
    if options.check == "proxied":
        unprivileged.deny_namespaces()
    # Linux shares the processors among sessions, so each gets one. It ends with this program.
    spin = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: pass"
    for _ in range(options.busy):
        subprocess.Popen([sys.executable, "-c", spin], start_new_session=True)
    results = check(options, passed_on)
    print(f"{sum(results)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
