"""MkDocs' hooks, which make a site of Markdown that is written to be read in a checkout.

The site has the repository's layout and all of its Markdown, so relative links work in both, and MkDocs checks
them all. A source file or folder to which a page links gets a page that shows it.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import references
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

ROOT = Path(__file__).resolve().parents[2]
INDEX = "docs/README.md"
# The target of a relative link that has no anchor.
TARGET = re.compile(r"(?<=\]\()[\w./@-]+(?=\))")
UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n"
REFERENCES = [
    ("Python API", "docs/reference/python.md", references.python),
    ("Commands", "docs/reference/commands.md", references.commands),
    ("The grid file", "docs/reference/grid-file.md", references.grid_file),
]


def on_config(config: MkDocsConfig) -> None:
    """Makes the navigation from the index: a section for each heading, and an entry for each item below it."""
    sections = {}
    for section in (ROOT / INDEX).read_text("utf-8").split("\n## ")[1:]:
        heading, _, body = section.partition("\n")
        items = re.findall(r"^- \[(.+?)\]\((.+?)\)", body, re.MULTILINE)
        sections[heading] = [{title: resolve(INDEX, target)} for title, target in items]
    sections["Reference"][:0] = [{title: name} for title, name, _ in REFERENCES]
    config.nav = [{"Overview": "README.md"}, {"Contents": INDEX}]
    config.nav.extend({heading: entries} for heading, entries in sections.items())


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Replaces the files that MkDocs has found in docs/, and keeps those of the theme."""
    site = [file for file in files if file.src_dir != config.docs_dir]
    for name in [*project_files("docs/images"), *project_files("tools/site/*.css")]:
        site.append(File.generated(config, name, abs_src_path=str(ROOT / name)))
    for _, name, generate in REFERENCES:
        site.append(File.generated(config, name, content=generate()))
    sources: set[str] = set()
    for name in project_files("*.md"):
        # A page in docs/ that the index lacks gets a warning.
        inclusion = InclusionLevel.INCLUDED if name.startswith("docs/") else InclusionLevel.NOT_IN_NAV
        site.append(File.generated(config, name, content=link_sources(name, sources), inclusion=inclusion))
    for name in sorted(sources):
        site.append(File.generated(config, f"{name}.md", content=show(name), inclusion=InclusionLevel.NOT_IN_NAV))
    return Files(site)


def project_files(pattern: str) -> list[str]:
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", pattern]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return [name for name in names if (ROOT / name).exists()]


def resolve(page: str, target: str) -> str:
    return os.path.normpath(os.path.join(os.path.dirname(page), target))


def link_sources(page: str, sources: set[str]) -> str:
    """Returns a page whose links to source files and folders lead to pages, and adds those to `sources`."""

    def redirect(match: re.Match[str]) -> str:
        target = match[0].rstrip("/")
        name = resolve(page, target)
        if name.endswith(".md") or name.startswith("docs/images/") or not (ROOT / name).exists():
            return target
        if (ROOT / name / "README.md").exists():
            return f"{target}/README.md"
        sources.add(name)
        return f"{target}.md"

    return TARGET.sub(redirect, (ROOT / page).read_text("utf-8"))


def show(name: str) -> str:
    """Returns a page with the text of a file, or the files in a folder."""
    path = ROOT / name
    text = "\n".join(project_files(name)) if path.is_dir() else path.read_text("utf-8")
    return f"{UNSEARCHED}# `{name}`\n\n`````{path.suffix[1:]}\n{text}\n`````\n"
