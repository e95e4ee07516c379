"""Compares answers field by field, and recognises where the two servers differ for their own objects too."""

from collections.abc import Iterator

from answers import Answers
from client import Fields


def differences(expected: Answers, found: Answers) -> Iterator[tuple[str, str | None]]:
    """Each difference, with its reason if it is a known one."""
    for question in sorted(expected | found):
        minio, basalt = expected.get(question, {}), found.get(question, {})
        names = ["status"] if minio.get("status") != basalt.get("status") else sorted(minio | basalt)
        for name in names:
            if minio.get(name) != basalt.get(name):
                text = f"{question}: {name} was {minio.get(name)!r}, is {basalt.get(name)!r}"
                yield text, known_reason(question, name, minio, basalt)


def known_reason(question: str, name: str, minio: Fields, basalt: Fields) -> str | None:
    return None
