"""Puts the program into the wheel that pyproject.toml describes.

./build makes it, unless the variable PREBUILT_CHATROOM names one that is already built for this platform.
"""
import os
import re
import subprocess
import sysconfig
from typing import Any

from elftools.elf.elffile import ELFFile
from elftools.elf.gnuversions import GNUVerNeedSection
from hatchling.builders.config import BuilderConfig
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def required_versions(program: str) -> list[str]:
    """Returns the symbol versions that a Linux program needs from shared libraries, such as GLIBC_2.34."""
    with open(program, "rb") as file:
        section = ELFFile(file).get_section_by_name(".gnu.version_r")
        if not isinstance(section, GNUVerNeedSection):
            return []
        return [version.name for _, versions in section.iter_versions() for version in versions]


def platform_tag(program: str) -> str:
    """Returns the wheel's platform. With glibc, that is the manylinux tag of the oldest one that runs the program."""
    platform = re.sub("[-.]", "_", sysconfig.get_platform())
    if not platform.startswith("linux_"):
        return platform
    minors = [int(name.split(".")[1]) for name in required_versions(program) if name.startswith("GLIBC_2.")]
    return platform.replace("linux", f"manylinux_2_{max(minors)}") if minors else platform


class Program(BuildHookInterface[BuilderConfig]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        program = os.environ.get("PREBUILT_CHATROOM")
        if not program:
            subprocess.run([os.path.join(self.root, "build")], check=True)
            program = os.path.join(self.root, "target", "release", "chatroom")
        build_data["shared_scripts"][program] = "chatroom"
        # The wheel suits every Python, but only this processor and system.
        build_data["tag"] = "py3-none-" + platform_tag(program)
        build_data["pure_python"] = False
