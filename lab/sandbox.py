#!/usr/bin/env python3
# -*- coding: utf-8 -*-
"""Runs an untrusted program in separate Linux namespaces, with limits.

`python3 sandbox.py [OPTIONS] -- COMMAND…`. The program has a private loopback network, sees only
its own processes, and can write to /tmp and to the folders that the options name. The options also
decide what it can read: the grader closes everything but the system's folders, and then shows what
visibility.py allows. When COMMAND ends, every process that it started is killed, including detached
ones. SIGALRM kills them all early. Needs Linux 5.11 and either root or unprivileged user namespaces.
Python 2.7 and 3.
"""
from __future__ import print_function

import argparse
import ctypes
import errno
import os
import re
import resource
import select
import signal
import sys

import fcntl

from chatroom_lab import installed, landlock
from chatroom_lab.mounts import BIND, PRIVATE, READ_ONLY, RECURSIVE, REMOUNT, make_mount_point, mount, mount_table
from chatroom_lab.namespaces import NEW_NETWORK, NEW_USER, set_up_network, system, unshare
from chatroom_lab.overlays import Overlays
from chatroom_lab.texts import raw

NAME = "sandbox" if installed.PROGRAM else "sandbox.py"     # begins each error message

# From the system headers sched.h, sys/mount.h and sys/prctl.h.
NEW_MOUNTS, NEW_IPC, NEW_PROCESSES = 0x00020000, 0x08000000, 0x20000000
KEPT_FLAGS = {"nosuid": 2, "nodev": 4, "noexec": 8, "noatime": 1024, "nodiratime": 2048, "relatime": 1 << 21}
DIE_WITH_PARENT, ADOPT_ORPHANS = 1, 36

AS_OTHERS, BEFORE_OTHERS = 0, 1

EXCEEDED = 122      # the exit status after a limit was exceeded
UNUSABLE = 125      # the exit status if no sandbox can be created
CHECK_EVERY = 0.2   # seconds between two checks of the limits
FILE_BYTES = 256 << 20
DEVICES = ("null", "zero", "full", "random", "urandom")
KERNEL_FILES = ("/proc/sys", "/proc/sysrq-trigger", "/proc/irq", "/proc/bus", "/proc/fs")
TMP_SIZE = "2g"     # the limit on everything written to /tmp and to copies
MIB = 1 << 20
LATER_THREADS = 4096    # room for the cases that start later, if there is no user namespace


def links_on_the_way(path):     # type: (str) -> dict[str, str]
    """Returns the symbolic links through which an existing path leads, each with its target."""
    if path == os.path.dirname(path):
        return {}
    links = links_on_the_way(os.path.dirname(path))
    folder = os.path.realpath(os.path.dirname(path))
    link = os.path.join(folder, os.path.basename(path))
    if os.path.islink(link):
        links[link] = os.readlink(link)
        links.update(links_on_the_way(os.path.join(folder, links[link]).rstrip("/")))
    return links


class Files(object):
    """The part of the machine's files that the program sees."""

    def __init__(self, options):
        # What each folder becomes: "empty", "read" (only), "write", or "copy", which writes to a
        # separate layer that is removed with the sandbox. "home" is a copy of only what is shown in it.
        self.folders = {}
        self.links = {}
        home = [options.home] if options.home else []
        for kind, paths in (("empty", options.close), ("show", options.show), ("read", options.read),
                            ("copy", options.copy), ("write", options.write), ("empty", options.hide)):
            self.folders.update((os.path.realpath(path), kind) for path in paths if os.path.exists(path))
        for path in map(os.path.realpath, home):
            self.folders[path] = "copy" if self.folders.get(path) in ("show", "copy") else "home"
        for path in filter(os.path.exists, options.show + home):
            self.links.update(links_on_the_way(os.path.abspath(path)))
        self.folders["/tmp"] = "empty"      # also if it is the home directory
        self.folders.pop("/", None)
        # Only what changes the view needs a mount. There may be thousands of submissions.
        self.folders = dict((path, kind) for path, kind in self.folders.items()
                            if kind not in ("empty", "show") or path == "/tmp"
                            or (kind == "show") == (self.around(path) in ("empty", "home")))
        self.in_home = [path for path, kind in self.folders.items() if (kind, self.around(path)) == ("show", "home")]
        for path in self.in_home:
            del self.folders[path]
        self.options = options
        self.overlays = None

    def around(self, path):
        """Returns what the nearest folder around this path becomes, or None."""
        while path != "/":
            path = os.path.dirname(path)
            if path in self.folders:
                return self.folders[path]
        return None

    def arrange(self):
        mount("none", "/", flags=RECURSIVE | PRIVATE)
        self.overlays = Overlays(self.options.layer, self.options.save_layer, list(self.folders))
        opened = dict((path, os.open(path, os.O_RDONLY)) for path, kind in self.folders.items() if kind != "empty")
        # Outer folders first, since each may hide or show part of the one around it. /tmp is the
        # very first, since it holds the layers of copies.
        for path in sorted(self.folders, key=lambda path: (path != "/tmp", path)):
            original = "/proc/self/fd/%d" % opened.get(path, -1)
            if not os.path.exists(path):
                make_mount_point(path, os.path.isfile(original))
            self.arrange_one(path, self.folders[path], original)
        for descriptor in opened.values():
            os.close(descriptor)
        for link, target in self.links.items():
            if not os.path.lexists(link):
                make_mount_point(os.path.dirname(link), False)
                os.symlink(target, link)
        if self.options.home and os.path.isfile("/etc/passwd"):
            self.register_home()
        self.overlays.seal()
        self.make_devices()
        self.protect()
        mount("proc", "/proc", "proc")
        # Root can write to root's files even without capabilities, so kernel settings become
        # read-only.
        for path in KERNEL_FILES:
            if os.path.exists(path):
                mount(path, path, flags=BIND | RECURSIVE)
                mount("none", path, flags=REMOUNT | BIND | READ_ONLY)

    def arrange_one(self, path, kind, original):
        if kind == "empty" and not os.path.isdir(path):
            mount("/dev/null", path, flags=BIND)
        elif kind == "empty":
            mount("tmpfs", path, "tmpfs", data="mode=1777,size=" + TMP_SIZE)
        elif kind == "copy":
            self.overlays.add(path, original)
        elif kind == "home":
            self.overlays.add_parts(path, original, [os.path.relpath(part, path) for part in self.in_home])
        else:
            mount(original, path, flags=BIND | RECURSIVE)

    def register_home(self):
        """Puts the home directory into /etc/passwd, where Java looks for it instead of in $HOME."""
        entry = "student:x:%d:%d::%s:/bin/sh\n" % (os.getuid(), os.getgid(), self.options.home)
        path = os.path.join(self.overlays.new_folder(), "passwd")
        with open("/etc/passwd", "rb") as source, open(path, "wb") as out:
            out.write(raw(entry) + source.read())
        mount(path, "/etc/passwd", flags=BIND)

    @staticmethod
    def make_devices():
        """Leaves only the devices that every program may use."""
        opened = dict((name, os.open("/dev/" + name, os.O_RDONLY)) for name in DEVICES)
        mount("tmpfs", "/dev", "tmpfs", data="mode=755,size=" + TMP_SIZE)
        for name, descriptor in opened.items():
            open("/dev/" + name, "w").close()
            mount("/proc/self/fd/%d" % descriptor, "/dev/" + name, flags=BIND)
            os.close(descriptor)
        for name, target in (("fd", ""), ("stdin", "/0"), ("stdout", "/1"), ("stderr", "/2")):
            os.symlink("/proc/self/fd" + target, "/dev/" + name)
        os.mkdir("/dev/shm")
        os.chmod("/dev/shm", 0o1777)

    def protect(self):
        """Makes every mount read-only except the writable folders, /tmp, /proc and /dev."""
        writable = set(path for path, kind in self.folders.items() if kind == "write").union(self.overlays.changes)
        for path, options in mount_table():
            if path in writable or path == "/tmp" or re.match("/(proc|dev)(/|$)", path):
                continue
            kept = sum(flag for name, flag in KEPT_FLAGS.items() if name.encode("ascii") in options)
            try:
                mount("none", path, flags=REMOUNT | BIND | READ_ONLY | kept)
            except OSError as error:
                if error.errno not in (errno.EINVAL, errno.ENOENT, errno.EACCES):
                    raise   # the ignored errors are of mounts below another one, which nobody can reach


def processes():
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def read_proc(pid, name):
    """Returns a short file of a process, at a fraction of the cost of a file object."""
    descriptor = os.open("/proc/%d/%s" % (pid, name), os.O_RDONLY)
    try:
        return os.read(descriptor, 4096)
    finally:
        os.close(descriptor)


def descendants():
    """Returns the children of this process and their descendants."""
    if os.getpid() == 1:
        return [pid for pid in processes() if pid != 1]
    children = {}
    for pid in processes():
        try:
            parent = int(read_proc(pid, "stat").rsplit(b")", 1)[1].split()[1])
        except OSError:
            continue    # it has just ended
        children.setdefault(parent, []).append(pid)
    found, unseen = [], [os.getpid()]
    while unseen:
        for child in children.get(unseen.pop(), []):
            found.append(child)
            unseen.append(child)
    return found


def usage():
    """Returns the program's number of processes and threads, and their unshared memory in bytes."""
    threads = pages = 0
    for pid in descendants():
        try:
            threads += os.stat("/proc/%d/task" % pid).st_nlink - 2      # each is a folder in it
            _, resident, shared = read_proc(pid, "statm").split()[:3]
            pages += int(resident) - int(shared)
        except OSError:
            pass    # it has just ended
    return threads, pages * resource.getpagesize()


def exceeded(options):
    """Returns the limit that is exceeded, in words, or None."""
    count, memory = usage()
    if count > options.processes:
        return "more than %d processes and threads" % options.processes
    if memory > options.memory * MIB:
        return "more than %d MiB of memory" % options.memory
    return None


def schedule(policy, priority):
    """Sets the scheduling policy of this process and its future children."""
    try:
        system("sched_setscheduler", 0, policy, ctypes.byref(ctypes.c_int(priority)))
    except OSError:
        pass    # only root may do this, and only root needs it, since RLIMIT_NPROC does not apply to root


def threads_of_user():
    count = 0
    for pid in processes():
        try:
            folder = os.stat("/proc/%d/task" % pid)
        except OSError:
            continue    # it has just ended
        if folder.st_uid == os.getuid():
            count += folder.st_nlink - 2
    return count


def limit(options):
    """Sets limits in the kernel, which also hold between two checks of the usage."""
    schedule(AS_OTHERS, 0)
    # Without a user namespace, the kernel also counts whatever else the user runs.
    others = threads_of_user() + LATER_THREADS if options.no_namespaces else 0
    for which, most in ((resource.RLIMIT_CORE, 0), (resource.RLIMIT_FSIZE, FILE_BYTES),
                        (resource.RLIMIT_NPROC, others + options.processes)):
        hard = resource.getrlimit(which)[1]
        most = most if hard == resource.RLIM_INFINITY else min(most, hard)
        resource.setrlimit(which, (most, most))


def status_of(code):
    return os.WEXITSTATUS(code) if os.WIFEXITED(code) else 128 + os.WTERMSIG(code)


def forward(child, number):     # type: (int, int) -> None
    """A child with its own session is out of the terminal's reach, so we signal its whole group as the terminal
    would. A shell ignores Ctrl-C until the program that it waits for has ended."""
    is_for_group = number != signal.SIGTERM and os.getpgid(child) == child
    os.kill(-child if is_for_group else child, number)


def wait(child, options=None):
    """Waits for `child`, reaping other processes. Returns its exit status, or EXCEEDED after a
    limit of `options` was exceeded."""
    woken, wake = os.pipe()
    for end in (woken, wake):
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_NONBLOCK)
        fcntl.fcntl(end, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wake)
    for which in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(which, lambda number, _: forward(child, number))
    while True:
        while True:
            try:
                ended, code = os.waitpid(-1, os.WNOHANG)
            except OSError as error:
                if error.errno != errno.EINTR:
                    raise
                continue
            if ended == child:
                return status_of(code)
            if not ended:
                break
        try:
            if select.select([woken], [], [], CHECK_EVERY if options else None)[0]:
                os.read(woken, 4096)
        except (OSError, select.error) as error:
            if error.args[0] not in (errno.EINTR, errno.EAGAIN):
                raise
        excess = options and exceeded(options)
        if excess:
            print_error("killed: the command used " + excess)
            return EXCEEDED


def print_error(text):
    os.write(2, ("%s: %s\n" % (NAME, text)).encode("utf-8", "replace"))


def execute(command):
    try:
        os.execvp(command[0], command)
    except OSError as error:
        print_error("%s: %s" % (command[0], os.strerror(error.errno)))
        os._exit(127)


def readable(options):
    """Returns what the program may read without namespaces. It may change that too: no overlay takes a build's
    changes to a toolchain."""
    holes = set(map(os.path.realpath, options.close + options.hide))
    tops = map(os.path.realpath, ["/"] + options.show + options.read + options.copy)
    return [part for top in tops for part in landlock.without(top, holes)] + list(map(os.path.realpath, options.write))


def run_bare(options):
    """Runs the command without namespaces, but with limits. Returns the exit status."""
    system("prctl", ADOPT_ORPHANS, 1, 0, 0, 0)
    command = os.fork()
    if command == 0:
        os.setsid()     # for its share of the processors, as in `run`
        limit(options)
        if landlock.is_available():
            landlock.limit_to(readable(options))
        execute(options.command)
    # No namespace ends with this process, so it must outlive the signal to kill the command's descendants.
    signal.signal(signal.SIGALRM, lambda *_: os.kill(command, signal.SIGKILL))
    status = wait(command, options)
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    while True:
        left = descendants()
        if not left:
            return status
        for pid in left:
            try:
                os.kill(pid, signal.SIGKILL)
            except OSError:
                pass    # it has just ended
        try:
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        except OSError:
            pass    # none is left


def empty_namespace():
    """Kills the other processes of the sandbox, and waits for their end."""
    assert os.getpid() == 1, "outside the sandbox, this would kill all of the user's processes"
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    try:
        os.kill(-1, signal.SIGKILL)
        while True:
            os.wait()
    except OSError:
        pass    # none is left


def run(options):
    """Runs the command in its namespaces. Returns the exit status."""
    if options.no_namespaces:
        return run_bare(options)
    schedule(BEFORE_OTHERS, 1)      # so that it can end even a fork bomb
    try:
        unshare(NEW_USER | NEW_MOUNTS | NEW_IPC | NEW_PROCESSES | (0 if options.network else NEW_NETWORK))
    except (OSError, IOError) as error:
        print_error("cannot create namespaces on this machine: %s" % error)
        return UNUSABLE
    first = os.fork()
    if first:
        return wait(first)
    # Process 1 of the namespace: when it ends, the kernel kills all others.
    try:
        system("prctl", DIE_WITH_PARENT, signal.SIGKILL, 0, 0, 0)
        # Linux shares processors equally among sessions, and each server has one. In the grader's session,
        # the masters and relays of all cases together would get as much time as one server.
        os.setsid()
        if not options.network:
            set_up_network()
        here = os.getcwd()
        files = Files(options)
        files.arrange()
        os.chdir(here if os.path.isdir(here) else "/")      # it may be hidden
    except (OSError, IOError) as error:
        print_error("cannot set up the namespaces: %s" % error)
        os._exit(UNUSABLE)
    command = os.fork()
    if command == 0:
        limit(options)
        execute(options.command)
    status = wait(command, options)
    if options.save_layer and status != EXCEEDED:
        empty_namespace()
        schedule(AS_OTHERS, 0)
        try:
            files.overlays.save()
        except EnvironmentError as error:
            print_error("cannot keep the changes to the home directory: %s" % error.strerror)
            status = UNUSABLE
    os._exit(status)


def arguments(argv):
    parser = argparse.ArgumentParser(
        prog="sandbox.py", description="Runs a command in separate Linux namespaces, with limits.")
    parser.add_argument("--hide", action="append", default=[], metavar="DIR", help="a folder that appears empty")
    parser.add_argument("--close", action="append", default=[], metavar="DIR",
                        help="like --hide, unless another option names the same folder")
    parser.add_argument("--show", action="append", default=[], metavar="PATH",
                        help="like --read, with the symbolic links that lead to it; in --home, like --copy")
    parser.add_argument("--read", action="append", default=[], metavar="PATH",
                        help="a file or folder that may be read even if the folder around it is hidden")
    parser.add_argument("--write", action="append", default=[], metavar="DIR", help="a folder that may be written to")
    parser.add_argument("--copy", action="append", default=[], metavar="DIR",
                        help="a writable folder whose changes are discarded when the command ends")
    parser.add_argument("--home", metavar="DIR",
                        help="the user's home directory: a writable folder that has only what --show names in it")
    parser.add_argument("--save-layer", metavar="DIR", help="an empty folder that keeps the changes to the copies")
    parser.add_argument("--layer", action="append", default=[], metavar="DIR",
                        help="start with the changes that --save-layer has kept")
    parser.add_argument("--no-namespaces", action="store_true",
                        help="only apply the limits, forbid reading and writing hidden files if the kernel has Landlock,"
                             " and kill the processes that remain")
    parser.add_argument("--network", action="store_true", help="keep the machine's network")
    parser.add_argument("--memory", type=int, default=1024, metavar="MIB",
                        help="memory of all processes together (default 1024)")
    parser.add_argument("--processes", type=int, default=256, metavar="N",
                        help="processes and threads at one time (default 256)")
    parser.add_argument("command", nargs="+", metavar="COMMAND")
    return parser.parse_args(argv)


if __name__ == "__main__":
    sys.exit(run(arguments(sys.argv[1:])))
