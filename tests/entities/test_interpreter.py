"""Which Python runs an application while a conda environment is active."""

import os
import shutil
import subprocess
import tempfile
import unittest
import venv
from pathlib import Path

from tests.support import ENVIRONMENT, program
from tests.support.entities import TIMEOUT

# Tells the environment, and ends the worker before it imports anything else.
BEGINNING = """\
import os, pathlib, sys
with open("starts", "a") as starts:
    print(pathlib.Path(sys.prefix).name, file=starts)
os._exit(1)
"""
# Each of these applications needs the library `needed`.
APPLICATIONS = {
    "at the start": {"app.py": "import chatroom, needed.part"},
    "in a function": {"app.py": "def f():\n from needed import name"},
    "by name": {"app.py": "import importlib\nimportlib.import_module('needed')"},
    "with a message": {"app.py": "try: import needed\nexcept ImportError: sys.exit('install it')"},
    "in a local package": {
        "app.py": "from shop import cart",
        "shop/__init__.py": "",
        "shop/cart.py": "from .prices import tea",
        "shop/prices.py": "import app, needed",
    },
    "in its tests": {"app.py": "", "tests/test_app.py": "import needed\nfrom chatroom import testing"},
    "beside a folder of that name": {"app.py": "import needed", "needed/notes.md": "", "ast.py": "raise SystemExit(1)"},
    "more than others": {
        "app.py": "def f():\n import needed\ntry: import other, another\nexcept ImportError: pass",
        "test_app.py": "import other",
    },
}


class Interpreter(unittest.TestCase):
    def setUp(self):
        self.folder = Path(tempfile.mkdtemp(prefix="chatroom-")).resolve()
        self.addCleanup(shutil.rmtree, self.folder)
        for name in "own", "conda":
            venv.create(self.folder / name, symlinks=True)
        self.program = shutil.copy(program(), self.folder / "own/bin")
        self.environment = {
            **{name: value for name, value in ENVIRONMENT.items() if name != "VIRTUAL_ENV"},
            "CONDA_PREFIX": str(self.folder / "conda"),
            "CONDA_DEFAULT_ENV": "work",
        }

    def packages(self, environment):
        return next((self.folder / environment).glob("lib/python*/site-packages"))

    def install(self, **libraries):
        """Gives each environment exactly these libraries."""
        for name in "own", "conda":
            packages = self.packages(name)
            for file in packages.glob("*.py"):
                file.unlink()
            for library in libraries.get(name, []):
                (packages / f"{library}.py").touch()

    def start(self, files, command="test"):
        """Runs the program in a new folder, and returns that folder and the output."""
        project = Path(tempfile.mkdtemp(dir=self.folder))
        for name, text in files.items():
            (project / name).parent.mkdir(exist_ok=True)
            (project / name).write_text(text)
        options = ["--share", "."] if command == "test" else []
        done = subprocess.run(
            [self.program, command, "app.py", *options], cwd=project, env=self.environment,
            capture_output=True, text=True, timeout=TIMEOUT, check=False)
        return project, done.stdout + done.stderr

    def chosen(self, files, command="test"):
        """Returns the names of the environments in which any of the application has run."""
        project, _ = self.start({**files, "app.py": BEGINNING + files["app.py"]}, command)
        return set((project / "starts").read_text().split())

    def test_the_environment_with_what_the_application_imports(self):
        for what, files in APPLICATIONS.items():
            for right, wrong in ("own", "conda"), ("conda", "own"):
                with self.subTest(what, right=right):
                    self.install(**{right: ["needed"], wrong: ["other", "another"]})
                    self.assertEqual(self.chosen(files), {right})

    def test_run_chooses_as_test_does(self):
        for right in "own", "conda":
            self.install(**{right: ["needed"]})
            self.assertEqual(self.chosen(APPLICATIONS["in its tests"], "run"), {right})

    def test_a_tie_goes_to_the_own_environment_unless_it_is_bare(self):
        self.install(own=["needed"], conda=["needed", "other"])
        self.assertEqual(self.chosen({"app.py": "import needed"}), {"own"})
        self.install(own=["pip"], conda=["other"])
        self.assertEqual(self.chosen({"app.py": ""}), {"conda"})

    def test_conda_is_passed_over_if_it_is_the_base_or_its_python_is_unusable(self):
        self.install(conda=["needed"])
        self.environment["CONDA_DEFAULT_ENV"] = "base"
        self.assertEqual(self.chosen({"app.py": "import needed"}), {"own"})
        self.environment["CONDA_DEFAULT_ENV"] = "work"
        (self.packages("conda") / "old.pth").write_text("import sys; sys.version_info = (3, 8)")
        self.assertEqual(self.chosen({"app.py": "import needed"}), {"own"})

    def test_without_an_own_environment_conda_competes_with_the_path(self):
        self.program = shutil.move(self.program, self.folder)
        self.environment["PATH"] = f"{self.folder}/own/bin{os.pathsep}{self.environment['PATH']}"
        self.install(own=["needed"], conda=["other"])
        self.assertEqual(self.chosen({"app.py": "import needed"}), {"own"})
        self.assertEqual(self.chosen({"app.py": ""}), {"conda"})

    def test_an_import_error_names_the_interpreter(self):
        _, output = self.start({"app.py": "import needed"})
        self.assertIn(f"No module named 'needed' (in {self.folder}/own/bin/python3)", output)
