"""Registers the tests of procedures, and gives each the commands of its sections."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pages import sections


class Text:
    """One section of the manual, which remembers the commands that a test has taken from it."""

    def __init__(self, name: str) -> None:
        self.section = sections()[name]
        self.taken: set[str] = set()

    def __call__(self, part: str, replace: dict[str, str] | None = None) -> str:
        """Returns the only code block that contains `part`, or else the only inline command.

        `replace` fills in the values that a reader would, such as ALIAS.
        """
        section = self.section
        found = {it for it in section.blocks if part in it} or {it for it in section.inline_commands if part in it}
        assert len(found) == 1, f"{section.name} has {len(found)} commands with {part!r}"
        command = found.pop()
        self.taken.add(command)
        for old, new in (replace or {}).items():
            assert old in command, f"{section.name} no longer has {old!r} in: {command}"
            command = command.replace(old, new)
        return command

    def inline(self, command: str) -> str:
        """Returns an inline command that a code block of the section also contains."""
        assert command in self.section.inline_commands, f"{self.section.name} no longer has `{command}`"
        self.taken.add(command)
        return command


@dataclass
class Procedure:
    test: Callable[..., None]
    sections: Sequence[str]
    skips: Sequence[str]

    def unused(self, texts: Sequence[Text]) -> list[str]:
        commands = ((text, it) for text in texts for it in text.section.blocks + text.section.inline_commands)
        return [it for text, it in commands if it not in text.taken and it.strip() not in self.skips]


PROCEDURES: dict[str, Procedure] = {}


def procedure(*names: str, skips: Sequence[str] = ()) -> Callable[[Callable[..., None]], None]:
    """The test gets a `Lab`, and a `Text` for each named section. It fails unless it takes all their commands.

    `skips` lists, in full, sample output and the names of commands that the text only mentions.
    """

    def register(test: Callable[..., None]) -> None:
        assert test.__name__ not in PROCEDURES, f"two tests are named {test.__name__}"
        PROCEDURES[test.__name__] = Procedure(test, names, skips)

    return register
