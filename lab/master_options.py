"""The command line of master.py. Python 2.7 and 3."""
import argparse
import os
import sys

from chatroom_lab import address_book, installed
from chatroom_lab.master_base import labs_module
from chatroom_lab.master_constants import HERE, REPLY_LIMIT

HELP = """\
Commands, one per line on standard input; the end of the input means `exit`, and
a line that begins with # is a comment:
%s
The labs `chain`, `commit`, `ovid` and `paxos` have other commands: `--lab commit --help` lists them.
A script whose first line is `# check: LAB` ends as soon as a reply breaks a
property of that lab. `python3 grading.py --seeds` writes such scripts.

Only replies go to standard output. Errors go to standard error. The exit status
is 0 only if there was no error.

On a terminal `help` lists the commands, `ID watch` shows the events of a server as
they happen, and Tab completes commands and ids. Ctrl-C clears a partly typed line
or interrupts a command; twice on an empty line, it ends the grid.

Environment, passed on to the servers:
  CHATROOM_HOST       address of every server (default 127.0.0.1)
  CHATROOM_BASE_PORT  link port of server 0 (default 3000)
  CHATROOM_RUNTIME    std or smol
  CHATROOM_TIMEOUT    the default of --timeout

The master sets LAB_ADDRESSES for each server: HOST:PORT for every id, separated by
commas. A server listens at its own entry, and reaches its peers at theirs.

Example:
  printf '0 start 1 10000\\n0 broadcast hello\\n0 get\\n' | python3 master.py
"""


def seconds(text):
    try:
        value = float(text)
    except ValueError:
        value = 0
    if not 0 < value <= 10 ** 6:
        raise argparse.ArgumentTypeError("%r: expected a number of seconds above 0" % text)
    return value


def arguments(argv):
    parser = installed.Parser(
        prog=installed.reworded("master.py"), description="Runs a grid of chat servers by commands from standard input.",
        formatter_class=argparse.RawDescriptionHelpFormatter, add_help=False)
    parser.add_argument("-h", "--help", action="store_true", help="show this help message and exit")
    parser.add_argument("debug", nargs="?", choices=["debug"],
                        help="log events with their times on standard error, including the servers' logs")
    parser.add_argument("--lab", choices=["chain", "chat", "commit", "ovid", "paxos"],
                        help="the lab whose commands are used (default: CHATROOM_PROTOCOL, or the lab"
                             " that the script's commands belong to)")
    parser.add_argument("--vote", choices=["command", "length"],
                        help="how servers of the lab commit vote (default: a first line `vote"
                             " length`, or CHATROOM_VOTE, or command)")
    parser.add_argument("--config", metavar="FILE",
                        help="the configuration of the lab ovid (default: the boxes 127.0.0.1:5000 to 5015, which"
                             " only chat)")
    parser.add_argument("--timeout", type=seconds, metavar="SECONDS",
                        default=os.environ.get("CHATROOM_TIMEOUT") or "120",
                        help="the time limit for the whole run or, at a terminal, for each"
                             " command (default 120)")
    parser.add_argument("--servers", metavar="DIR", default=HERE, type=os.path.realpath,
                        help="the folder with the servers' ./process and ./stopall, which run in it (default: the"
                             " lab's own servers)")
    parser.add_argument("--bare-log", action="store_true",
                        help="print `get chatLog` of the lab paxos as the course's master does: only the words")
    parser.add_argument("--server-output", action="store_true",
                        help="copy the servers' standard output to standard error")
    parser.add_argument("--cuts", action="store_true",
                        help="relay the servers' links, which `cut`, `hold` and `kill after` need; with namespaces,"
                             " other programs cannot connect to the servers then (default: if the script has one)")
    parser.add_argument("--fail-fast", action="store_true",
                        help="end the run if a server does not accept connections or takes more"
                             " than %g s to reply" % REPLY_LIMIT)
    parser.add_argument("--start-limit", type=seconds, metavar="SECONDS", default="3",
                        help="how long a server may take to become operational (default 3)")
    parser.add_argument("--connect-after", type=seconds, metavar="SECONDS",
                        help="the pause between ./process and the connection to it, after which --start-limit"
                             " begins (default: none, or with --servers 3 as in the courses, and 2 in the lab chain)")
    parser.add_argument("--no-probes", action="store_true",
                        help="with --servers: do not ask `alive` to check the grid after `start` and `crash`")
    # For the grader, on a machine without namespaces.
    parser.add_argument("--ports", choices=[address_book.FIXED, address_book.ASSIGNED, address_book.PROBE],
                        help=argparse.SUPPRESS)
    parser.add_argument("--without-stopall", dest="no_stopall", action="store_true", help=argparse.SUPPRESS)
    parser.set_defaults(id_limit=address_book.MOST_ENTRIES)
    options = parser.parse_args(argv)
    if options.help:
        parser.epilog = HELP % labs_module().choose(options, b"").commands
        parser.print_help()
        sys.exit(0)
    return options
