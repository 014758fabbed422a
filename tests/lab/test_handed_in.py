# -*- coding: utf-8 -*-
"""Tests how submissions are found and unpacked: folders, archives, lists of them."""
import io
import os
import stat
import subprocess
import tarfile
import zipfile

from bench import Bench, ROOT

from chatroom_lab import archives, handed_in, submissions

SCRIPT = b"#!/bin/sh\necho \"$1\"\n"


class Archives(Bench):
    def archive(self, name, files):
        """Makes a ZIP file of (name, content, mode) in the test's folder."""
        with zipfile.ZipFile(self.path(name), "w") as archive:
            for inside, content, mode in files:
                member = zipfile.ZipInfo("x")
                member.filename = inside    # the constructor would change separators
                member.external_attr = mode << 16
                archive.writestr(member, content)
        return self.path(name)

    def tar(self, name, members, mode="w"):
        """Makes a tar file of (name, type, content or target) in the test's folder."""
        with tarfile.open(self.path(name), mode) as archive:
            for inside, kind, content in members:
                member = tarfile.TarInfo(inside)
                member.type = kind
                if member.isfile():
                    member.size = len(content)
                    archive.addfile(member, io.BytesIO(content))
                else:
                    member.linkname = content
                    archive.addfile(member)
        return self.path(name)

    def run_copy(self, name):
        """Unpacks a submission, and runs its ./process."""
        folder = handed_in.copy(self.path(name), self.path("copy of " + name))
        return folder, subprocess.check_output([os.path.join(folder, "process"), "7"], cwd=folder)

    def test_each_kind_of_archive_can_be_run(self):
        self.archive("plain.zip", [("process", SCRIPT, 0)])
        self.archive("folder.zip", [("lab 1/process", SCRIPT, 0o644), ("__MACOSX/lab 1/._process", b"x", 0),
                                    ("lab 1/src/run.sh", SCRIPT, 0o755)])
        self.archive("windows.zip", [("lab\\process", SCRIPT.replace(b"\n", b"\r\n"), 0), ("lab\\src\\a.py", b"a", 0)])
        os.mkdir(self.path("moodle"))
        os.rename(self.path("folder.zip"), self.path("moodle", "folder.zip"))
        for name in ("plain.zip", "moodle", "windows.zip"):
            self.assertEqual(self.run_copy(name)[1], b"7\n", name)
        self.assertTrue(os.path.exists(self.path("copy of windows.zip", "lab", "src", "a.py")))
        script = self.path("copy of moodle", "folder.zip.unpacked", "lab 1", "src", "run.sh")
        self.assertTrue(os.access(script, os.X_OK))

    def test_an_archive_writes_only_to_its_folder(self):
        self.archive("evil.zip", [("../../escaped", b"x", 0), ("process", SCRIPT, 0)])
        self.assertEqual(self.run_copy("evil.zip")[1], b"7\n")
        self.assertFalse(os.path.exists(self.path("escaped")) or os.path.exists(self.path("..", "escaped")))

    def test_a_broken_archive_is_an_error_of_the_submission(self):
        path = self.archive("one.zip", [("process", SCRIPT * 100, 0)])
        with open(path, "r+b") as archive:
            archive.seek(200)
            archive.write(b"damaged")
        self.assertRaises(ValueError, handed_in.copy, path, self.path("copy"))

    def test_each_kind_of_tar_file_can_be_run(self):
        with open(self.archive("lib.jar", [("A.class", b"x", 0)]), "rb") as source:
            jar = source.read()
        members = [(".", tarfile.DIRTYPE, ""), ("./report.pdf", tarfile.REGTYPE, b""),
                   ("./ann/process", tarfile.SYMTYPE, "run"), ("./ann/first", tarfile.REGTYPE, SCRIPT),
                   ("./ann/run", tarfile.LNKTYPE, "./ann/first"), ("./ann/pipe", tarfile.FIFOTYPE, ""),
                   ("./ann/lib.jar", tarfile.REGTYPE, jar)]
        for name, mode in (("ann.tar", "w"), ("ann.tar.gz", "w:gz"), ("ann.TGZ", "w:gz"), ("ann", "w")):
            self.assertEqual(handed_in.names(handed_in.find([self.tar(name, members, mode)])), ["ann"])
            self.assertEqual(self.run_copy(name)[1], b"7\n", name)
        os.mkdir(self.path("upload"))
        self.tar("upload/ann.tar", members)
        self.assertEqual(self.run_copy("upload")[1], b"7\n")

    def test_a_tar_file_writes_only_to_its_folder(self):
        self.tar("up.tar", [(name, tarfile.REGTYPE, SCRIPT) for name in ("../out", self.path("out"), "process")])
        self.assertEqual(self.run_copy("up.tar")[1], b"7\n")
        for number, members in enumerate((
                [("link", tarfile.SYMTYPE, self.folder), ("link/out", tarfile.REGTYPE, b"x")],
                [("link", tarfile.SYMTYPE, self.folder), ("link/out", tarfile.SYMTYPE, "x")],
                [("process", tarfile.LNKTYPE, self.path("master.py"))])):
            self.assertRaises(ValueError, handed_in.copy, self.tar("one.tar", members), self.path(str(number)))
        self.assertFalse(os.path.lexists(self.path("out")))

    def test_a_truncated_upload_does_not_stop_the_class(self):
        for size in (0, 20, 30000):
            path = self.tar("one.tgz", [("process", tarfile.REGTYPE, os.urandom(60000))], "w:gz")
            with open(path, "r+b") as archive:
                archive.truncate(size)
            self.assertEqual(len(handed_in.find([path])), 1)
            self.assertRaises(ValueError, handed_in.copy, path, self.path(str(size)))

    def test_a_tar_file_has_limits(self):
        path = self.tar("one.tar", [(name, tarfile.REGTYPE, b"x") for name in "abc"])
        for limit in ("MAX_BYTES", "MAX_MEMBERS"):
            usual = getattr(archives, limit)
            setattr(archives, limit, 2)
            try:
                self.assertRaises(ValueError, handed_in.copy, path, self.path(limit))
            finally:
                setattr(archives, limit, usual)

    def test_a_link_out_of_a_submission_changes_nothing(self):
        self.write("private", b"#!/bin/sh\r\n", 0o600)
        os.mkdir(self.path("one"))
        for program in handed_in.PROGRAMS:
            os.symlink(self.path("private"), self.path("one", program))
        for path in (self.path("one"), self.tar("one.tar", [("process", tarfile.SYMTYPE, "../private")]),
                     self.archive("one.zip", [("process", b"../private", stat.S_IFLNK)])):
            handed_in.copy(path, path + ".copy")
            found = os.stat(self.path("private"))
            self.assertEqual((stat.S_IMODE(found.st_mode), found.st_size), (0o600, 11))

    def test_a_link_into_the_original_leads_into_the_copy(self):
        os.mkdir(self.path("one"))
        self.write("one/run", SCRIPT)
        os.symlink(self.path("one", "run"), self.path("one", "process"))
        self.assertEqual(self.run_copy("one")[1], b"7\n")
        self.assertFalse(os.access(self.path("one", "run"), os.X_OK))

    def test_a_link_to_the_archive_of_another_is_not_unpacked(self):
        os.mkdir(self.path("one"))
        os.symlink(self.archive("bob.zip", [("process", SCRIPT, 0)]), self.path("one", "mine.zip"))
        self.assertEqual(os.listdir(handed_in.copy(self.path("one"), self.path("copy"))), ["mine.zip"])

    def test_a_socket_that_a_server_left_is_not_copied(self):
        os.mkdir(self.path("one"))
        self.write("one/process", SCRIPT)
        os.mkfifo(self.path("one", "pipe"))
        self.assertEqual(self.run_copy("one")[1], b"7\n")


class Lists(Bench):
    def find(self, text):
        self.write("list", text)
        return [os.path.basename(path) for path in handed_in.find([self.path("list")])]

    def test_a_list_may_come_from_windows(self):
        for name in (u"Zo\u00eb", u"bob"):
            os.mkdir(self.path(name) if str is not bytes else self.path(name.encode("utf-8")))
        text = u"# the class\r\n Zo\u00eb \r\n\r\nbob\r\nbob"
        for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le"):
            found = self.find(text.encode(encoding))
            self.assertEqual([submissions.label(name) for name in found], [u"Zo\u00eb", u"bob"])

    def test_a_list_without_submissions_is_an_error(self):
        for text, cause in ((b"# nobody yet\n", "it lists no submission"), (b"", "it lists no submission"),
                            (b"nobody\n", "lists nobody, which is not a folder or a ZIP file"),
                            (b"\x1f\x8b\x08\0\0\0\0\0", "it is no text file")):
            with self.assertRaises(SystemExit) as caught:
                self.find(text)
            self.assertIn(cause, str(caught.exception))

    def test_names_distinguish_submissions(self):
        for paths, names in ((["/a/x/lab", "/a/y/lab"], ["x", "y"]), (["/a/x", "/a/y/1"], ["x", "y/1"]),
                             (["/a/x"], ["x"]), (["/a/x.zip", "/a/y.ZIP"], ["x", "y"]),
                             (["/a/x.zip", "/a/x"], ["x.zip", "x"])):
            self.assertEqual(handed_in.names(paths), names)
        self.assertEqual(submissions.kept_folders("/k", ["a_b", "a/b", "a_b-2"]), ["/k/a_b", "/k/a_b-2", "/k/a_b-2-2"])
        self.assertEqual(submissions.kept_folders("/k", ["x" * 250 + "/y"]), ["/k/" + "x" * 200])

    def test_no_name_leads_out_of_the_output(self):
        self.assertEqual(submissions.kept_folders("/k", handed_in.names(["/a/...zip"])), ["/k/_.."])

    def test_one_folder_hides_a_class(self):
        paths = ["/srv/class/s%d/lab" % number for number in range(1000)]
        self.assertEqual(submissions.around(paths), ["/srv/class"])
        # Hiding these would hide what every submission needs.
        home = os.path.realpath(os.path.expanduser("~"))
        for folder in ("", "/srv", home, ROOT):
            paths = [os.path.join(folder or "/", name) for name in ("x", "y")]
            self.assertEqual(submissions.around(paths), paths)
