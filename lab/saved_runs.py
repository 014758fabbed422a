"""Keeps the verdict on each run of a case in a file, for `--resume`. Python 2.7 and 3.

A verdict is reused only under the same *key*, a digest of all that it depends on.
"""
import hashlib
import json
import os

from chatroom_lab.texts import raw

FIELDS = ("faults", "stderr", "cause", "failed_start", "seconds", "timeline", "untested", "guarantees")
ORIGIN = ".origin"      # in the folder of a submission's runs: the path of the submission


def digest(parts):      # type: (list[bytes]) -> str
    return hashlib.sha256(b"".join(b"%d:%s" % (len(part), part) for part in parts)).hexdigest()


def fingerprint(path, without):     # type: (str, list[str]) -> str
    """Returns a digest of the names, sizes and times of a file, or of the files in a folder."""
    paths = [] if os.path.isdir(path) else [path]
    for parent, folders, files in os.walk(path):
        folders[:] = [name for name in folders if os.path.join(parent, name) not in without]
        paths.extend(os.path.join(parent, name) for name in files)
    return digest([described(each) for each in sorted(paths) if each not in without])


def described(path):    # type: (str) -> bytes
    try:
        status = os.lstat(path)
    except OSError:
        return raw(path)    # copying the submission reports it
    return b"%s %d %f" % (raw(path), status.st_size, status.st_ctime)


def save(path, key, run):   # type: (str, str, object) -> None
    try:
        with open(path, "w") as out:
            json.dump({key: [getattr(run, name) for name in FIELDS]}, out)
    except EnvironmentError as error:
        raise OSError(error.errno, error.strerror, path)    # a failed write names no file


def restore(path, key, run):    # type: (str, str, object) -> bool
    """Gives a run its saved verdict. Returns False if there is none, or it was cut short or is outdated."""
    try:
        with open(path) as source:
            values = json.load(source)[key]
    except (EnvironmentError, ValueError, KeyError, TypeError):
        return False
    for name, value in zip(FIELDS, values):
        setattr(run, name, value)
    return True


def save_origin(folder, path):      # type: (str, str) -> None
    with open(os.path.join(folder, ORIGIN), "wb") as out:
        out.write(raw(path))


def follow_renames(kept, paths, folders):   # type: (str, list[str], list[str]) -> None
    """Moves the runs of submissions to their current folders. A name has the parts in which a path differs from
    the others, so adding one submission can rename them all."""
    wanted = dict(zip(map(raw, paths), folders))
    for name in os.listdir(kept):
        old = os.path.join(kept, name)
        try:
            with open(os.path.join(old, ORIGIN), "rb") as source:
                new = wanted.get(source.read())
            if new and not os.path.exists(new):
                os.rename(old, new)
        except EnvironmentError:
            pass    # it belongs to no submission, or its cases run again
