#!/usr/bin/env python3
"""The lab's grader: runs scripts through master.py and compares what it prints.

Runs under Python 2.7 and under Python 3 from 3.8, with the standard library only. The code is in lab/grader_*.py.
"""
import os
import sys

# Only the package is imported from the path. Its modules must not hide those of a program that imports this file.
sys.path.insert(0, os.path.join(os.path.dirname(os.path.realpath(__file__)), "lab"))
import chatroom_lab  # noqa: F401

sys.path.pop(0)

from chatroom_lab import entry_points, installed, texts
from chatroom_lab.grader_main import main
from chatroom_lab.master_signals import as_init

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
