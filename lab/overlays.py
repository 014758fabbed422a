"""The sandbox's copy-on-write folders. Python 2.7 and 3.

Changes go to the sandbox's /tmp, and can be saved as a *layer* for later sandboxes. A layer is a folder in which
`files/PATH` is what was written to PATH, and an empty file `removed/PATH` says that PATH was removed before that.
Overlayfs cannot write a layer directly, since it refuses to write to NFS or to a container's own overlay.
"""
import ctypes
import os
import shutil
import stat

from chatroom_lab.mounts import BIND, RECURSIVE, make_mount_point, mount, mount_table, pin, pin_writable, unpin
from chatroom_lab.namespaces import LIBC
from chatroom_lab.texts import raw

STORE = "/tmp/.layers"
SMALL_FILE = 64 << 10   # bytes; larger files in a folder around a mount are read-only


class Overlays(object):
    """Must be created before the sandbox mounts anything."""

    def __init__(self, layers, new_layer, reserved):    # type: (list[str], str | None, list[str]) -> None
        """`layers` begins with the oldest. `reserved` has the paths on which the sandbox mounts something."""
        self.reserved = set(reserved)
        # Overlayfs refuses a folder that contains a mount or another of its layers.
        self.obstacles = [path for path, _ in mount_table()] + [os.path.realpath(layer) for layer in layers]
        self.layers = [pin(layer) for layer in layers]
        self.new_layer = new_layer and pin_writable(new_layer)
        self.changes = {}   # type: dict[str, str]  # for each overlay, the folder in STORE that takes its writes
        self.store = STORE
        self.folders = 0

    def new_folder(self):   # type: () -> str
        self.folders += 1
        path = os.path.join(STORE, str(self.folders))
        os.makedirs(path)
        return path

    def add(self, path, original):      # type: (str, str) -> None
        """Mounts a writable copy of the folder `original` at `path`."""
        if not any(obstacle.startswith(path + "/") for obstacle in self.obstacles):
            self.mount_overlay(path, original)
        else:
            self.add_parts(path, original, os.listdir(original))

    def add_parts(self, path, original, names):     # type: (str, str, list[str]) -> None
        """Mounts a writable folder at `path` that has copies of these relative paths in `original`."""
        skeleton = self.new_folder()
        pending = [name for name in names if add_to_skeleton(os.path.join(original, name), os.path.join(skeleton, name))]
        self.mount_overlay(path, skeleton)
        for name in pending:
            if os.path.join(path, name) not in self.reserved:
                self.add_entry(os.path.join(path, name), os.path.join(original, name))

    def add_entry(self, path, original):    # type: (str, str) -> None
        if os.path.islink(path) or not os.path.exists(path):
            return      # a layer has replaced it
        try:
            self.add(path, original)
        except OSError:     # a file, an unreadable folder, or a file system that overlayfs does not support
            mount(original, path, flags=BIND | RECURSIVE)

    def mount_overlay(self, path, original):    # type: (str, str) -> None
        lower = [pin(original)]     # a pinned path has no comma or colon
        try:
            for layer in self.layers:
                while lower and os.path.isfile(layer + "/removed" + path):
                    unpin(lower.pop())
                if os.path.isdir(layer + "/removed" + path):
                    lower.insert(0, pin(self.whiteouts(layer + "/removed" + path)))
                if is_plain_folder(layer + "/files", path):
                    lower.insert(0, pin(layer + "/files" + path))
            upper = self.new_folder()
            mount("overlay", path, "overlay",
                  data="lowerdir=%s,upperdir=%s,workdir=%s,userxattr" % (":".join(lower), upper, self.new_folder()))
            self.changes[path] = os.path.basename(upper)
        finally:
            for pinned in lower:
                unpin(pinned)

    def whiteouts(self, removed):   # type: (str) -> str
        """Returns a folder that tells overlayfs of a layer's removals."""
        top = self.new_folder()
        for parent, folders, files in os.walk(removed):
            target = top + parent[len(removed):]
            for name in folders:
                os.mkdir(os.path.join(target, name))
            for name in files:
                os.mknod(os.path.join(target, name), stat.S_IFCHR, 0)
        return top

    def seal(self):     # type: () -> None
        """Hides STORE, where a skeleton may have a copy of a hidden file."""
        if self.folders:
            self.store = pin(STORE)
            mount("tmpfs", STORE, "tmpfs")

    def save(self):     # type: () -> None
        """Writes the new layer. No other process may be running in the sandbox."""
        assert self.new_layer
        for path, upper in sorted(self.changes.items()):
            save_changes(os.path.join(self.store, upper), self.new_layer + "/files" + path,
                         self.new_layer + "/removed" + path)


def is_plain_folder(top, path):     # type: (str, str) -> bool
    """Whether `path` below `top` is a folder, with no symbolic link on the way to it."""
    return path == "/" or (os.path.isdir(top + path) and not os.path.islink(top + path)
                           and is_plain_folder(top, os.path.dirname(path)))


def add_to_skeleton(original, path):    # type: (str, str) -> bool
    """Copies a link or a small file. For anything else, creates a mount point and returns True."""
    try:
        status = os.lstat(original)
        make_mount_point(os.path.dirname(path), False)
        if stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(original), path)
        elif stat.S_ISREG(status.st_mode) and status.st_size <= SMALL_FILE:
            copy_file(original, path, status)
        else:
            make_mount_point(path, not stat.S_ISDIR(status.st_mode))
            return True
    except EnvironmentError:
        pass    # the program could not read it either, as with a disconnected drive
    return False


def copy_file(source, target, status):      # type: (str, str, os.stat_result) -> None
    """Unlike shutil.copy2, leaves out the extended attributes, some of which belong to overlayfs."""
    shutil.copyfile(source, target)
    os.chmod(target, status.st_mode & 0o777)
    os.utime(target, (status.st_atime, status.st_mtime))


def save_changes(upper, files, removed):    # type: (str, str, str | None) -> None
    """`removed` is None inside a folder that has replaced the original one."""
    make_mount_point(files, False)
    for name in os.listdir(upper):
        source, target = os.path.join(upper, name), os.path.join(files, name)
        status = os.lstat(source)
        marker = removed and os.path.join(removed, name)
        if marker and (stat.S_ISCHR(status.st_mode) or is_opaque(source)):
            make_mount_point(marker, True)
            marker = None
        if stat.S_ISDIR(status.st_mode):
            save_changes(source, target, marker)
            os.chmod(target, status.st_mode & 0o777 | 0o700)
        elif stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(source), target)
        elif stat.S_ISREG(status.st_mode):
            copy_file(source, target, status)


def is_opaque(path):    # type: (str) -> bool
    return bool(LIBC.lgetxattr(raw(path), b"user.overlay.opaque", None, ctypes.c_size_t(0)) > 0)
