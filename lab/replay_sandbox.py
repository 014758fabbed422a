"""Builds and confines a submission for `chatroom up --script`, as the grader does. Python 2.7 and 3."""
import json
import os
import shutil
import subprocess
import sys
import tempfile

from chatroom_lab import handed_in, scratch_folders, submissions, texts, visibility
from chatroom_lab.grader_jobs import catch_signals
from chatroom_lab.grader_options import arguments
from chatroom_lab.grader_output import print_text
from chatroom_lab.master_constants import HERE
from chatroom_lab.replay_page import in_background
from chatroom_lab.server_output import LINE_BYTES

MYPY = False
if MYPY:
    from argparse import Namespace
    from typing import IO

OPTIONS = "LAB_GRADER_OPTIONS"      # carries the grader's command line through `chatroom up`


def open_page(options, argv):   # type: (Namespace, list[str]) -> None
    """Replaces the grader with `chatroom up`, for `--browser`."""
    program = submissions.own_program()
    if not program:
        sys.exit("grading.py: --browser needs target/release/chatroom: run ./build")
    argv = ["--output=" + options.output] + argv    # the program has its own copy of the lab, with another default
    os.environ[OPTIONS] = json.dumps([texts.raw(word).decode("latin-1") for word in argv])
    os.execv(program, [program, "up", "--script=" + options.script, "--servers=" + options.submission[0]])


class ShownCase(submissions.SubmissionCase):
    """A case whose master reports to the page."""

    def master(self):   # type: () -> list[str]
        return [os.path.join(HERE, "lab", "replay.py"), "show", os.path.join(self.folder, self.name + ".input")]


def run(path, servers):     # type: (str, str) -> int
    if not handed_in.is_submission(servers):
        sys.exit("error: %s: expected a folder, or a ZIP or tar file" % texts.label(servers))
    catch_signals()
    scratch = os.path.realpath(tempfile.mkdtemp(prefix="chatroom-up-"))
    try:
        return show(prepare(path, os.path.realpath(servers), scratch))
    finally:
        scratch_folders.remove(scratch)


def prepare(path, servers, scratch):    # type: (str, str, str) -> ShownCase
    script = os.path.join(scratch, "script.input")
    shutil.copyfile(path, script)
    given = [texts.file_name(word.encode("latin-1")) for word in json.loads(os.environ.pop(OPTIONS, "[]"))]
    options = arguments(given or [script, "--output=test_output"])
    options.dir = scratch
    submissions.check_namespaces(options, options.submission or [servers])
    submission = submissions.Submission("servers", servers, os.path.join(scratch, "output", "servers"), options)
    submission.view = visibility.View([scratch] + submissions.hidden_paths([servers], options), options)
    submission.readable.append(script)
    submission.prepare(scratch)
    if submission.broken or submission.unmarked:
        reason = "\n".join(submission.broken or [submission.unmarked])
        print_text("error: %s: %s" % (texts.label(servers), reason), 2)
        sys.exit(1)
    return ShownCase("script", submission, scratch)


def show(case):     # type: (ShownCase) -> int
    """The master inherits the socket to the page, but not the terminal, which the servers could then use."""
    master = subprocess.Popen(case.command(), env=case.environment(""), stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    errors = in_background(lambda: copy_lines(master.stderr, 2))
    try:
        copy_lines(master.stdout, 1)
        return master.wait()
    finally:
        if master.poll() is None:
            case.end(master)
        errors.join()


def copy_lines(source, descriptor):     # type: (IO[bytes] | None, int) -> None
    assert source
    for line in iter(lambda: source.readline(LINE_BYTES), b""):
        try:
            os.write(descriptor, texts.visible(line))
        except OSError:
            pass    # the page has it too
