"""Makes the code under test importable without installing it.

PYTHONPATH would also reach the processes that tests start. Workers would then never use the package that the program
carries, as users' workers do.
"""

import os
import sys
from pathlib import Path

_ROOT = Path(__file__).resolve().parents[1]
# These come first, so that an installed release is not tested by mistake.
sys.path[:0] = [str(_ROOT / folder) for folder in ("python", "tests/support/kit")]
sys.path += [str(_ROOT / folder) for folder in (".ci", "examples", "tools/bench")]
# These settings let `chatroom test` run on a system that can't confine it.
os.environ["XDG_CONFIG_DIRS"] = f"{_ROOT}/tests/support/settings:{os.environ.get('XDG_CONFIG_DIRS', '/etc/xdg')}"
