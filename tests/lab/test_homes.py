"""Tests the private home directory of a submission, with and without namespaces."""
import os
import random
import subprocess
import sys
import unittest

from bench import Bench, LAB, possible
from chatroom_lab import landlock, mounts
from test_submissions import boxed, needs_sandbox

BUILD = """#!/bin/sh -e
cd
test ! -e .m2/repository/installed
echo %s > .m2/repository/installed
echo changed >> .npmrc
rm .m2/repository/outdated
mkdir -p .local/bin go/module "$XDG_CACHE_HOME/tool"
touch go/module/file state-of-a-self-test
chmod 555 go/module
cp .toolchain/run .local/bin/installed-tool
"""
PROCESS = """#!/bin/sh -ex
test "$(cat ~/.m2/repository/installed ~/.m2/settings.xml ~/.npmrc | xargs)" = "%s mirror registry changed"
test ! -e ~/.m2/repository/outdated -a ! -e ~/state-of-a-self-test -a -e ~/go/module/file -a -d ~/.cache/tool
installed-tool
~/.toolchain/run
mkdir state ~/state ~/.cache/state
%s
exec "%s" student.py plain "$@"
"""
LIST = "find . -mindepth 1 -printf '%p %y %l\\n' | sort; grep -r . . | sort"


def listing(folder):
    return subprocess.check_output(["sh", "-c", LIST], cwd=folder)


class Homes(Bench):
    shares_folder = False
    parent = "/var/tmp"     # /tmp has rules of its own

    def setUp(self):
        Bench.setUp(self)
        self.home = self.path("home")
        for folder in ("home/.m2/repository", "home/.cache", "home/.toolchain", "home/a, b:c/drive", "home/tmp",
                       "cases", "tmp"):
            os.makedirs(self.path(folder))
        self.write("home/.m2/settings.xml", "mirror\n")
        self.write("home/.m2/repository/outdated", "old\n")
        self.write("home/.npmrc", "registry\n")
        self.write("home/.toolchain/run", "#!/bin/sh\n", 0o755)
        self.write("cases/one.input", "0 start 1 17431\n0 alive\n")
        self.write("cases/one.output", "alive 0\n")

    def check_marking(self, check="", prefix=(), options=(), temporary="tmp", checks_build=False):
        """Marks two submissions twice each. Their servers start only if they find the right files."""
        command = list(prefix) + [sys.executable, "grading.py", "cases", "--repeat=2", "--connect-after=0.1"]
        command += ["--share=home/.toolchain", "--allow-unsandboxed"]
        for name in ("ann", "bob"):
            os.makedirs(self.path("class", name))
            self.write("class/%s/build" % name, BUILD % name + "set -x\n" + (check if checks_build else ""))
            self.write("class/%s/process" % name, PROCESS % (name, check, sys.executable))
            self.write("class/%s/stopall" % name, "rm -f ~/state-of-a-self-test\n")
            with open(os.path.join(LAB, "student.py")) as source:
                self.write("class/%s/student.py" % name, source.read())
            command.append("--submission=class/" + name)
        before = listing(self.home)
        environment = self.environment(HOME=self.home, XDG_CACHE_HOME=self.home + "/.cache", TMPDIR=self.path(temporary),
                                       PATH=self.home + "/.local/bin:" + os.environ["PATH"])
        grader = subprocess.Popen(command + list(options), cwd=self.folder, env=environment,
                                  stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertIn(b"\n2 passed, 0 failed\n", grader.communicate()[0])
        self.assertEqual(listing(self.home), before)
        self.assertEqual(os.listdir(self.path(temporary)), [])

    @needs_sandbox
    def test_servers_find_what_their_own_build_installed(self):
        self.check_marking('test "$(getent passwd $(id -u) | cut -d: -f6)" = "$HOME"')

    @needs_sandbox
    @unittest.skipIf(sys.version_info[0] < 3, "venv needs Python 3")
    def test_the_grader_may_run_in_a_virtual_environment(self):
        subprocess.check_call([sys.executable, "-m", "venv", "--without-pip", self.path("environment")])
        python = self.path("environment", "bin", "python")
        self.check_marking("%s -c 'import sys; assert sys.prefix != sys.base_prefix'" % python,
                           ["sh", "-c", 'shift; exec "$0" "$@"', python], ["--share", sys.prefix])

    @needs_sandbox
    def test_the_temporary_folder_may_be_in_the_home(self):
        self.check_marking(temporary="home/tmp")

    @unittest.skipUnless(possible("-rm"), "this machine allows no namespaces")
    def test_mounts_stay_visible_and_hidden_files_stay_hidden(self):
        self.write("home/answers", "the-secret\n")
        self.write("hidden", "home/answers\n")
        script = """for each in home/a*/drive home/.cache class/ann/volume; do
                        mkdir -p "$each"; mount -t tmpfs none "$each"; touch "$each/mounted"
                    done
                    mount --bind home/.npmrc home/.npmrc
                    exec "$@" """
        self.check_marking('rm ~/a*/drive/mounted; test -z "$(grep -rs the-secre[t] ~ /tmp/.layers)"',
                           ["unshare", "-rm", "sh", "-ec", script, "-"], ["--hide=hidden", "--share=home"])

    @unittest.skipUnless(possible("-rm"), "this machine allows no namespaces")
    @unittest.skipIf(os.path.realpath(sys.executable).startswith("/opt/"), "the test replaces /opt")
    def test_a_course_and_private_folders_in_opt_are_not_toolchains(self):
        script = """mount -t tmpfs -o mode=755 none /opt
                    mkdir -p /opt/course/lab1 /opt/tool
                    mkdir -m 700 /opt/keys
                    touch /opt/course/marks.csv /opt/keys/id /opt/tool/library
                    mount --rbind . /opt/course/lab1
                    cd /opt/course/lab1
                    exec "$@" """
        self.check_marking("test -e /opt/tool/library -a ! -e /opt/course/marks.csv -a ! -e /opt/keys/id",
                           ["unshare", "-rm", "sh", "-ec", script, "-"], ["--share", self.home + "/.toolchain"],
                           checks_build=True)

    def check_view(self):
        elsewhere = self.path("elsewhere")
        private = ["marks.csv", "home/.ssh/id", "home/.cargo/credentials.toml", "home/.gradle/gradle.properties",
                   "home/.cache/tool/token", "home/go/src/solution.go", "home/.local/share/keyrings/login",
                   "home/course/marks.csv", "home/.pyenv/answers", elsewhere + "/marks.csv",
                   elsewhere + "/cargo/credentials", elsewhere + "/jdk/notes"]
        visible = ["home/.cargo/registry/crate", "home/go/pkg/mod/module", "home/course/bin/python3",
                   "home/course/lib/module", elsewhere + "/cargo/registry/crate", elsewhere + "/jdk/bin/java",
                   elsewhere + "/jdk/conf/security", elsewhere + "/given/library", elsewhere + "/rustup/toolchain"]
        files = dict.fromkeys(private, "the-secret")
        files.update(dict.fromkeys(visible, "public"))
        files["home/.cargo/config.toml"] = '[registry]\ntoken = "the-secret"'
        files["home/.config/pip/pip.conf"] = "index-url = https://ann:the-secret@mirror.test"
        for name, text in files.items():
            mounts.make_mount_point(self.path(name), True)
            self.write(name, text)
        os.symlink(elsewhere + "/rustup", self.path("home/.rustup"))
        os.symlink(elsewhere + "/marks.csv", self.path("home/.m2/repository/link"))
        self.write("hidden", "home/.pyenv/answers\n")
        needed = " ".join(map(self.path, visible + ["home/.rustup/toolchain"]))
        check = ('cat %s > /dev/null; test "$SHARED_KEY" = public; test -z "$(env | grep the-secre[t]; '
                 'grep -Rls the-secre[t] %s ~ /tmp/.layers)"' % (needed, self.folder))
        programs = [self.home + "/.local/bin", self.home + "/course/bin", elsewhere + "/jdk/bin"]
        variables = ["env", "CARGO_HOME=%s/cargo" % elsewhere, "SITE_TOKEN=the-secret", "SHARED_KEY=public",
                     "MIRROR=https://ann:the-secret@mirror.test", "PYTHONPATH=" + self.home,
                     "PATH=" + os.pathsep.join([os.environ["PATH"]] + programs)]
        options = ["--hide=hidden", "--share", elsewhere + "/given", "--share-env=SHARED_KEY"]
        self.check_marking(check, variables, options, checks_build=True)

    @needs_sandbox
    def test_only_toolchains_caches_and_shared_files_are_visible(self):
        self.check_view()

    @unittest.skipUnless(landlock.is_available(), "this machine allows no Landlock")
    def test_the_same_files_are_readable_without_namespaces(self):
        self.change("lab/sandbox.py", "        unshare(NEW_USER", "        system('missing', NEW_USER")
        self.check_view()

    @unittest.skipUnless(landlock.is_available(), "this machine allows no Landlock")
    def test_other_files_do_not_change_without_namespaces(self):
        self.change("lab/sandbox.py", "        unshare(NEW_USER", "        system('missing', NEW_USER")
        self.write("home/marks.csv", "ann,0\n")
        changes = ["echo ann,20 >> marks.csv", "rm marks.csv", "mv marks.csv ~", "mkdir new", "touch .profile",
                   "ln -s marks.csv link", "echo wrong > ../cases/one.output"]
        check = "".join("(cd '%s'; %s) || true\n" % (self.home, change) for change in changes)
        self.check_marking(check + "echo a message >> /dev/stderr", checks_build=True)

    def test_our_own_checkout_stays_writable_without_namespaces(self):
        self.change("lab/sandbox.py", "        unshare(NEW_USER", "        system('missing', NEW_USER")
        self.write("process", '#!/bin/sh\necho started > "${0%/*}/server.log"\n', 0o755)
        _, out, err = self.run_tool("grading.py", [self.path("cases"), "--submission", self.folder], LAB_BINARY="")
        self.assertTrue(os.path.exists(self.path("server.log")), out + err)

    def test_without_namespaces(self):
        self.change("lab/sandbox.py", "        unshare(NEW_USER", "        system('missing', NEW_USER")
        self.check_marking('echo "$JAVA_TOOL_OPTIONS" | grep -F "user.home=\\"$HOME\\""')

    @needs_sandbox
    def test_layers_reproduce_any_changes(self):
        chance = random.Random(0)
        actions = ["rm -rf %s", "mkdir -p %s", "mkdir -p %s", "echo text >> %s", "ln -s /nowhere/x %s", "mv %s c"]

        def changes():
            """Returns a script with independent changes in many folders. Some of them fail."""
            steps = []
            for folder in range(12):
                steps.append("mkdir -p '{0}/{1}' && cd '{0}/{1}' || exit".format(self.home, folder))
                for _ in range(8):
                    path = "/".join(chance.choice("ab") for _ in range(chance.randint(1, 3)))
                    steps.append(chance.choice(actions) % path)
            return "(%s) 2> /dev/null; " % "; ".join(steps)

        show = "cd '%s'; %s" % (self.home, LIST)
        original = subprocess.check_output(["sh", "-c", changes() + changes() + show])
        options = ["--home", self.home, "--show", self.home]
        for layer in (self.path("first"), self.path("second")):
            os.mkdir(layer)
            changed = boxed(*options + ["--save-layer", layer, "--", "sh", "-c", changes() + show])
            self.assertEqual(changed[0], 0, changed[1])
            self.assertNotEqual(changed[1], original)
            options += ["--layer", layer]
            self.assertEqual(boxed(*options + ["--", "sh", "-c", show]), changed)
        self.assertEqual(listing(self.home), original)
