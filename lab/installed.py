"""Names commands as the user has them. Python 2.7 and 3, as master.py.

`chatroom master` and `chatroom grade` run the scripts from a cache, so their user has neither master.py nor
tests/. They pass the program's name in LAB_PROGRAM.
"""
import argparse
import os
import re

PROGRAM = os.environ.get("LAB_PROGRAM")
SUBCOMMANDS = {"master": "master", "grading": "grade"}
# A script as a command or as the subject of a message, but not as part of a path.
SCRIPT = re.compile(r"(?<![^\s`])(?:python3 )?(master|grading)\.py\b")


def reworded(text):    # type: (str) -> str
    """Returns a text in which subcommands replace the scripts, if the user ran one of those."""
    if not PROGRAM:
        return text
    return SCRIPT.sub(lambda script: "%s %s" % (PROGRAM, SUBCOMMANDS[script.group(1)]), text)


class Parser(argparse.ArgumentParser):
    """A command line whose help is reworded."""

    def format_help(self):    # type: () -> str
        return reworded(argparse.ArgumentParser.format_help(self))


class RewordedExit:
    """A context that rewords the message of `sys.exit`."""

    def __enter__(self):    # type: () -> None
        pass

    def __exit__(self, kind, error, traceback):    # type: (object, object, object) -> None
        if isinstance(error, SystemExit) and isinstance(error.code, str):
            error.code = reworded(error.code)
