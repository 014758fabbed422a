"""The checks of the manual that run no command. `mkdocs build --strict` checks the links between its pages."""
import glob
import os
import re
import subprocess
from collections.abc import Iterator

import changes

BLOCK = re.compile(r"^```\w*\n(.*?)^```$", re.DOTALL | re.MULTILINE)
# Inline code that contains a slash or names a source file.
PATH = re.compile(r"`([\w.-]+/[\w./-]*|[\w-]+\.(?:rs|py))`")
# A page as an error, a help text, an alert or a comment names it: by its path from the repository's root.
MENTION = re.compile(r"((?<![\w-])docs/[\w/-]+\.md|(?<![\w/-])[A-Z][A-Z-]+\.md)(?:#([\w-]+))?")
# These name pages that no checkout of this version has: those of earlier releases, and the generated ones.
OTHER_PAGES = ["tests/released/*/*", "tools/site/hooks.py"]
ARCHITECTURE = "docs/internals/architecture.md"
# A command that starts something in the background, and the commands that wait for it by themselves.
START = re.compile(r"(?!\w+\(\) ).*&(?: done)?")
WAITS = re.compile(r"chatroom (ask|backup|entity|grid apply|kv|restore) |curl .*--retry-connrefused|ready\b"
                   r"|python3 client\.py|\./ovid ")


def read(name: str) -> str:
    with open(name, encoding="utf-8", errors="replace") as file:
        return file.read()


def prose(name: str) -> str:
    """Returns a page without its code blocks."""
    return BLOCK.sub("", read(name))


def pages() -> list[str]:
    return sorted(glob.glob("*.md") + glob.glob("docs/**/*.md", recursive=True))


def sources() -> list[str]:
    """Returns the files whose mentions of pages are checked."""
    excluded = [f":!{pattern}" for pattern in ["*.md", *OTHER_PAGES]]
    listed = subprocess.check_output(["git", "ls-files", "-z", *excluded], text=True)
    return [name for name in listed.split("\0") if os.path.isfile(name)]


def missing(name: str, target: str, anchor: str) -> Iterator[str]:
    """Says what is wrong with a reference of the file `name`, if anything."""
    if not os.path.exists(target):
        yield f"{name}: there is no {target}"
    elif anchor:
        headings = re.findall(r"^#+ (.*)", prose(target), re.MULTILINE)
        if anchor not in [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings]:
            yield f"{name}: {target} has no heading #{anchor}"


def races(name: str) -> Iterator[str]:
    """Describes each command of a page that could come too early if it is pasted with the start of a server."""
    for block in BLOCK.findall(read(name)):
        starting = False
        for command in re.findall(r"^\$ (.*)", block, re.MULTILINE):
            if START.fullmatch(command):
                starting = True
            elif starting and not re.match(r"\w+=", command):
                starting = False
                if not WAITS.match(command):
                    yield f"{name}: `{command}` does not wait for what was started before it"


def misfits(name: str) -> Iterator[str]:
    """Describes each change on a page that no longer fits the checkout."""
    if changes.IN_CHECKOUT in read(name):
        for block in filter(changes.is_diff, BLOCK.findall(read(name))):
            try:
                changes.changed(block)
            except (OSError, ValueError) as error:
                yield f"{name}: {error}"


def faults() -> Iterator[str]:
    """Describes everything that is wrong. The current directory must be the repository's root."""
    for name in sources():
        for page, anchor in MENTION.findall(read(name)):
            yield from missing(name, page, anchor)
    for name in pages():
        yield from races(name)
        yield from misfits(name)
    for path in PATH.findall(prose(ARCHITECTURE)):
        yield from missing(ARCHITECTURE, path, "")
