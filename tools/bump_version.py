#!/usr/bin/env python3
"""Begins the next version, after the current one has been released.

Updates Cargo.toml, the lock files and the image tags, and begins a section in the changelog.
"""

from __future__ import annotations

import argparse
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def parse(version: str) -> tuple[int, ...]:
    if not re.fullmatch(r"(0|[1-9][0-9]*)(\.(0|[1-9][0-9]*)){2}", version):
        sys.exit(f"error: the version is {version!r}: expected MAJOR.MINOR.PATCH, such as 1.2.3")
    return tuple(map(int, version.split(".")))


def find(path: Path, pattern: str) -> re.Match[str]:
    found = re.search(pattern, path.read_text(encoding="utf-8"), re.MULTILINE)
    if not found:
        sys.exit(f"error: {path}: expected text that matches {pattern}")
    return found


def replaced(path: Path, pattern: str, replacement: str) -> dict[Path, str]:
    """Returns the new text of a file, in which `pattern` must occur."""
    found = find(path, pattern)
    return {path: found.re.sub(replacement, found.string)}


def changes(old: str, new: str) -> dict[Path, str]:
    """Returns the new text of each file. Other mentions of `old` say when a feature appeared, and must stay."""
    number = re.escape(old) + r"\b"
    renumber = rf"\g<1>{new}"
    texts = replaced(ROOT / "Cargo.toml", rf'^((?:chatroom-.*)?version = "=?){number}', renumber)
    for folder in ".", "examples/tikv-raft", "tools/bench/simulators", "tools/fuzz":
        texts |= replaced(ROOT / folder / "Cargo.lock", rf'^(name = "chatroom.*"\nversion = "){number}', renumber)

    image = rf"((?:chatroom[\w-]*|shop):){number}"
    for path in [ROOT / "docs/operating/containers.md", *ROOT.glob("docs/deploy/**/*")]:
        if path.is_file() and re.search(image.encode(), path.read_bytes()):
            texts |= replaced(path, image, renumber)

    return texts | replaced(ROOT / "CHANGELOG.md", rf"^## {number}", rf"## {new}\n\n\g<0>")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version", help="the next version, as MAJOR.MINOR.PATCH")
    new = parser.parse_args().version
    old = find(ROOT / "Cargo.toml", r'^version = "(.+)"$')[1]
    if parse(new) <= parse(old):
        sys.exit(f"error: the version is {new!r}: expected a higher one than {old}, which Cargo.toml has")
    try:
        # All changes are prepared first, so that an unexpected file leaves the checkout untouched.
        for path, text in sorted(changes(old, new).items()):
            path.write_text(text, encoding="utf-8")
            print("updated", path.relative_to(ROOT))
    except OSError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
