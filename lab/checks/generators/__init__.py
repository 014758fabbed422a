"""Generates a script from a seed, for each lab."""
from chatroom_lab.checks import FAULTS, header
from chatroom_lab.checks.generators.base import Script
from chatroom_lab.checks.generators.chain import ChainScript
from chatroom_lab.checks.generators.chat import ChatScript
from chatroom_lab.checks.generators.commit import CommitScript
from chatroom_lab.checks.generators.paxos import PaxosScript

MYPY = False
if MYPY:
    from typing import Callable, Iterable

SCRIPTS = {"chain": ChainScript, "chat": ChatScript, "commit": CommitScript,
           "paxos": PaxosScript}    # type: dict[str, Callable[[int], Script]]


def generate(lab, seed, vote=None, faults=FAULTS):      # type: (str, int, str | None, Iterable[str]) -> list[str]
    """Returns the lines of a script, which depend on nothing else."""
    script = SCRIPTS[lab](seed)
    script.faults = frozenset(faults)
    if lab == "commit" and vote == "length":
        script.do("vote length")
    return [header(lab)] + script.write()
