"""Tests the import lint on small crates."""

import runpy
import tempfile
import unittest
from pathlib import Path

LINT = runpy.run_path(str(Path(__file__).resolve().parents[2] / "tools/import_cycles.py"))["main"]
CRATE = {
    "lib": "mod built_in; mod entities; mod entity_host; mod findings; mod state; pub use entities::entity_type;",
    "built_in": "pub(crate) use crate::entities::Entities;",
    "entities": "pub(crate) mod extension; use crate::findings::Findings; use chatroom_entity_protocol::Command;",
    "entity_host": "use crate::entities::Entities;",
    "entities/extension": "use super::Entities; pub(crate) use chatroom_entity_protocol::Command;",
    "findings": "pub(crate) use chatroom_entity_protocol::Failure;",
    "state": "use crate::{entities::extension::Extension, findings::Findings};",
}


class ImportLint(unittest.TestCase):
    def lint(self, **changed):
        with tempfile.TemporaryDirectory() as source:
            Path(source, "entities").mkdir()
            for module, code in {**CRATE, **changed}.items():
                Path(source, f"{module}.rs").write_text(code)
            return LINT(Path(source)) or ""

    def test_generic_code_may_use_the_interface(self):
        self.assertEqual(self.lint(), "")

    def test_comments_and_tests_may_name_entities(self):
        self.assertEqual(self.lint(state="// crate::entities\n#[cfg(test)] use crate::entities::Entities;"), "")

    def test_generic_code_may_not_import_entities(self):
        for code in [
            "use crate::{entities::Entities as Other};",
            "use super::entity_host::*;",
            "fn parse() { chatroom_entity_protocol::Command::parse() }",
            "use chatroom_entity_protocol as protocol;",
            # Re-exports don't hide where an item comes from.
            "use crate::entity_type;",
            "use crate::built_in::Entities;",
            "use crate::findings::Failure;",
            "use crate::entities::extension::Entities;",
            "use crate::entities::extension::Command;",
        ]:
            with self.subTest(code):
                self.assertRegex(self.lint(state=code), r"state\.rs uses .*: reach entities through")

    def test_a_cycle_is_reported(self):
        self.assertIn("modules import each other", self.lint(entities="use crate::entity_host::EntityHost;"))


if __name__ == "__main__":
    unittest.main()
