#!/usr/bin/env python3
"""Checks that the documentation shows what its commands print, and that the pages that the code names exist.

    python3 tests/manual/docs.py [--write] [--long] [--static] [--compiling skip|only] [PAGE...]

Runs every `chatroom sim` and `./counter sim` command in the code blocks of the manual, and
compares its output with the lines below it. A line `…` stands for any lines. Commands can read the plans on their page
whose first comment begins with a file name, and what earlier commands wrote. --write updates the
documentation instead, --long includes explorations, which take minutes. The drawings in docs/images
are checked and updated too. --static runs no command, and makes only the checks of static.py.

If a page has the line `<!-- transcripts: shell -->`, one shell runs all of its commands, in an empty folder beside
the checkout. A block whose first line is a comment with a file name is that file. Blocks marked `sh` are not run.
After `chatroom run ... &`, the shell waits for the line `ready:` in order to compare it, and the log on standard
error is not compared. With `<!-- transcripts: checkout -->`, the folder is a copy of the checkout, and a block marked
`diff` changes the file that its first line names.

The program is $CHATROOM_TEST_BINARY, or else the newer of the debug and release builds. The examples and the
workspace's other programs are those that `tests/run.py --gate` builds. --compiling selects by whether a page compiles
a crate of its own or a changed checkout, which takes minutes.
"""
import argparse
import difflib
import os
import re
import shutil
import subprocess
import sys
import tempfile

import changes
import static

ROOT = os.path.normpath(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))
PROGRAM = os.environ.pop("CHATROOM_TEST_BINARY", "")
PROGRAM = PROGRAM and os.path.abspath(PROGRAM)
BLOCK = re.compile(r"^```\n(\$ .*?)^```$", re.DOTALL | re.MULTILINE)
PLAN = re.compile(r"^```plan\n(chatroom-plan 1\n# (\S+\.plan): .*?)^```$", re.DOTALL | re.MULTILINE)
# Each drawing, and the arguments of `chatroom sim trace` that make it.
DRAWINGS = {
    "docs/images/hello-twice.svg": "--broken twice docs/plans/hello-twice.plan --format svg",
}
# How often this line appears depends on the machine.
PROGRESS = re.compile(r"^still shrinking seed .*\n", re.MULTILINE)
IN_SHELL = "<!-- transcripts: shell -->"
# The name of a file in the first line of a block.
NAME = re.compile(r"(?:#|//) ([\w/]+\.\w+)\n")
UNRUN = re.compile(r"^```sh\n.*?^```$", re.DOTALL | re.MULTILINE)
APPLICATION = re.compile(r"(.*\bchatroom run [^>]*)&")
# Starts an application and waits until it is ready. If it exits instead, its log becomes the output.
START = """: >{folder}/ready; {command} >>{folder}/ready 2>{folder}/log &
for _ in $(seq 1200); do grep -q ^ready: {folder}/ready || ! kill -0 $! 2>/dev/null && break; sleep 0.1; done
grep ^ready: {folder}/ready || cat {folder}/log"""
# The tests have built the examples, and in another profile cargo would compile the whole program again.
RUN_EXAMPLE = re.compile(r"^cargo run -q --example ")
RUN_PACKAGE = re.compile(r"^cargo run -p ")
MARK = "-- the output of a command ends --"
# How long a sweep or an exploration takes differs from run to run, and so may how often a command is sent.
# Lock tokens count from the time of day.
SPEED = re.compile(r"in [\d.]+ ?s\b|[\d.]+ s, \d+ states a second|after (\d+ commands|command \d+)|(?<=token )\d{16}")
# The times, call ids and repeats in a report of `chatroom test` change with every detail of the servers.
DETAILS = re.compile(r" +([\d.]+s|\d+d \d\d:\d\d)(?=  [a-z]+  )|(?<=\"caller\":)\"[\w…-]+\""
                     r"|\d+ filtered out|\(\d+ refused.* repeated\)|(?<=evaluated )\(\d+ times?\)|(?<=old code had )\d+ .*")


def run(command):
    """Returns the lines that a command prints."""
    done = subprocess.run(["bash", "-c", command[2:].replace("target/release/chatroom", "chatroom")], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    return PROGRESS.sub("", done.stdout.decode()).splitlines()


def shown(printed, before):
    """Returns the printed lines as the documentation shows them, with the same lines left out."""
    if "…" not in before:
        return printed
    first = before.index("…")
    last = len(before) - first - 1
    return printed[:first] + ["…"] + printed[len(printed) - last:]


def essence(lines):
    """Returns the part of an output that must match the documentation."""
    return DETAILS.sub("", SPEED.sub("", "\n".join(lines)))


def run_session(page):
    """Runs all commands of a page in one shell. Returns the lines that each of them prints."""
    folder = tempfile.mkdtemp()
    os.symlink(ROOT, os.path.join(folder, "chatroom"))
    work = os.path.join(folder, "work")
    os.mkdir(work)
    is_copy = changes.IN_CHECKOUT in page
    if is_copy:
        changes.copy_checkout(ROOT, work)
    # The same versions as here, which are already compiled.
    shutil.copy(os.path.join(ROOT, "Cargo.lock"), work)
    script = ["trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT", "cd " + work]
    if is_copy:
        script.append("unset LAB_BINARY; ./build --chat -q")
    for number, block in enumerate(static.BLOCK.findall(UNRUN.sub("", page))):
        name = NAME.match(block)
        if name and is_copy and changes.is_diff(block):
            with open(os.path.join(folder, str(number)), "w", encoding="utf-8") as file:
                file.write(block)
            script.append("python3 %s ../%d" % (changes.__file__, number))
        elif name:
            with open(os.path.join(folder, str(number)), "w", encoding="utf-8") as file:
                file.write(block.replace("../chatroom", ROOT))
            script.append("mkdir -p %s && cp ../%d %s" % (os.path.dirname(name[1]) or ".", number, name[1]))
        for line in block.splitlines():
            if line.startswith("$ "):
                application = APPLICATION.fullmatch(line[2:])
                command = START.format(command=application[1], folder=folder) if application else line[2:]
                command = RUN_EXAMPLE.sub("../chatroom/target/debug/examples/", command)
                command = RUN_PACKAGE.sub("../chatroom/target/debug/", command)
                script += [command, "echo '%s'" % MARK]
    environment = dict(os.environ, CARGO_TARGET_DIR=os.path.join(ROOT, "target/outside"), CARGO_TERM_COLOR="never",
                       PYTHONPATH=os.path.join(ROOT, "python"),
                       XDG_CONFIG_DIRS=os.path.join(ROOT, "tests/support/settings"))
    try:
        done = subprocess.run(["bash", "-c", "\n".join(script)], stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              env=environment, check=False)
    finally:
        shutil.rmtree(folder)
    outputs = PROGRESS.sub("", done.stdout.decode()).split(MARK + "\n")
    # Only a slow machine shows progress, and only one without namespaces the note.
    local = ("progress: ", "note: the application gets no private copy")
    return [[line for line in output.splitlines() if not line.startswith(local)] for output in outputs[:-1]]


def update(block, options, outputs):
    """Returns the lines of a code block with the output of its commands brought up to date. `outputs` has those
    of a session."""
    lines, new = block.splitlines(), []
    while lines:
        command = lines.pop(0)
        output = []
        while lines and not lines[0].startswith("$ "):
            output.append(lines.pop(0))
        new.append(command)
        is_simulation = re.search(r"(chatroom|\./counter) sim ", command)
        if outputs or is_simulation and (options.long or "sim explore" not in command):
            printed = shown(outputs.pop(0) if outputs else run(command), output)
            if essence(printed) != essence(output):
                output = printed
        new += output
    return "".join(line + "\n" for line in new)


def use_program():
    """Makes the pages' commands run the built program. Without one, --write would put errors into the manual."""
    builds = filter(os.path.exists, (os.path.join(ROOT, "target", name, "chatroom") for name in ("debug", "release")))
    program = PROGRAM or max(builds, key=os.path.getmtime, default="")
    if not (os.path.exists(program) and os.path.exists("counter")):
        sys.exit("error: the program or the examples are not built: run `python3 tests/run.py --gate --no-run`")
    os.environ["PATH"] = os.path.dirname(program) + os.pathsep + os.environ["PATH"]
    os.environ["LAB_BINARY"] = program


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--static", action="store_true")
    parser.add_argument("--compiling", choices=["skip", "only"])
    parser.add_argument("pages", nargs="*", metavar="PAGE", help="run only the commands of these, as in README.md")
    options = parser.parse_args()
    faults = [] if options.pages else list(static.faults())
    if options.static:
        sys.exit("\n".join(faults) or None)
    use_program()
    outdated = False
    for name in options.pages or static.pages():
        with open(name, encoding="utf-8") as file:
            old = file.read()
        if options.compiling == ("skip" if "# Cargo.toml\n" in old or changes.IN_CHECKOUT in old else "only"):
            continue
        for text, plan in PLAN.findall(old):
            with open(plan, "w", encoding="utf-8") as file:
                file.write(text)
        outputs = run_session(old) if {IN_SHELL, changes.IN_CHECKOUT} & set(old.splitlines()) else []
        new = BLOCK.sub(lambda block: "```\n" + update(block[1], options, outputs) + "```", old)
        if new == old:
            continue
        if options.write:
            with open(name, "w", encoding="utf-8") as file:
                file.write(new)
            print("updated " + name)
        else:
            outdated = True
            sys.stdout.writelines(difflib.unified_diff(
                old.splitlines(True), new.splitlines(True), name, "what it prints now", n=1))
    for name, arguments in sorted(DRAWINGS.items()):
        # The exit status and standard error tell of the violation that is drawn.
        drawn = subprocess.run(["chatroom", "sim", "trace"] + arguments.split(), stdout=subprocess.PIPE,
                               stderr=subprocess.DEVNULL, check=False).stdout
        if options.write:
            with open(name, "wb") as file:
                file.write(drawn)
            continue
        with open(name, "rb") as file:
            known = file.read()
        if drawn != known:
            print("%s is not what `chatroom sim trace %s` draws" % (name, arguments))
            outdated = True
    if outdated:
        faults.append("the documentation is out of date: --write updates it")
    if faults:
        sys.exit("\n".join(faults))


if __name__ == "__main__":
    # Commands may write files, so they run in a folder that only links to the checkout.
    with tempfile.TemporaryDirectory() as scratch:
        for entry in os.listdir(ROOT):
            os.symlink(os.path.join(ROOT, entry), os.path.join(scratch, entry))
        os.symlink(os.path.join(ROOT, "target/debug/examples/counter"), os.path.join(scratch, "counter"))
        os.chdir(scratch)
        main()
