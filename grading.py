#!/usr/bin/env python3
"""The lab's grader: runs scripts through master.py and compares what it prints.

Runs under Python 2.7 and under Python 3 from 3.8, with the standard library only. The code is in lab/grader_*.py.
"""
import os
import sys

# Only the package is imported from the path. Its modules must not hide those of the standard library.
sys.path.insert(0, os.path.join(os.path.dirname(os.path.realpath(__file__)), "lab"))
import chatroom_lab  # noqa: F401

sys.path.pop(0)

from chatroom_lab import installed
from chatroom_lab.grader_main import main
from chatroom_lab.master_signals import as_init

if __name__ == "__main__":
    as_init()
    with installed.RewordedExit():
        try:
            sys.exit(main(sys.argv[1:]))
        except EnvironmentError as failure:
            sys.exit("grading.py: %s" % failure)
