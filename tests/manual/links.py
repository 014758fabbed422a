"""The checks of the manual that run no command: what a page or a source file names must exist."""
import glob
import os
import re
import subprocess
from collections.abc import Iterator

BLOCK = re.compile(r"^```\w*\n(.*?)^```$", re.DOTALL | re.MULTILINE)
LINK = re.compile(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)")
# Inline code that contains a slash or names a source file.
PATH = re.compile(r"`([\w.-]+/[\w./-]*|[\w-]+\.(?:rs|py))`")
# A page as an error, a help text, an alert or a comment names it, with or without its folder.
MENTION = re.compile(r"(?<![\w/-])((?:docs/[\w/]*?)?[A-Z][A-Z-]+\.md)(?:#([\w-]+))?")
# Released programs and alerting rules name these paths, so each must lead to its page for good.
POINTERS = [f"docs/{name}.md"
            for name in ["CHANGING", "COMPOSING", "ENTITIES", "MARKING", "OPERATIONS", "OVID", "PLANS"]]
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


def files() -> list[str]:
    """Returns the project's files, except for what earlier releases wrote."""
    listed = subprocess.check_output(["git", "ls-files", "-z", ":!tests/released/*/*"], text=True)
    return [name for name in listed.split("\0") if os.path.isfile(name)]


def missing(name: str, target: str, anchor: str) -> Iterator[str]:
    """Says what is wrong with a reference of the file `name`, if anything."""
    if target in POINTERS:
        yield f"{name}: {target} has moved, so name the page that it points to"
    elif not os.path.exists(target):
        yield f"{name}: there is no {target}"
    elif anchor:
        headings = re.findall(r"^#+ (.*)", prose(target), re.MULTILINE)
        if anchor not in [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings]:
            yield f"{name}: {target} has no heading #{anchor}"


def links(name: str) -> list[tuple[str, str]]:
    """Returns the file and the anchor of each link of a page."""
    return [(os.path.normpath(os.path.join(os.path.dirname(name), path)) if path else name, anchor)
            for path, anchor in LINK.findall(prose(name))]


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


def faults() -> Iterator[str]:
    """Describes everything that is wrong. The current directory must be the repository's root."""
    manual = [name for name in pages() if name not in POINTERS]
    by_name = {os.path.basename(name): name for name in manual}
    for name in files():
        if name.endswith(".md"):
            references = links(name)
        else:
            references = [(by_name.get(page, page), anchor) for page, anchor in MENTION.findall(read(name))]
        for target, anchor in references:
            yield from missing(name, target, anchor)
    for name in POINTERS:
        if not os.path.exists(name) or links(name) != [(by_name.get(os.path.basename(name)), "")]:
            yield f"{name} must link to the page of that name, since released programs print this path"
    indexed = {"docs/README.md", *(target for target, _ in links("docs/README.md"))}
    for name in manual:
        yield from races(name)
        if name.startswith("docs/") and name not in indexed:
            yield f"docs/README.md does not list {name}"
    architecture = by_name["ARCHITECTURE.md"]
    for path in PATH.findall(prose(architecture)):
        yield from missing(architecture, path, "")
