"""Generates a script from a seed, for each lab."""
from checks import header
from checks.generators.base import Script
from checks.generators.chain import ChainScript
from checks.generators.chat import ChatScript
from checks.generators.commit import CommitScript
from checks.generators.paxos import PaxosScript

MYPY = False
if MYPY:
    from typing import Callable

SCRIPTS = {"chain": ChainScript, "chat": ChatScript, "commit": CommitScript,
           "paxos": PaxosScript}    # type: dict[str, Callable[[int], Script]]


def generate(lab, seed, vote=None):     # type: (str, int, str | None) -> list[str]
    """Returns the lines of a script, which depend on nothing else."""
    script = SCRIPTS[lab](seed)
    if lab == "commit" and vote == "length":
        script.do("vote length")
    return [header(lab)] + script.write()
