"""Temporary folders to which submissions write. Python 2.7 and 3."""
import contextlib
import os
import shutil
import tempfile

from chatroom_lab.handed_in import special

MYPY = False
if MYPY:
    from typing import Iterator  # noqa: F401


def remove(folder):     # type: (str) -> None
    """Removes a folder, even if it contains read-only folders, as Go's module cache does."""
    shutil.rmtree(folder, ignore_errors=True)
    for parent, folders, _ in os.walk(folder):
        for path in [os.path.join(parent, name) for name in folders]:
            if not os.path.islink(path) and os.stat(path).st_uid == os.geteuid():
                os.chmod(path, 0o700)
    shutil.rmtree(folder, ignore_errors=True)


@contextlib.contextmanager
def temporary(parent):      # type: (str) -> Iterator[str]
    folder = tempfile.mkdtemp(dir=parent)
    try:
        yield folder
    finally:
        remove(folder)


@contextlib.contextmanager
def copy_of(original, scratch, in_place):   # type: (str, str, bool) -> Iterator[str]
    """Yields a temporary copy of a folder. With `in_place`, the copy takes the original's path meanwhile, since
    a build may have written that path into its programs."""
    with temporary(scratch) as folder:
        copy = os.path.join(folder, "copy", os.path.basename(original))
        shutil.copytree(original, copy, symlinks=True, ignore=special)
        if not in_place:
            yield copy
            return
        aside = os.path.join(folder, "original")
        os.rename(original, aside)
        try:
            os.rename(copy, original)
            yield original
        finally:
            if os.path.lexists(original):
                os.rename(original, copy)
            os.rename(aside, original)
