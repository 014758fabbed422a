"""Decides which of the machine's files and variables a submission gets. Python 2.7 and 3.

The teacher's files may be anywhere, so the lists here name what is visible: the system, toolchains and package
caches. Package managers keep credentials beside their caches, so only parts of their folders are listed.
"""
import os
import re
import stat
import sys
from itertools import chain, islice

from chatroom_lab.master_constants import HERE

MYPY = False
if MYPY:
    from argparse import Namespace  # noqa: F401
    from typing import Iterator  # noqa: F401

SYSTEM = ("/bin", "/dev", "/etc", "/gnu", "/lib", "/lib32", "/lib64", "/libx32", "/nix", "/opt", "/proc", "/sbin",
          "/snap", "/sys", "/usr")
# What programs need outside those. The first is often a link into /run.
SYSTEM_PARTS = ("/etc/resolv.conf", "/home/linuxbrew/.linuxbrew", "/run/current-system", "/var/lib/ca-certificates",
                "/var/lib/gems", "/var/lib/ghc")
LAB_FILES = ("lab", "master.py")    # the master runs in the sandbox too

IN_HOME = (".asdf", ".bun/bin", ".bun/install", ".cabal/packages", ".cabal/store", ".cache/coursier", ".cache/pip",
           ".cache/uv", ".cache/yarn", ".config/go/env", ".config/pip/pip.conf", ".deno/bin", ".gem/ruby", ".gemrc",
           ".ghcup", ".ivy2/cache", ".jdks", ".local/bin", ".local/lib", ".local/pipx", ".local/share/gem/ruby",
           ".local/share/mise", ".local/share/pipx", ".local/share/uv/python", ".local/share/uv/tools",
           ".m2/repository", ".m2/settings.xml", ".m2/wrapper", ".node_modules", ".npm/_cacache", ".npmrc",
           ".nuget/packages", ".nvm/alias", ".nvm/nvm.sh", ".nvm/versions", ".opam", ".pip/pip.conf", ".rbenv",
           ".sdkman/candidates", ".tool-versions", "node_modules")
# Folders that a variable can move: the default in the home directory, and the visible parts.
MOVABLE = {
    "CARGO_HOME": (".cargo", ("bin", "config", "config.toml", "env", "git", "registry")),
    "GOPATH": ("go", ("bin", "pkg")),
    "GRADLE_USER_HOME": (".gradle", ("caches/modules-2", "jdks", "wrapper")),
    "NPM_CONFIG_PREFIX": (".npm-global", ("bin", "lib")),
    "PYENV_ROOT": (".pyenv", ("",)),
    "PYTHONUSERBASE": (".local", ("bin", "lib")),
    "RUSTUP_HOME": (".rustup", ("",)),
}
# Variables that list libraries, caches or certificate authorities.
PATH_VARIABLES = ("CLASSPATH", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "GOMODCACHE", "GOROOT", "JAVA_HOME",
                  "LD_LIBRARY_PATH", "NODE_EXTRA_CA_CERTS", "NODE_PATH", "PIP_CACHE_DIR", "PIP_CERT", "PIP_FIND_LINKS",
                  "PYTHONPATH", "REQUESTS_CA_BUNDLE", "SSL_CERT_DIR", "SSL_CERT_FILE")
# The parts of any installed toolchain, and the further ones of each.
INSTALLED = ("bin", "include", "lib", "lib64", "libexec")
PYTHON = ("pyvenv.cfg", "ssl")
TOOLCHAINS = {"clang": (), "gcc": (), "ghc": (), "go": ("go.env", "pkg", "src", "VERSION"), "gradle": (),
              "java": ("conf", "jmods", "jre", "release"), "mvn": ("boot", "conf/logging", "conf/settings.xml"),
              "node": (), "python": PYTHON, "python2": PYTHON, "python3": PYTHON, "ruby": (), "rustc": ()}

# These files name mirrors, but may also hold the passwords for them.
SETTINGS = re.compile(r"/(\.gemrc|\.npmrc|config|config\.toml|go/env|pip\.conf|settings\.xml)$")
COMMENTS = re.compile(r"(?s)<!--.*?-->")
SECRET_NAME = re.compile(r"(?i)auth(?!or\b)|cookie|credential|header|key|pass|secret|token|webhook|_(pat|pw|pwd)\b")
SECRET_VALUE = re.compile(r"(?i)://[^/\s]*@|(password|secret|token)=")
FREE_FORM = re.compile(r"\[env\b|<properties|<server>")     # sections in which a secret may have any name


def is_within(path, folder):    # type: (str, str) -> bool
    return (path + os.sep).startswith(folder.rstrip(os.sep) + os.sep)


def users_home():   # type: () -> str
    return os.path.realpath(os.path.expanduser("~"))


def listed(variable):   # type: (str) -> list[str]
    return [os.path.normpath(path) for path in os.environ.get(variable, "").split(os.pathsep) if os.path.isabs(path)]


def installation(program, parts):   # type: (str, tuple[str, ...]) -> Iterator[str]
    """Yields the parts of a program's toolchain. A virtual environment has one at each end of its link."""
    yield program
    for folder in map(os.path.dirname, (program, os.path.realpath(program))):
        if os.path.basename(folder) == "bin":
            for part in INSTALLED + parts:
                yield os.path.join(os.path.dirname(folder), part)


def toolchains():   # type: () -> Iterator[str]
    """Yields the places where toolchains, their libraries and their settings may be."""
    home = os.path.expanduser("~")
    paths = list(SYSTEM_PARTS) + [os.path.join(home, place) for place in IN_HOME]
    for variable, (default, parts) in MOVABLE.items():
        paths += [os.path.join(top, part) for top in listed(variable) + [os.path.join(home, default)] for part in parts]
    for variable in PATH_VARIABLES:
        paths += listed(variable)
    for folder in listed("PATH"):
        if os.path.basename(folder) in ("bin", "sbin"):
            paths.append(folder)
        elif os.path.basename(folder) == "shims":   # a version manager
            paths.append(os.path.dirname(folder))
        for name, parts in TOOLCHAINS.items():
            if os.path.isfile(os.path.join(folder, name)):
                paths += installation(os.path.join(folder, name), parts)
    return (os.path.normpath(path) for path in paths if os.access(path, os.R_OK))


def may_hold_credentials(path):     # type: (str) -> bool
    if not (SETTINGS.search(path) and os.path.isfile(path) and os.access(path, os.R_OK)):
        return False
    with open(path, "rb") as source:
        text = source.read().decode("latin-1")
    # Maven's stock file has examples of passwords in its comments.
    return any(pattern.search(COMMENTS.sub("", text)) for pattern in (SECRET_NAME, SECRET_VALUE, FREE_FORM))


def private_settings():     # type: () -> Iterator[str]
    """Yields the settings and the folders of /opt that only privileged users may read, since the teacher may be root."""
    for folder, folders, files in chain(os.walk("/etc"), os.walk("/usr/local/etc"), islice(os.walk("/opt"), 1)):
        for name in folders + files:
            path = os.path.join(folder, name)
            if os.access(path, os.R_OK) and not os.lstat(path).st_mode & stat.S_IROTH:
                yield path


def closed_places(cases):    # type: (str) -> list[str]
    """Returns the places of which a submission sees only what is listed."""
    tops = [os.sep + name for name in os.listdir(os.sep)]
    found = [top for top in tops if top not in SYSTEM and not os.path.islink(top)]
    # The teacher may also work, or keep credentials, among the system's folders.
    own = [os.getcwd(), HERE] + listed("CARGO_HOME") + listed("GRADLE_USER_HOME")
    found += [path for path in own if os.path.realpath(path).startswith(("/opt/", "/usr/local/", "/usr/src/"))]
    # A course keeps its marks beside the folder of one lab.
    courses = [path for path in map(os.path.realpath, (os.getcwd(), cases)) if is_within(path, "/opt")]
    found += [os.sep.join(path.split(os.sep)[:3]) for path in courses]
    return found + list(private_settings())


class View(object):
    """What the submissions of one run see."""

    def __init__(self, hidden, options):    # type: (list[str], Namespace) -> None
        """`hidden` has the paths that stay hidden even inside a toolchain."""
        self.hidden = hidden
        self.closed = closed_places(options.dir)
        self.shared_variables = options.share_env
        home = users_home()
        secrets = [path for path in map(os.path.realpath, hidden) if path == home or not is_within(home, path)]
        own = (home, os.getcwd())

        def is_harmless(path):      # type: (str) -> bool
            real = os.path.realpath(path)
            is_too_wide = any(is_within(folder, real) for folder in own)
            return not is_too_wide and not any(is_within(real, each) for each in secrets)

        found = set(filter(is_harmless, toolchains()))
        named = options.share + [os.path.join(HERE, name) for name in LAB_FILES]
        for python in (sys.executable, options.python):
            named += [path for path in installation(python, PYTHON) if os.path.isabs(path) and os.path.exists(path)]
        self.withheld = sorted(path for path in found
                               if may_hold_credentials(path) and not any(is_within(path, each) for each in named))
        self.shown = sorted(found.difference(self.withheld).union(map(os.path.normpath, named)))

    def sandbox_options(self):      # type: () -> list[str]
        return (["--hide=" + path for path in self.hidden] + ["--close=" + path for path in self.closed + self.withheld]
                + ["--show=" + path for path in self.shown])

    def without_secrets(self, environment):     # type: (dict[str, str]) -> dict[str, str]
        return {name: value for name, value in environment.items()
                if name in self.shared_variables or not (SECRET_NAME.search(name) or SECRET_VALUE.search(value))}
