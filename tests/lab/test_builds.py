"""Tests what ./process, ./ovid, master.py and grading.py build, with a stand-in for cargo."""
import os
import shutil
import subprocess
import sys
import unittest

from bench import FAKE, ROOT, Bench

CHAT = os.path.join(ROOT, "target", "chat", "chatroom")
# It notes the profile, and must get neither the input nor the output of a server.
CARGO = """#!/bin/sh
cat >/dev/null
echo "$3" >>built
echo compiling
mkdir -p "target/$3"
cp source "target/$3/new.$$" && mv "target/$3/new.$$" "target/$3/chatroom"
"""
PROGRAM = """#!/bin/sh
folder=${0%%/*}
[ "$1" != accepts ] || exec test -z "$CHATROOM_ORDER"
[ -n "$LAB_MASTER" ] || { echo "${folder##*/}" "$1" "$(cat)"; exit; }
shift
exec "%s" "%s" "$@"
""" % (sys.executable, FAKE)
SCRIPT = b"0 start 1 10000\n0 alive\n"


class Builds(Bench):
    def setUp(self):    # type: () -> None
        Bench.setUp(self)
        for name in ("build", "process", "ovid"):
            shutil.copy(os.path.join(ROOT, name), self.folder)
        for name in ("bin", "tests"):
            os.mkdir(self.path(name))
        self.write("bin/cargo", CARGO, 0o755)
        self.write("source", PROGRAM, 0o755)
        self.write("built", "")
        self.write("tests/alive.input", SCRIPT)
        self.write("tests/alive.output", "alive 0\n")

    def environment(self, modes="", **more):    # type: (str, **str) -> dict[str, str]
        ours = {"PATH": self.path("bin") + os.pathsep + os.environ["PATH"], "LAB_BINARY": "", "CARGO_TARGET_DIR": "",
                "CARGO_BUILD_TARGET": ""}
        return Bench.environment(self, modes, **dict(ours, **more))

    def built(self):    # type: () -> list[str]
        """Returns the profiles that cargo has built since the last call."""
        with open(self.path("built")) as notes:
            profiles = notes.read().split()
        self.write("built", "")
        return profiles

    def start(self, name="process", **more):    # type: (str, **str) -> subprocess.Popen[bytes]
        return subprocess.Popen([self.path(name), "0", "1", "10000"], env=self.environment(**more),
                                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def grade(self, *arguments, **more):    # type: (*str, **str) -> tuple[int, list[str]]
        return self.run_tool("grading.py", arguments, **more)[0], self.built()

    def test_process_builds_more_only_when_a_server_needs_it(self):     # type: () -> None
        for name, variables, built, printed in (
                ("process", {}, ["chat"], b"chat serve"), ("process", {"CHATROOM_PROTOCOL": "chat"}, [], b"chat serve"),
                ("process", {"CHATROOM_ORDER": "total"}, ["lab"], b"lab serve"), ("process", {}, [], b"lab serve"),
                ("ovid", {}, ["release"], b"release ovid"), ("process", {}, [], b"release serve")):
            out, err = self.start(name, **variables).communicate(b"typed")
            self.assertEqual((self.built(), out), (built, printed + b" typed\n"))
            self.assertEqual(b"runs first" in err, bool(built))

    def test_servers_that_start_together_share_one_build(self):     # type: () -> None
        self.write("bin/cargo", CARGO + "! flock -n target/lab.lock echo unlocked >>built\n", 0o755)
        servers = [self.start(CHATROOM_PROTOCOL="kv") for _ in range(8)]
        self.assertEqual([server.communicate()[0] for server in servers], [b"lab serve \n"] * 8)
        self.assertEqual(self.built(), ["lab"])

    def test_the_grader_builds_nothing_for_another_program(self):   # type: () -> None
        self.assertEqual(self.grade(LAB_BINARY=self.path("source")), (0, []))

    def test_a_missing_cargo_is_named(self):    # type: () -> None
        os.remove(self.path("bin/cargo"))
        os.symlink("/bin/mkdir", self.path("bin/mkdir"))
        for tool in ("master.py", "grading.py"):
            status, out, err = self.run_tool(tool, [], PATH=self.path("bin"))
            self.assertEqual((status, out), (1, b""))
            self.assertIn(b"cargo is not installed", err)
            self.assertIn(b"./build --chat failed", err)

    def test_the_master_builds_before_it_starts_any_server(self):   # type: () -> None
        for lab, built in (("chat", ["chat"]), ("chat", []), ("paxos", ["lab"]), ("chain", []), ("ovid", ["release"])):
            self.assertEqual(self.master(b"", ["--lab", lab])[:2], (0, b""))
            self.assertEqual(self.built(), built)
        shutil.rmtree(self.path("target"))
        self.master(b"", CHATROOM_ORDER="total")
        self.assertEqual(self.built(), ["chat", "lab"])

    def edit(self, profile):    # type: (str) -> None
        self.write("Cargo.toml", "")
        os.utime(self.path("target", profile, "chatroom"), (0, 0))

    def test_the_master_rebuilds_an_edited_server_or_says_that_it_is_old(self):     # type: () -> None
        for lab, profile, built, lines in (("chat", "chat", ["chat"], 0), ("paxos", "lab", ["lab"], 0),
                                           ("ovid", "release", [], 1)):
            self.master(b"", ["--lab", lab])
            self.built()
            self.edit(profile)
            self.assertEqual(self.grade("--no-build"), (0, []))
            said = self.master(b"", ["--lab", lab])[2]
            self.assertEqual((self.built(), said.count(b"chatroom is older than Cargo.toml")), (built, lines))
            if built:
                self.assertEqual((self.master(b"", ["--lab", lab])[2], self.built()), (b"", []))

    def test_without_cargo_the_master_runs_an_old_server_and_says_so(self):     # type: () -> None
        self.master(b"")
        os.remove(self.path("bin/cargo"))
        self.assertEqual(self.master(SCRIPT, PATH="/usr/bin:/bin"), (0, b"alive 0\n", b""))
        self.edit("chat")
        if not any(os.path.exists(folder + "/cargo") for folder in ("/usr/bin", "/bin")):
            said = b"process: target/chat/chatroom is older than Cargo.toml: ./build --chat brings it up to date\n"
            self.assertEqual(self.master(SCRIPT, PATH="/usr/bin:/bin"), (0, b"alive 0\n", said))

    def test_the_grader_keeps_the_program_that_it_tests_up_to_date(self):   # type: () -> None
        for option, profile in (("--chat", "chat"), ("--lab", "lab"), ("--quiet", "release")):
            self.write("source", "#!/bin/sh\n", 0o755)
            with open(os.devnull, "r+") as null:
                subprocess.check_call([self.path("build"), option], env=self.environment(), stdin=null, stdout=null)
            self.assertEqual(self.built(), [profile])
            self.write("source", PROGRAM, 0o755)
            self.assertEqual(self.grade(), (0, [profile]))
            self.assertEqual(self.grade("--no-build"), (0, []))

    def test_the_grader_builds_once_for_its_most_demanding_case(self):  # type: () -> None
        self.write("source", "#!/bin/sh\n", 0o755)
        self.write("tests/box.input", "127.0.0.1:5000 alive\n")
        self.write("tests/log.input", "0 get chatLog\n")
        for arguments, built in (("--case=alive", "chat"), ("--case=alive --case=log", "lab"), ("", "release"),
                                 ("--case=log --no-build", "lab"), ("--lab=commit --seeds=1 --no-shrink", "lab")):
            self.assertEqual(self.grade(*arguments.split())[1], [built], arguments)
            shutil.rmtree(self.path("target"))

    def test_the_page_of_a_replay_needs_the_whole_program(self):    # type: () -> None
        self.master(b"")
        self.write("source", '#!/bin/sh\necho "$1"\n', 0o755)
        out = self.run_tool("grading.py", ["tests/alive.input", "--submission", self.grid, "--browser"])[1]
        self.assertEqual((self.built(), out), (["chat", "release"], b"up\n"))

    def test_the_build_of_a_student_gets_no_option_from_the_grader(self):   # type: () -> None
        self.write("process", '#!/bin/sh\nexec "%s" "%s" "$@"\n' % (sys.executable, FAKE), 0o755)
        self.write("build", '#!/bin/sh\necho "[$*]" >>"%s"\n' % self.path("built"), 0o755)
        status, built = self.grade()
        self.assertEqual((status, built[0]), (0, "[]"))

    @unittest.skipUnless(os.path.exists(CHAT), "needs ./build --chat")
    def test_the_chat_accepts_only_what_it_can_do(self):    # type: () -> None
        def accepts(options="", **variables):   # type: (str, **str) -> bool
            command = [CHAT, "accepts", "serve", "0", "1", "10000"] + options.split()
            return subprocess.call(command, env=self.environment(**variables)) == 0

        self.assertTrue(accepts("--runtime smol", CHATROOM_TIMEOUT="5", CHATROOM_ROUTE="0=127.0.0.1:4000"))
        for name, value in (("protocol", "kv"), ("order", "total"), ("grid", "grid.toml"), ("tls-cert", "cert.pem")):
            self.assertFalse(accepts("--%s %s" % (name, value)), name)
            self.assertFalse(accepts(**{"CHATROOM_" + name.upper().replace("-", "_"): value}), name)


if __name__ == "__main__":
    unittest.main()
