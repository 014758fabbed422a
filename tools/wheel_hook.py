"""Puts the program into the wheel that pyproject.toml describes.

./build makes it, unless the variable PREBUILT_CHATROOM names one that is already built for this platform.
"""
import os
import re
import struct
import subprocess
import sysconfig
from typing import Any

from elftools.elf.elffile import ELFFile
from elftools.elf.gnuversions import GNUVerNeedSection
from hatchling.builders.config import BuilderConfig
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# The processors in a Mach-O header, and its commands that name the oldest macOS, with the offset of that version.
MACH_PROCESSORS = {0x01000007: "x86_64", 0x0100000C: "arm64"}
MACH_VERSION_OFFSETS = {0x24: 8, 0x32: 12}


def required_versions(program: str) -> list[str]:
    """Returns the symbol versions that a Linux program needs from shared libraries, such as GLIBC_2.34."""
    with open(program, "rb") as file:
        section = ELFFile(file).get_section_by_name(".gnu.version_r")
        if not isinstance(section, GNUVerNeedSection):
            return []
        return [version.name for _, versions in section.iter_versions() for version in versions]


def macos_tag(program: str) -> str:
    """Returns the platform of a macOS program. Python's own may claim two processors, or a version that pip rejects."""
    with open(program, "rb") as file:
        _, processor, _, _, count, size, _, _ = struct.unpack("<8I", file.read(32))
        commands = file.read(size)
    for _ in range(count):
        kind, size = struct.unpack_from("<2I", commands)
        if kind in MACH_VERSION_OFFSETS:
            _, minor, major = struct.unpack_from("<BBH", commands, MACH_VERSION_OFFSETS[kind])
            # From macOS 11 on, a tag has only the major version.
            return f"macosx_{major}_{minor if major < 11 else 0}_{MACH_PROCESSORS[processor]}"
        commands = commands[size:]
    raise ValueError(f"{program}: expected a program that names its oldest version of macOS")


def platform_tag(program: str) -> str:
    """Returns the wheel's platform. With glibc, that is the manylinux tag of the oldest one that runs the program."""
    platform = re.sub("[-.]", "_", sysconfig.get_platform())
    if platform.startswith("macosx_"):
        return macos_tag(program)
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
