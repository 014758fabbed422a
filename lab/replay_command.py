"""Words the command that marks one saved script again, under the same conditions. Python 2.7 and 3."""
import os
import sys

from chatroom_lab import installed
from chatroom_lab.grader_output import KEPT
from chatroom_lab.master_constants import HERE
from chatroom_lab.texts import label, raw

try:
    from shlex import quote
except ImportError:
    from pipes import quote

MYPY = False
if MYPY:
    from argparse import Namespace

# The options that change how a script runs. A checked script names its lab itself.
CARRIED = ("vote", "runtime", "strict", "time", "connect_after", "memory", "processes", "master_debug",
           "allow_unsandboxed")


def command(script, submission, options):   # type: (str, str | None, Namespace) -> str
    """Returns a line for the shell. Without a submission, our own servers run."""
    words = ["%s=%s" % (name, quoted(value)) for name, value in sorted(os.environ.items()) if is_carried(name)]
    if installed.PROGRAM:
        words += [quoted(installed.PROGRAM), "grade"]
    else:
        words += ["python%d" % sys.version_info[0], argument(os.path.join(HERE, "grading.py"))]
    words.append(argument(script))
    if submission:
        words += ["--submission", argument(submission)]
    elif options.no_build:
        words.append("--no-build")
    for name in CARRIED:
        value = getattr(options, name)
        if value:
            words += ["--" + name.replace("_", "-")] + ([] if value is True else [str(value)])
    if options.python != sys.executable:
        words += ["--python", quoted(options.python)]
    if options.kept != (os.path.abspath("test_output") if installed.PROGRAM else KEPT):
        words += ["--output", argument(options.kept)]
    for path in options.hide:
        words += ["--hide", argument(path)]
    for path in options.share:
        words += ["--share", argument(path)]
    for name in options.share_env:
        words += ["--share-env", quoted(name)]
    return " ".join(words)


def is_carried(variable):   # type: (str) -> bool
    """The grader chooses the host of each run itself."""
    return variable.startswith(("CHATROOM_", "LAB_BINARY")) and variable != "CHATROOM_HOST"


def as_one(paths, listing):     # type: (list[str], str) -> str
    """Returns one argument of `--hide` for any number of paths: their only folder, or a new file that lists them."""
    if len(paths) == 1 and os.path.isdir(paths[0]):
        return paths[0]
    with open(listing, "wb") as out:
        out.writelines(raw(path) + b"\n" for path in paths)
    return listing


def argument(path):     # type: (str) -> str
    """Returns a path as one would type it here."""
    relative = os.path.relpath(path)
    return quoted(os.path.abspath(path) if relative.startswith((os.pardir, "-")) else relative)


def quoted(word):   # type: (str) -> str
    if label(word).encode("utf-8") == raw(word):
        return quote(label(word))
    return "\"$(printf '%s')\"" % "".join("\\%03o" % byte for byte in bytearray(raw(word)))     # no terminal shows it
