"""Compares answers field by field, and recognises where the two servers differ for their own objects too."""

import re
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
                yield text, known_reason(question, name, expected, basalt)


def of_parts(attributes: Fields, member: str) -> list[int]:
    return sorted(int(value) for name, value in attributes.items() if re.fullmatch(rf"/ObjectParts/Part\d*/{member}", name))


def prefixes_with_keys(question: str, expected: Answers) -> list[str]:
    """MinIO's common prefixes, once each, below which its own listing without a delimiter has a key."""
    flat = expected[re.sub("'prefix': .*", "'prefix': '', 'delimiter': '', 'max-keys': '1000'}", question)]
    keys = [name.partition(" ")[2] for name in flat if not name.startswith("order of ")]
    return [prefix for prefix in dict.fromkeys(prefixes(expected[question])) if any(key.startswith(prefix) for key in keys)]


def prefixes(listing: Fields) -> list[str]:
    return [entry.removesuffix(" ") for entry in listing.get("order of CommonPrefixes", "").split("|")[1:]]


def known_reason(question: str, name: str, expected: Answers, basalt: Fields) -> str | None:
    minio = expected.get(question, {})
    change = (name, minio.get(name), basalt.get(name))
    attributes = expected.get(re.sub(r"'partNumber': .*", "'attributes': ''}", question), {})
    numbers = of_parts(attributes, "PartNumber")
    has_gaps = numbers != list(range(1, len(numbers) + 1))
    reasons = {
        "MinIO repeats a common prefix on the next page, or lists one whose keys are all deleted": (
            "CommonPrefixes" in name and prefixes(basalt) == prefixes_with_keys(question, expected)
        ),
        "MinIO reports every unfinished upload as STANDARD": (
            "'uploadId'" in question and change == ("/StorageClass", "STANDARD", "REDUCED_REDUNDANCY")
        ),
        "MinIO omits a null version id and a size of 0": (
            change in [("x-amz-version-id", None, "null"), ("/ObjectSize", None, "0")]
        ),
        "Basalt lists the parts of an upload without milliseconds": (
            "'uploadId'" in question and name.endswith("/LastModified") and basalt.get(name) == f"{minio.get(name, '')[:19]}Z"
        ),
        "a missing retention or legal hold is 404 instead of 400": (
            change == ("status", "400", "404") and minio["code"] == basalt["code"] == "NoSuchObjectLockConfiguration"
        ),
        "MinIO's attributes list a part for a single PUT": (
            name.startswith("/ObjectParts/") and name not in basalt and "-" not in minio["/ETag"]
        ),
        "MinIO's attributes have the stored sizes of compressed and encrypted parts": (
            name.endswith("/Size")
            and sum(of_parts(minio, "Size")) != sum(of_parts(basalt, "Size")) == int(minio.get("/ObjectSize", 0))
        ),
        "if part numbers have gaps, MinIO counts parts by position and Basalt by number": (
            has_gaps and ("'partNumber'" in question or name == "/ObjectParts/IsTruncated")
        ),
    }
    return next((reason for reason, applies in reasons.items() if applies), None)
