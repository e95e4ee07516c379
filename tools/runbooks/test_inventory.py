"""A page that gains a procedure must fail the inventory, and a command that no test takes must fail its test."""

import unittest

from inventory import problems
from pages import parse
from procedure import Procedure, Text

PAGE = "operating/page.md"
ADDITIONS = [
    "```sh\nbasalt replace /mnt/drive1\n```",
    "    basalt replace /mnt/drive1",
    "- Then run:\n\n      basalt replace /mnt/drive1",
    "Run `basalt replace /mnt/drive1`.",
    "1. Erase the drive.",
]


def found(text: str, listed: dict[str, int]) -> list[str]:
    return list(problems({section.name: section for section in parse(PAGE, text)}, set(), listed))


class Inventory(unittest.TestCase):
    def test_a_new_section_with_instructions_is_reported(self) -> None:
        for addition in ADDITIONS:
            [problem] = found(f"# Title\n\n## A lost drive\n\n{addition}\n", {})
            self.assertIn(f"{PAGE}#a-lost-drive 1", problem)

    def test_a_new_instruction_in_a_listed_section_is_reported(self) -> None:
        text = "# Title\n\nRun `mc ls store`.\n\n"
        self.assertEqual(found(text, {PAGE: 1}), [])
        for addition in ADDITIONS:
            self.assertEqual(len(found(text + addition, {PAGE: 1})), 1, addition)

    def test_other_code_is_no_instruction(self) -> None:
        self.assertEqual(found("# Title\n\nThe user `basalt`:\n\n```yaml\n## a: b\n```\n", {}), [])

    def test_a_removed_section_is_reported(self) -> None:
        self.assertEqual(len(found("# Title\n", {f"{PAGE}#gone": 1})), 1)

    def test_a_command_that_a_test_leaves_out_is_reported(self) -> None:
        text, test = Text("runbooks/rolling-restart.md"), Procedure(print, [], [])
        self.assertIn("systemctl restart basalt", test.unused([text]))
        text("systemctl restart")
        self.assertNotIn("systemctl restart basalt", test.unused([text]))
