"""Divides the manual into sections, and finds the instructions in each."""

import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
DOCS = REPOSITORY / "docs"
# The other folders describe the product, and tell nobody what to do.
FOLDERS = ["getting-started", "operating", "runbooks"]
SHELL_LANGUAGES = {"", "sh", "bash", "shell", "console"}
# A code span counts as a command if it starts with one of these programs and has an argument.
PROGRAMS = "aws basalt blkdiscard chown curl echo fallocate install mc mount runuser systemctl umount vault wipefs"
INLINE_COMMAND = re.compile(rf"(?:{'|'.join(PROGRAMS.split())}) \S.*")
LIST_ITEM = re.compile(r" *(\d+\.|-) ")


@dataclass
class Section:
    """The text from one heading to the next of any level."""

    name: str
    blocks: list[str] = field(default_factory=list)
    inline_commands: list[str] = field(default_factory=list)
    steps: int = 0

    def instructions(self) -> int:
        return len(self.blocks) + len(self.inline_commands) + self.steps


def section_name(page: str, heading: str) -> str:
    return page + "#" + re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def take_while(lines: list[str], indent: int) -> list[str]:
    taken = []
    while lines and (not lines[0].strip() or lines[0].startswith(" " * indent)):
        taken.append(lines.pop(0))
    return taken


def parse(page: str, text: str) -> Iterator[Section]:
    """The first section has the page's name, and the others that name with their anchor."""
    section, lines = Section(page), text.splitlines()
    margin, follows_blank = 0, True
    while lines:
        line = lines.pop(0)
        indent = len(line) - len(line.lstrip())
        if line.lstrip().startswith("```"):
            end = next(at for at, other in enumerate(lines) if other.strip() == "```")
            if line.strip("` ") in SHELL_LANGUAGES:
                section.blocks.append(textwrap.dedent("\n".join(lines[:end])))
            del lines[: end + 1]
        elif follows_blank and line.strip() and indent >= margin + 4:
            section.blocks.append(textwrap.dedent("\n".join([line, *take_while(lines, indent)])).strip())
            continue
        elif line.startswith("##"):
            yield section
            section, margin = Section(section_name(page, line.lstrip("# "))), 0
        elif line.strip():
            if item := LIST_ITEM.match(line):
                margin = item.end()
                section.steps += item[1] != "-"
            elif follows_blank:
                margin = min(margin, indent)
            spans = (span.strip() for _, span in re.findall(r"(`+)(.+?)\1", line))
            section.inline_commands += filter(INLINE_COMMAND.fullmatch, spans)
        follows_blank = not line.strip()
    yield section


@cache
def sections() -> dict[str, Section]:
    pages = sorted(page for folder in FOLDERS for page in (DOCS / folder).rglob("*.md"))
    return {it.name: it for page in pages for it in parse(str(page.relative_to(DOCS)), page.read_text())}
