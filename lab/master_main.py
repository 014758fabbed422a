"""Runs the master on the script from standard input. Python 2.7 and 3."""
from __future__ import print_function

import os
import subprocess
import sys

from chatroom_lab import builds, texts
from chatroom_lab.master_base import labs_module
from chatroom_lab.master_connection import Lines
from chatroom_lab.master_constants import BINARY, HERE, RECV_BYTES, SERVER_ONLY
from chatroom_lab.master_errors import exit_on_io_error
from chatroom_lab.master_options import arguments
from chatroom_lab.master_signals import Signalled, Signals
from chatroom_lab.master_waits import ready, retry_on_eintr


def script_lines(master, script, ahead=(b"", False)):
    """Yields the lines of standard input, of any length, until the deadline. `script` decodes them,
    and `ahead` is what was read before, and whether that was all."""
    lines = Lines()
    lines.feed(ahead[0])
    while True:
        while lines.complete:
            yield lines.complete.popleft()
        if ahead[1]:
            yield lines.take_partial()
            return
        ready(0, master.deadline)
        try:
            data = retry_on_eintr(os.read, 0, RECV_BYTES)
        except OSError as error:
            exit_on_io_error("read commands", error)
        if not data:
            yield lines.take_partial()
            return
        lines.feed(script.feed(data))


def typed_lines(master):
    """Returns the lines of a user at a terminal."""
    from chatroom_lab import terminal
    return terminal.typed_lines(master)


def ensure_built(lab):
    """Builds what a lab needs if it is missing. Returns False if that failed."""
    build = os.path.join(HERE, "build")
    if builds.is_on_demand():
        return builds.prepare_script(lab.name)
    if os.path.exists(BINARY) or os.environ.get("LAB_BINARY") or not os.path.exists(build):
        return True
    only_server = lab.name != "ovid"
    if only_server and os.path.exists(SERVER_ONLY):
        return True
    print("master.py: target/release/chatroom is missing, so ./build runs first (once)", file=sys.stderr)
    if only_server:
        print("master.py: --lab builds only a server; plain ./build makes the whole, optimised program",
              file=sys.stderr)
    command = [build, "--lab"] if only_server else [build]
    if subprocess.call(command, stdin=open(os.devnull), stdout=sys.stderr) == 0:
        return True
    print("master.py: ./build failed: see its output above", file=sys.stderr)
    return False


def main(argv):
    options = arguments(argv)
    for number, name in enumerate(("input", "output", "error")):
        try:
            os.fstat(number)
        except OSError:     # the next file that is opened would take its place
            sys.exit("master.py: standard %s is closed: give it a file, such as /dev/null" % name)

    too_large = texts.too_large(0, "standard input")
    if too_large:
        sys.exit("master.py: " + too_large)

    signals = Signals()
    try:
        signals.catch()
        labs = labs_module()
        script = texts.Utf8()
        ahead = (b"", False) if os.isatty(0) else labs.read_ahead(script)
        options.cuts = options.cuts or labs.needs_relays(ahead[0])
        lab = labs.choose(options, ahead[0])
        if lab.name == "chain" and ahead[1]:
            options.id_limit = ahead[0].count(b"addReplica")
        if options.servers == HERE and not ensure_built(lab):
            return 1
        master = lab(options, signals)
        if master.interactive:
            signals.catch_user()
            return master.run(typed_lines)
        return master.run(lambda master: script_lines(master, script, ahead))
    except Signalled as signalled:
        return 128 + signalled.number
