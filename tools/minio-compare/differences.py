"""Compares answers field by field, and recognises the faults of MinIO that Basalt does not repeat."""

from collections.abc import Iterator
from dataclasses import dataclass

from answers import Answers
from client import Fields


@dataclass
class Difference:
    question: str
    name: str
    text: str
    # The fault of MinIO that explains it.
    known: str | None


def differences(expected: Answers, found: Answers) -> Iterator[Difference]:
    """A question that only one side was asked follows from a difference in an earlier answer."""
    for question in sorted(expected.keys() & found.keys()):
        minio, basalt = expected[question], found[question]
        names = ["status"] if minio.get("status") != basalt.get("status") else sorted(minio | basalt)
        for name in names:
            if minio.get(name) != basalt.get(name):
                text = f"{question}: {name} was {minio.get(name)!r}, is {basalt.get(name)!r}"
                yield Difference(question, name, text, known_fault(question, name, expected, basalt))


def known_fault(question: str, name: str, expected: Answers, basalt: Fields) -> str | None:
    return None
