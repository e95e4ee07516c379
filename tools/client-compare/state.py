"""What the comparison sees: all files, objects and their attributes by path, and a command with its outcome.

A path is spelled as the clients take it: `one/docs/a` is a local file, and `near/data/docs/a` an object.
"""

import hashlib
import posixpath
import re
import shlex
from dataclasses import dataclass, field
from typing import Literal

from client import Fields

# `near` is the store under test, and `far` the other side of copies between stores.
ALIASES = ["near", "far"]
PART_SIZE = 16 << 20
# Generated files have these modification times, or the present one.
OLD, FUTURE = 1_000_000_000, 4_000_000_000
META, TAGS, ENCRYPTION = "x-amz-meta-", "x-amz-tagging", "x-amz-server-side-encryption"
LOCK_MODE, LOCK_DATE, HOLD = (f"x-amz-object-lock-{name}" for name in ["mode", "retain-until-date", "legal-hold"])
BUCKET_LOCK, STORAGE_CLASS = "x-amz-bucket-object-lock-enabled", "x-amz-storage-class"
# Where `--preserve` keeps a file's attributes.
PRESERVED = f"{META}mc-attrs"


@dataclass(frozen=True)
class Entry:
    """A `file` is a regular file or an object. The content of a link is its destination."""

    kind: Literal["file", "link", "directory", "bucket"]
    content: bytes = b""
    # An object's are the headers that would create it. A file has `mode`, and `mtime` unless that is recent.
    attributes: Fields = field(default_factory=dict)
    # Whether a client can learn the content's MD5 without a download.
    has_digest: bool = field(default=True, compare=False)
    modified: float = field(default=0, compare=False)

    def fields(self) -> Fields:
        """All that is compared."""
        is_short = len(self.content) <= 40 and self.content.isascii()
        content = repr(self.content) if is_short else f"{len(self.content)} bytes with MD5 {hashlib.md5(self.content).hexdigest()}"
        return {"entry": f"{self.kind} {content}" if self.kind in ("file", "link") else self.kind} | self.attributes


State = dict[str, Entry]


def is_remote(path: str) -> bool:
    return path.partition("/")[0] in ALIASES


def plain(path: str) -> str:
    """Without the slashes and dots that local files and some stores ignore."""
    return re.sub("/+", "/", path).removeprefix("./").removesuffix("/")


def is_within(path: str, folder: str) -> bool:
    return f"{plain(path)}/".startswith(f"{plain(folder)}/")


def follow(state: State, path: str) -> Entry | None:
    entry = state.get(path)
    if entry and entry.kind == "link":
        return state.get(posixpath.normpath(posixpath.join(posixpath.dirname(path), entry.content.decode())))
    return entry


def files(state: State, folder: str) -> State:
    """The files at or below a path, and links to files, without folder objects."""
    found = {path: follow(state, path) for path in state if is_within(path, folder) and not path.endswith("/")}
    return {path: entry for path, entry in found.items() if entry and entry.kind == "file"}


@dataclass
class Command:
    verb: str
    # A flag has its value after `=`.
    flags: list[str]
    paths: list[str]
    # The arguments after the paths.
    more: list[str] = field(default_factory=list)
    variables: Fields = field(default_factory=dict)

    @property
    def is_copy(self) -> bool:
        return self.verb in ("cp", "mv", "mirror")

    def values(self, flag: str) -> list[str]:
        return [one.partition("=")[2] for one in self.flags if one.partition("=")[0] == flag]

    def arguments(self) -> list[str]:
        return [*self.verb.split(), *self.flags, *self.paths, *self.more]

    def __str__(self) -> str:
        return " ".join([*(f"{name}={shlex.quote(value)}" for name, value in self.variables.items()), "mc", shlex.join(self.arguments())])


@dataclass
class Outcome:
    """What one client made of a command."""

    command: Command
    before: State
    after: State
    status: int
    # The sorted results of `diff`, `find` or `tag list`.
    results: list[str]
    output: str
    errors: str
