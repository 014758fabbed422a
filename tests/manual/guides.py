"""Compiles the guides' Rust as a reader would: in a new crate, with only the dependencies in the page's TOML blocks.

A page with a whole Cargo.toml gets the files that its blocks name in their first lines. On other pages, a block that
begins with `use` is compiled whole. Any other block is an excerpt, which tests/commands compares with compiled code
that has more crates in scope, so here only the paths that it takes from crates are imported.

Usage, from the repository's root: guides.py [FOLDER], where FOLDER has the `docs` of any release. Dependencies by git
are those of the last commit.
"""
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from static import read

CRATES = "|".join(re.findall(r'^name = "(.+)"$', read("Cargo.lock"), re.MULTILINE)).replace("-", "_")
# Ends at a type, since associated items cannot be imported.
PATH = re.compile(rf"(?<![\w:])(?:{CRATES})(?=::)(?:::[a-z_]\w*)*(?:::[A-Z]\w*)?")
# The first line of a block that is a whole file.
FILE = re.compile(r"(?:#|//) (Cargo\.toml|[\w/]+\.rs)\n")


def blocks(language: str, page: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", page, re.DOTALL | re.MULTILINE)


def files(page: str) -> dict[str, str]:
    """Returns the files of the page's crate, by their names."""
    named = {found[1]: block for block in blocks("(?:toml|rust)", page) if (found := FILE.match(block))}
    if "Cargo.toml" in named:
        return named
    # A later line for the same crate replaces the earlier one.
    dependencies = {line.split()[0]: line for line in "".join(blocks("toml", page)).splitlines() if " = " in line}
    manifest = ['[package]\nname = "guide"\nedition = "2024"\n[dependencies]', *dependencies.values()]
    code = ["#![allow(unused_imports)]"]
    for block in blocks("rust", page):
        code += [block] if block.startswith("use ") else [f"use {path} as _;" for path in PATH.findall(block)]
    return {"Cargo.toml": "\n".join(manifest), "src/lib.rs": "\n".join(code)}


def compiles(page: str, crate: Path) -> bool:
    for name, text in files(page).items():
        (crate / name).parent.mkdir(exist_ok=True)
        (crate / name).write_text(re.sub(r"/path/to/chatroom|\.\./chatroom", os.getcwd(), text))
    shutil.copy("Cargo.lock", crate)
    command = ["cargo", "check", "--quiet", "--tests", f"--manifest-path={crate}/Cargo.toml"]
    return subprocess.run(command, check=False).returncode == 0


docs = Path(*sys.argv[1:], "docs")
for name in sorted(docs.rglob("*.md")):
    page = read(name)
    if name.name == "own-simulation.md":
        # It continues the crate of another page's first section.
        page = read(name.with_name("own-protocol.md")).split("\n## ")[1] + page
    if any(map(PATH.search, blocks("rust", page))):
        with tempfile.TemporaryDirectory() as folder:
            if not compiles(page, Path(folder)):
                sys.exit(f"error: {name}: its Rust does not compile with the dependencies that it prescribes")
        print(f"{name}: checked")
