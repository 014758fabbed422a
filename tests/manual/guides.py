"""Compiles the guides' Rust as a reader would: in a new crate, with only the dependencies in the page's TOML blocks.

A block that begins with `use` is compiled whole. Any other block is an excerpt, which tests/commands compares with
compiled code that has more crates in scope, so here only the paths that it takes from crates are imported.
The dependencies are those of the last commit. .ci/outside runs this from the repository's root.
"""
import glob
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
# This page continues the crate of another page's first section.
FIRST_TEST = read("docs/services/own-protocol.md").split("\n## ")[1]
STARTS = {"docs/services/own-simulation.md": FIRST_TEST}


def blocks(language: str, page: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", page, re.DOTALL | re.MULTILINE)


def compiles(page: str, crate: Path) -> bool:
    toml = "".join(blocks("toml", page)).replace("/path/to/chatroom", os.getcwd())
    # A later line for the same crate replaces the earlier one.
    dependencies = {line.split()[0]: line for line in toml.splitlines() if " = " in line}
    manifest = ['[package]\nname = "guide"\nedition = "2024"\n[lib]\npath = "lib.rs"\n[dependencies]']
    (crate / "Cargo.toml").write_text("\n".join([*manifest, *dependencies.values()]))
    code = ["#![allow(unused_imports)]"]
    for block in blocks("rust", page):
        code += [block] if block.startswith("use ") else [f"use {path} as _;" for path in PATH.findall(block)]
    (crate / "lib.rs").write_text("\n".join(code))
    shutil.copy("Cargo.lock", crate)
    command = ["cargo", "check", "--quiet", "--tests", f"--manifest-path={crate}/Cargo.toml"]
    return subprocess.run(command, check=False).returncode == 0


for name in sys.argv[1:] or sorted(glob.glob("docs/**/*.md", recursive=True)):
    page = STARTS.get(name, "") + read(name)
    # docs.py builds the pages that have a whole Cargo.toml.
    if any(map(PATH.search, blocks("rust", page))) and "# Cargo.toml\n" not in page:
        with tempfile.TemporaryDirectory() as folder:
            if not compiles(page, Path(folder)):
                sys.exit(f"error: {name}: its Rust does not compile with the dependencies that it prescribes")
        print(f"{name}: checked")
