"""Applies the manual's blocks marked `diff`. As a program, it applies the block in a file to the current directory.

A block's first line is a comment with a file's name. Its other lines begin with a blank, `+` or `-`.
"""
import shutil
import subprocess
import sys
from pathlib import Path

IN_CHECKOUT = "<!-- transcripts: checkout -->"


def is_diff(block: str) -> bool:
    return any(line.startswith("+") for line in block.splitlines())


def changed(block: str) -> tuple[Path, str]:
    """Returns the file that a block changes, and its new text. Raises ValueError unless the block fits in one place."""
    first, *lines = block.splitlines(keepends=True)
    path = Path(first.removeprefix("# ").strip())
    before, after = ("\n" + "".join(line[1:] for line in lines if line[0] in marks) for marks in (" -", " +"))
    text = path.read_text(encoding="utf-8")
    if text.count(before) != 1:
        raise ValueError(f"{path} has these lines {text.count(before)} times, expected once:{before}")
    return path, text.replace(before, after)


def copy_checkout(root: str, folder: str) -> None:
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"],
                                     cwd=root, text=True)
    for name in listed.split("\0"):
        if Path(root, name).is_file():
            Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(Path(root, name), Path(folder, name), follow_symlinks=False)


if __name__ == "__main__":
    file, new_text = changed(Path(sys.argv[1]).read_text(encoding="utf-8"))
    file.write_text(new_text, encoding="utf-8")
