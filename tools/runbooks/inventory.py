"""Checks that each section with instructions has a test, or an entry in untested.txt."""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from pages import REPOSITORY, Section, section_name

UNTESTED = Path(__file__).with_name("untested.txt")


def tested_in_rust() -> Iterator[str]:
    """The sections whose blocks a process test runs, through `Procedure::of` of server/tests/secrets/manual.rs."""
    for file in (REPOSITORY / "server/tests").rglob("*.rs"):
        source = file.read_text()
        constants = dict(re.findall(r'const (\w+): &str = ("[^"]*");', source))
        for page, heading in re.findall(r'Procedure::of\(\s*([^,]+),\s*"([^"]+)"', source):
            yield section_name("operating/" + constants.get(page, page).strip('"'), heading)


def untested() -> dict[str, int]:
    entries = (line.partition(" #")[0].split() for line in UNTESTED.read_text().splitlines() if line[:1] != "#")
    return {name: int(count) for name, count in filter(None, entries)}


def problems(sections: Mapping[str, Section], tested: set[str], listed: Mapping[str, int]) -> Iterator[str]:
    for name in sorted((tested | listed.keys()) - sections.keys()):
        yield f"{name} is not in the manual. Rename or remove its test or its entry in {UNTESTED.name}"
    for name, section in sections.items():
        count = section.instructions()
        if name in tested:
            if name in listed:
                yield f"{name} has a test. Remove it from {UNTESTED.name}"
        elif count != listed.get(name, 0) or (name.startswith("runbooks/") and name not in listed):
            yield (
                f"no test runs {name}. If it is a recovery procedure, add one to tools/runbooks/tests. "
                f"Otherwise its entry in {UNTESTED.name} should be: {name} {count}"
            )
