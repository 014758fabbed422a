"""Puts the program into the wheel that pyproject.toml describes.

./build makes it, unless the variable PREBUILT_CHATROOM names one that is already built for this platform.
"""
import os
import re
import subprocess
import sysconfig
from typing import Any

from hatchling.builders.config import BuilderConfig
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Program(BuildHookInterface[BuilderConfig]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        program = os.environ.get("PREBUILT_CHATROOM")
        if not program:
            subprocess.run([os.path.join(self.root, "build")], check=True)
            program = os.path.join(self.root, "target", "release", "chatroom")
        build_data["shared_scripts"][program] = "chatroom"
        # The wheel suits every Python, but only this processor and system.
        build_data["tag"] = "py3-none-" + re.sub("[-.]", "_", sysconfig.get_platform())
        build_data["pure_python"] = False
