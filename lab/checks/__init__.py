"""Scripts that are judged by their lab's properties, instead of by an expected output. Python 2.7 and 3.

Such a script begins with `# check: LAB`. Each lab has a checker, which does no I/O. It says which
commands the lab's algorithm must survive next, which the generator and the shrinker obey, and it judges
the replies, which the master gives it as they come.

The properties and their names are the simulator's. Its checkers read our servers' inner events, so they
cannot watch a server that only replies. These check the part of each property that replies show.

A checker must be able to trace each log entry to its source. So a Paxos message has no comma, and the text of a
broadcast, up to its first comma, may be repeated only on the very next line.
"""
import re

LABS = ("chain", "chat", "commit", "paxos")
# The kinds of faults. Each is the beginning of its commands' names, so `crash` includes the crash points.
FAULTS = ("crash", "kill", "pause", "cut", "hold", "stranger")
# The kinds that each lab's assignment allows.
LAB_FAULTS = {"chain": ("crash", "kill", "hold"), "chat": FAULTS, "commit": ("crash", "kill"),
              "paxos": ("crash", "kill", "pause", "cut", "hold")}


def header(lab):    # type: (str) -> str
    return "# check: " + lab


def named_lab(script):      # type: (bytes) -> str | None
    """Returns the word after `# check:` in a script's first line, or None."""
    found = re.match(br"(?i)\s*#[ \t]*check:[ \t]*([a-z]+)[ \t]*([\r\n]|\Z)", script)
    return str(found.group(1).lower().decode("ascii")) if found else None


def has_header_like(script):    # type: (bytes) -> bool
    """Whether some comment seems to be meant as `# check: LAB`."""
    return bool(re.search(br"(?im)^[ \t]*#\W{0,9}check\W{1,9}(%s)\b" % "|".join(LABS).encode("ascii"), script))
