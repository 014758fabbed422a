"""Fails if modules of a Rust crate import each other in a cycle, or if generic agent code imports entities.

    python3 tools/import_cycles.py protocols/agents/src

A module may import its ancestors and descendants, since children often extend their parent's type. Any other import
counts as one between the two siblings that contain the importer and the definition. Re-exports are followed to the
definition. Comments and test code are ignored.
"""

from __future__ import annotations

import graphlib
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

# The segments of a Rust path. Those of a module are counted from the crate's root.
Name = tuple[str, ...]

# Only words and punctuation are captured. The other alternatives skip comments, strings and characters.
TOKEN = re.compile(r"""//[^\n]*|b?r(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.[^']*|[^'\\])'|(\w+|::|\S)""", re.DOTALL)
TEST_ONLY = ["#", "[", "cfg", "(", "test", ")", "]"]

# The modules that implement entities. Generic code reaches them through `INTERFACE`.
ENTITY_MODULES = ("entities", "entity_host")
INTERFACE = ("entities", "extension")
# For each of these modules and for their protocol's crate, the only other modules that may import it.
IMPORTERS = {
    # `built_in` recognizes the type. The others only add to the crate's public API.
    "entities": {"built_in", "crate", "backup", "backup::opening", "server::injected_bugs"},
    # The server owns the host, and passes connections and events to it.
    "entity_host": {"server", "server::commands", "server::denials", "server::entities", "server::report"},
    # These build replies that the host sends to its clients.
    "chatroom_entity_protocol": {"findings", "server::scrub"},
}


@dataclass
class Module:
    file: Path
    # The path of each name that a `use` brings into scope.
    uses: dict[str, Name] = field(default_factory=dict)
    # Every path in the file, whether in a `use` or inline.
    paths: list[Name] = field(default_factory=list)


def tokenize(file: Path) -> list[str]:
    """Returns a file's tokens, without the items that only tests compile."""
    tokens: list[str] = []
    source = (match[2] for match in TOKEN.finditer(file.read_text(encoding="utf-8")) if match[2])
    for token in source:
        tokens.append(token)
        if tokens[-len(TEST_ONLY) :] == TEST_ONLY:
            del tokens[-len(TEST_ONLY) :]
            depth = 0
            for skipped in source:
                depth += (skipped in "{([") - (skipped in "})]")
                if depth == 0 and skipped in ";,}":
                    break
    return tokens


def expand(tree: list[str]) -> Iterator[tuple[str, Name]]:
    """Yields each name that the tokens of a `use` bring into scope, with its path."""
    prefixes: list[Name] = [()]
    path: Name = ()
    name = ""
    for before, token in zip(["", *tree], tree):
        if token == "{":
            prefixes.append(path)
        elif token in ",};":
            if before not in ",}":
                yield name, path
            if token == "}":
                prefixes.pop()
            path = prefixes[-1]
        elif before == "as":
            name = token
        elif token not in ("::", "as"):
            path += () if token == "self" and path else (token,)
            name = path[-1]


def load(source: Path, name: Name, file: Path) -> Iterator[tuple[Name, Module]]:
    """Yields a module and all its descendants."""
    module = Module(file)
    tokens = tokenize(file)
    for at, token in enumerate(tokens):
        if token == "mod" and tokens[at + 2] == ";":
            child = (*name, tokens[at + 1])
            folder = source.joinpath(*child)
            nested = folder / "mod.rs"
            yield from load(source, child, nested if nested.exists() else folder.with_suffix(".rs"))
        elif token == "use" and tokens[at + 1] != "<":
            uses = list(expand(tokens[at + 1 : tokens.index(";", at) + 1]))
            module.uses.update(uses)
            module.paths += [path for _, path in uses]
    code = " ".join(tokens).replace(" :: ", "::")
    module.paths += [tuple(path.split("::")) for path in re.findall(r"(?<!in )(?<![:\w])\w+(?:::\w+)+", code)]
    yield name, module


def home(modules: dict[Name, Module], scope: Name, path: Name) -> Name:
    """Returns the module that defines what `path` means in the module `scope`, or one that imports it from outside."""
    for segment in path:
        used = modules[scope].uses.get(segment)
        if segment == "crate":
            scope = ()
        elif segment == "super":
            scope = scope[:-1]
        elif (*scope, segment) in modules:
            scope = (*scope, segment)
        elif used and used[0] != segment:
            scope = home(modules, scope, used)
            if scope[-1:] != used[-1:]:
                break
        elif segment != "self":
            break
    return scope


def boundary_errors(modules: dict[Name, Module]) -> Iterator[str]:
    """Yields an error for each import that `IMPORTERS` forbids."""
    for name, module in modules.items():
        if name and name[0] in ENTITY_MODULES:
            continue
        for path in sorted(set(module.paths)):
            if (target := home(modules, name, path)) == INTERFACE and path[-1] not in modules[target].uses:
                continue
            # `home` stops at the module that imports an item from another crate.
            imported = next((modules[target].uses[part] for part in path if part in modules[target].uses), path)
            crates = {path[0], imported[0]}.difference(ENTITY_MODULES)
            owners = IMPORTERS.keys() & {*target[:1], *crates}
            if any(("::".join(name) or "crate") not in IMPORTERS[owner] for owner in owners):
                yield f"error: {module.file} uses {'::'.join(path)}: reach entities through `entities::extension`"


def cycle_errors(modules: dict[Name, Module]) -> Iterator[str]:
    """Yields an error that names one cycle, if there is any."""
    # For each module, the siblings that it imports, each with an example.
    imports: dict[Name, dict[Name, str]] = {}
    for name, module in modules.items():
        for path in module.paths:
            target = home(modules, name, path)
            fork = next((depth for depth, (a, b) in enumerate(zip(name, target), 1) if a != b), None)
            if fork:
                example = f"{module.file} uses {'::'.join(path)}"
                imports.setdefault(name[:fork], {}).setdefault(target[:fork], example)
    try:
        graphlib.TopologicalSorter(imports).prepare()
    except graphlib.CycleError as error:
        cycle = error.args[1][::-1]
        lines = ["error: modules import each other: " + " -> ".join("::".join(name) for name in cycle)]
        yield "\n  ".join(lines + [imports[a][b] for a, b in zip(cycle, cycle[1:])])


def main(source: Path) -> str | None:
    modules = dict(load(source, (), source / "lib.rs"))
    return "\n".join([*boundary_errors(modules), *cycle_errors(modules)]) or None


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
