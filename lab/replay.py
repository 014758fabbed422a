"""What `chatroom up --script` runs. Python 2.7 and 3.

    replay.py check SCRIPT [DIR]    prints the script's lab and number of servers, or its mistake
    replay.py run SCRIPT [DIR]      runs it
    replay.py show SCRIPT OPTIONS   runs it with these options of the master, as `run` does in the sandbox

DIR is a submission, if the servers are not ours. Standard input is a socket to the page. Before the script begins,
we send a byte when the servers are built, and the page answers with one when it is open.
"""
import os
import shutil
import sys
import tempfile

from chatroom_lab import installed, labs, replay_master, replay_sandbox, replay_script, texts
from chatroom_lab.master_options import arguments
from chatroom_lab.master_signals import Signalled, Signals

MYPY = False
if MYPY:
    from argparse import Namespace

INVALID = 2     # the exit status for a script with a mistake
TIMEOUT = "300"     # seconds, as for the grader's longest scripts


def check(options, script):     # type: (Namespace, bytes) -> int
    lab = labs.choose(options, script)
    size = replay_script.check(lab(options, Signals()), script)
    print("%s %d" % (lab.name, size))
    return 0


def run(options, script):   # type: (Namespace, bytes) -> int
    signals = Signals()
    signals.catch()
    os.write(0, b"\n")
    if not os.read(0, 1):
        return 1
    lines = script.split(b"\n")
    options.cuts = labs.needs_relays(script)
    options.timeout += replay_master.PACE * len(lines)
    lab = replay_master.watched(labs.choose(options, script))
    state = tempfile.mkdtemp(prefix="chatroom-up-")
    if lab.name in ("commit", "paxos"):     # our servers would share their files with those of any other master
        os.environ["CHATROOM_STATE"] = state
    try:
        return int(lab(options, signals).run(lambda _: lines))
    finally:
        shutil.rmtree(state, ignore_errors=True)


def main(mode, path, *more):    # type: (str, str, *str) -> int
    if mode == "run" and more:
        return replay_sandbox.run(path, more[0])
    given = list(more) if mode == "show" else ["--servers=" + servers for servers in more] + ["--no-probes"]
    options = arguments(given + ["--fail-fast", "--server-output",
                                        "--timeout", os.environ.get("CHATROOM_TIMEOUT") or TIMEOUT])
    try:
        return (check if mode == "check" else run)(options, replay_script.read(path))
    except replay_script.Invalid as invalid:
        at, message, hint = invalid.args
        place = texts.label(path) + (":%d" % at if at else "")
        os.write(2, ("error: %s: %s\nhint: %s\n" % (place, message, installed.reworded(hint))).encode("utf-8"))
        return INVALID
    except Signalled as signalled:
        return 128 + int(signalled.number)


if __name__ == "__main__":
    with installed.RewordedExit():
        sys.exit(main(*sys.argv[1:]))
