#!/usr/bin/env python3
"""The lab's grader: runs scripts through master.py and compares what it prints.

Runs under Python 2.7 and under Python 3 from 3.8, with the standard library only. The code is in lab/grader_*.py.
"""
import os
import sys

sys.path.insert(1, os.path.join(os.path.dirname(os.path.realpath(__file__)), "lab"))

import entry_points
import installed
import texts
from grader_main import main
from master_signals import as_init

if __name__ == "__main__":
    as_init()
    with installed.RewordedExit():
        try:
            sys.exit(main(sys.argv[1:]))
        except EnvironmentError as failure:
            sys.exit("grading.py: %s" % failure)
else:
    SHOWN_CHARS = texts.SHOWN_CHARS     # release 0.1 defined it here
    entry_points.export(globals(), [
        "grader_addresses", "grader_case", "grader_output", "grader_jobs", "grader_options", "grader_selection",
        "grader_main",
    ])
