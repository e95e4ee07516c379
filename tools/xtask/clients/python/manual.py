"""Reads code blocks from the manual, so that tests run the text that readers copy."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[4] / "docs"


def block(page: str, heading: str, language: str) -> str:
    """Returns the only code block in `language` under a second-level heading."""
    section = (DOCS / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found: list[str] = re.findall(rf"^```{language}\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    assert len(found) == 1, f"{page} has {len(found)} {language} blocks under {heading!r}"
    return found[0]


def substitute(text: str, replacements: dict[str, str]) -> str:
    """Replaces in order. A missing placeholder is an error, or a changed page could make a test use a real address."""
    for old, new in replacements.items():
        assert old in text, f"the example no longer contains {old!r}"
        text = text.replace(old, new)
    return text


def catalog_example(heading: str, language: str, place: tuple[str, str], keys: tuple[str, str]) -> str:
    """Returns an example of the Iceberg page, for another endpoint and bucket, and another access key and secret."""
    text = substitute(block("getting-started/iceberg.md", heading, language), {"http://127.0.0.1:9000": place[0]})
    # The access key comes first. The bucket's name is quoted, ends a URL or is a value; the catalog's alias is not.
    text = substitute(text.replace("minioadmin", keys[0], 1), {"minioadmin": keys[1]})
    return re.sub(r"""(?<=['"/=])lake\b""", place[1], text)
