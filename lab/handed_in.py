# -*- coding: utf-8 -*-
"""What students hand in: folders and archives, and lists of them. Python 2.7 and 3, as grading.py."""
from __future__ import print_function

import codecs
import collections
import errno
import os
import shutil
import stat
import sys

from chatroom_lab.archives import ENDING, is_archive, is_inside, unpack
from chatroom_lab.texts import HEAD_BYTES, file_name, is_script, label, utf8

MOST = 1 << 20          # bytes in a list of submissions or of points
DEPTH = 8               # how many folders and archives may be around the programs
PROGRAMS = ("build", "process", "stopall")


def lines_of(path):     # type: (str) -> list[str]
    """Returns the lines of a small text file. A huge one is refused before it is read."""
    with open(path, "rb") as source:
        data = source.read(MOST + 1)
    if len(data) > MOST:
        raise IOError(errno.EFBIG, os.strerror(errno.EFBIG))
    data = utf8(data)
    if b"\0" in data:
        raise IOError(errno.EINVAL, "it is no text file")
    return [file_name(line.strip()) for line in data.split(b"\n")]


def find(given):        # type: (list[str]) -> list[str]
    """Returns the folders and archives that `--submission` names. Each argument is one of them, or a
    file that lists them."""
    found = []
    for path in given:
        if is_submission(path):
            found.append(path)
            continue
        try:
            lines = [line for line in lines_of(path) if line and not line.startswith("#")]
        except (IOError, OSError) as error:
            sys.exit("grading.py: --submission %s: %s: expected a folder, a ZIP or tar file, or a text file that"
                     " lists them" % (label(path), error.strerror))
        if not lines:
            sys.exit("grading.py: --submission %s: it lists no submission: expected a folder or an archive in each"
                     " line" % label(path))
        for line in lines:
            listed = os.path.join(os.path.dirname(path), os.path.expanduser(line))
            if not is_submission(listed):
                sys.exit("grading.py: %s lists %s, which is not a folder or a ZIP file or a tar file"
                         % (label(path), label(line)))
            found.append(listed)
    return list(collections.OrderedDict.fromkeys(map(os.path.realpath, found)))


def is_submission(path):    # type: (str) -> bool
    return os.path.isdir(path) or is_archive(path)


def names(paths):       # type: (list[str]) -> list[str]
    """Returns the parts in which the paths differ: `alice` and `bob` for class/alice/lab1 and
    class/bob/lab1."""
    bare = [ENDING.sub("", path) for path in paths]
    if len(set(bare)) == len(paths):
        paths = bare
    if len(paths) == 1:
        return [os.path.basename(paths[0])]
    parts = [path.split(os.sep) for path in paths]
    for end in (0, -1):
        while len(set(each[end] for each in parts)) == 1 and min(map(len, parts)) > 1:
            for each in parts:
                del each[end]
    return [os.sep.join(each) for each in parts]


def copy(path, folder):     # type: (str, str) -> str
    """Copies or unpacks a submission to a new folder. Returns the folder in it that has the
    programs. Raises ValueError if the archive is broken, or IOError or OSError."""
    if os.path.isdir(path):
        shutil.copytree(path, folder, symlinks=True, ignore=special)
        detach(folder, path)
    else:
        unpack(path, folder)
    for _ in range(DEPTH):
        inner = None if has_programs(folder) else unwrap(folder)
        if inner is None:
            break
        folder = inner
    restore_programs(folder)
    return folder


def has_programs(folder):   # type: (str) -> bool
    """Whether a folder has ./process, or a ./build that may make it."""
    build, process = [os.path.join(folder, name) for name in ("build", "process")]
    return os.path.isfile(build) or os.path.isfile(process) or os.path.islink(process)


def unwrap(folder):     # type: (str) -> str | None
    """Returns the one folder in this one that may have the programs, unpacked if it is an archive."""
    inside = [os.path.join(folder, name) for name in os.listdir(folder)
              if not name.startswith(".") and name != "__MACOSX"]
    inside = [path for path in inside if not os.path.islink(path)]
    if len(inside) > 1:     # a report may lie beside it
        inside = [path for path in inside if has_programs(path)] or [path for path in inside if ENDING.search(path)]
    if len(inside) != 1 or not is_submission(inside[0]):
        return None
    if os.path.isdir(inside[0]):
        return inside[0]
    unpack(inside[0], inside[0] + ".unpacked")
    return inside[0] + ".unpacked"


def detach(folder, original):   # type: (str, str) -> None
    """Makes a copy writable, and turns its links into the original into links into the copy."""
    for parent, folders, files in os.walk(folder):
        os.chmod(parent, os.stat(parent).st_mode | 0o700)
        for path in [os.path.join(parent, name) for name in folders + files]:
            if not os.path.islink(path):
                os.chmod(path, os.stat(path).st_mode | 0o600)
            elif os.path.isabs(os.readlink(path)) and is_inside(path, original):
                target = os.path.relpath(os.path.realpath(path), os.path.realpath(original))
                os.remove(path)
                os.symlink(os.path.join(folder, target), path)


def special(folder, found):     # type: (str, list[str]) -> list[str]
    """Returns the names of sockets and the like, which a server may have left and nobody can copy,
    and the lost+found of a mounted volume, which only root can read."""
    modes = [(name, os.lstat(os.path.join(folder, name)).st_mode) for name in found]
    return [name for name, mode in modes
            if name == "lost+found" or not (stat.S_ISREG(mode) or stat.S_ISDIR(mode) or stat.S_ISLNK(mode))]


def restore_programs(folder):   # type: (str) -> None
    """Restores the programs, except links out of the folder: no sandbox protects their targets here."""
    for program in [os.path.join(folder, name) for name in PROGRAMS]:
        real = os.path.realpath(program)
        # realpath gives up silently on a loop or on a path that is too long, and leaves links in its result.
        if real == os.path.realpath(real) and is_inside(real, folder):
            restore(real)


def restore(program):       # type: (str) -> None
    """Makes a program executable, and ends the lines of a script as Linux needs it: an archive or a
    clone on Windows may have lost both."""
    if not os.path.isfile(program):
        return
    os.chmod(program, os.stat(program).st_mode | 0o755)
    with open(program, "rb") as source:
        head = source.read(HEAD_BYTES)
        from_windows = head.startswith(codecs.BOM_UTF8) or head.split(b"\n", 1)[0].endswith(b"\r")
        if not (is_script(head) and from_windows):
            return
        script = utf8(head + source.read())
    with open(program, "wb") as out:
        out.write(script.replace(b"\r\n", b"\n"))
