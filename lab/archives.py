"""Unpacks ZIP and tar files without writing outside their folder. Python 2.7 and 3.

`tarfile.extractall` follows `..` and links in most of these versions, so the members are written here.
"""
import errno
import os
import re
import shutil
import stat
import tarfile
import zipfile

MAX_BYTES = 2 << 30     # of all files of an archive together
MAX_MEMBERS = 200000
MAX_LINK = 4096         # bytes in the target of a symbolic link
ENDING = re.compile(r"(?<=[^/])\.(zip|tar|tgz|tbz2?|txz|tar\.(gz|bz2|xz))\Z", re.IGNORECASE)
XZ_MAGIC = b"\xfd7zXZ\0"
# Errors that the contents of an archive cause. Others, such as a full disk, are the grader's.
BAD_CONTENTS = (None, errno.EEXIST, errno.EINVAL, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.ENOTDIR)


def is_archive(path):   # type: (str) -> bool
    """Whether a file is an archive, or is named like one: a damaged one must not stop a whole class."""
    return os.path.isfile(path) and bool(ENDING.search(path) or is_tar(path) or zipfile.is_zipfile(path))


def is_tar(path):   # type: (str) -> bool
    try:
        with tarfile.open(path) as archive:
            return archive.next() is not None
    except Exception:   # noqa: BLE001 (each compression has errors of its own)
        return False


def is_inside(path, folder):    # type: (str, str) -> bool
    """Whether a path is in a folder once all links are followed."""
    return (os.path.realpath(path) + os.sep).startswith(os.path.realpath(folder) + os.sep)


def unpack(path, folder):   # type: (str, str) -> None
    """Unpacks to a new folder. Raises ValueError if the archive is at fault, or else EnvironmentError."""
    with open(path, "rb") as source:
        if source.read(len(XZ_MAGIC)) == XZ_MAGIC and "xz" not in tarfile.TarFile.OPEN_METH:
            raise OSError(errno.ENOSYS, "unpacking xz needs Python 3")
    unpacker = Unpacker(folder)
    try:
        # A tar file that ends with a JAR file also passes for a ZIP file.
        if is_tar(path):
            unpacker.read_tar(path)
        elif zipfile.is_zipfile(path):
            unpacker.read_zip(path)
        else:
            raise ValueError("expected a ZIP or tar file that is complete and undamaged")
        unpacker.make_links()
    except Exception as error:      # each compression has errors of its own
        if isinstance(error, MemoryError) or getattr(error, "errno", None) not in BAD_CONTENTS:
            raise
        raise ValueError(str(error))


class Unpacker(object):
    """Writes files and folders, skips devices, and makes symbolic links last, so that no write follows one."""

    def __init__(self, folder):     # type: (str) -> None
        os.mkdir(folder)
        self.folder = folder
        self.size = 0
        self.members = 0
        self.links = {}     # type: dict[str, str | bytes]

    def read_tar(self, path):   # type: (str) -> None
        with tarfile.open(path) as archive:
            for member in archive:
                original = archive.getmember(member.linkname) if member.islnk() else member
                made = self.admit(member.name, original.size)
                if original.isdir():
                    make_folder(made)
                elif original.issym():
                    self.links[made] = original.linkname
                elif original.isfile():
                    source = archive.extractfile(original)
                    assert source is not None
                    with open(made, "wb") as out:
                        shutil.copyfileobj(source, out)
                    os.chmod(made, original.mode & 0o777 | 0o600)
                    os.utime(made, (original.mtime, original.mtime))    # make compares them

    def read_zip(self, path):   # type: (str) -> None
        with zipfile.ZipFile(path) as archive:
            check_limits(sum(member.file_size for member in archive.infolist()), len(archive.infolist()))
            for member in archive.infolist():
                name = member.filename if isinstance(member.filename, str) else member.filename.encode("utf-8")
                if "/" not in name:     # some programs for Windows write its separator
                    name = name.replace("\\", "/")
                made = self.admit(name, member.file_size)
                mode = member.external_attr >> 16
                if name.endswith("/"):
                    make_folder(made)
                elif stat.S_ISLNK(mode):
                    with archive.open(member) as source:
                        self.links[made] = source.read(MAX_LINK)
                else:
                    with archive.open(member) as source, open(made, "wb") as out:
                        shutil.copyfileobj(source, out)
                    os.chmod(made, mode & 0o777 | 0o600)

    def admit(self, name, size):    # type: (str, int) -> str
        """Counts a member against the limits, makes the folders around it, and returns its path."""
        self.size += max(size, 0)
        self.members += 1
        check_limits(self.size, self.members)
        path = os.path.join(self.folder, *[part for part in name.split("/") if part not in ("", ".", "..")])
        make_folder(os.path.dirname(path))
        return path

    def make_links(self):   # type: () -> None
        # The folders around every member exist by now, so no link can take the place of one.
        for path, target in self.links.items():
            os.symlink(target, path)


def check_limits(size, members):    # type: (int, int) -> None
    if size > MAX_BYTES:
        raise ValueError("its files are larger than %d GiB" % (MAX_BYTES >> 30))
    if members > MAX_MEMBERS:
        raise ValueError("it has more than %d files" % MAX_MEMBERS)


def make_folder(path):  # type: (str) -> None
    if not os.path.isdir(path):
        os.makedirs(path)
