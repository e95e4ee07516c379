"""One client with its own directory and its own two stores. Reads and writes their state without the client.

The client gets only relative paths inside its directory. If the comparison runs as root, the client runs as nobody.
"""

import json
import os
import shutil
import stat
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from urllib.parse import quote, urlencode

from client import Client, Fields
from state import (
    BUCKET_LOCK,
    ENCRYPTION,
    FUTURE,
    HOLD,
    LOCK_DATE,
    LOCK_MODE,
    META,
    OLD,
    PRESERVED,
    STORAGE_CLASS,
    TAGS,
    Command,
    Entry,
    Outcome,
    State,
    is_remote,
    is_within,
)
from stores import Store

NOBODY = 65534 if os.geteuid() == 0 else None
COMMAND_SECONDS = 120
HEADERS = (META, ENCRYPTION, STORAGE_CLASS, LOCK_MODE, LOCK_DATE, HOLD, "content-type", "cache-control", "content-disposition")


def is_generated(seconds: float) -> bool:
    return int(seconds) in (OLD, FUTURE)


def comparable(name: str, value: str) -> str:
    """Leaves out what depends on the moment or on the spelling."""
    if name == LOCK_DATE:
        return datetime.fromisoformat(value).strftime("%Y-%m-%dT%H:%M:%SZ")
    if name == PRESERVED:
        pairs = dict(pair.partition(":")[::2] for pair in value.split("/"))
        seconds = pairs.get("mtime", "0").partition("#")[0]
        kept = [f"{key}:{pairs[key]}" for key in ["gid", "mode", "uid"] if key in pairs]
        return "/".join([*kept, f"mtime:{seconds}#0"] if is_generated(int(seconds)) else kept)
    return value


def give_away(path: Path) -> None:
    if NOBODY:
        os.lchown(path, NOBODY, NOBODY)


class Twin:
    def __init__(self, program: Path, home: Path, stores: dict[str, Store]) -> None:
        self.home, self.work, self.program, self.stores = home, home / "work", home / "mc", stores
        self.state: State = {}
        self.etags: Fields = {}
        self.work.mkdir(parents=True)
        # A symbolic link could lead through directories that the client's user cannot enter.
        try:
            self.program.hardlink_to(program)
        except OSError:
            shutil.copy(program, self.program)
        self.aliases = {f"MC_HOST_{alias}": store.url for alias, store in stores.items()}
        (home / "aliases.env").write_text("".join(f"{name}={url}\n" for name, url in self.aliases.items()))
        for path in [home, self.work, home / "aliases.env"]:
            give_away(path)

    def run(self, command: Command) -> Outcome:
        assert not any(path.startswith("/") or ".." in path or not path.strip("./") for path in command.paths), command
        aliases = {} if "MC_CONFIG_ENV_FILE" in command.variables else self.aliases
        done = subprocess.run(
            [self.program, *command.arguments()],
            cwd=self.work,
            env={"HOME": str(self.home), "PATH": os.defpath} | aliases | command.variables,
            user=NOBODY,
            group=NOBODY,
            extra_groups=[] if NOBODY else None,
            umask=0o022,
            input="",
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=COMMAND_SECONDS,
            check=False,
        )
        before = self.state
        self.read(command.paths)
        results = sorted(self.results(command.verb, done.stdout)) if done.returncode == 0 else []
        return Outcome(command, before, self.state, done.returncode, results, done.stdout, done.stderr)

    def results(self, verb: str, output: str) -> Iterator[str]:
        output = output.replace(f"{self.work}/", "")
        for alias, store in self.stores.items():
            output = output.replace(f"http://{store.address}", alias)
        for line in output.splitlines():
            if verb == "find":
                yield line.removeprefix("./")
            elif verb == "diff":
                yield line[:2] + line[2:].removeprefix("./")
            # The state lacks the tags of folder objects, so the twins may differ in them.
            elif verb == "tag list" and not json.loads(line)["url"].endswith("/"):
                yield from (f"{name}={value}" for name, value in (json.loads(line).get("tagset") or {}).items())

    def read(self, touched: list[str]) -> None:
        """Below `touched`, objects are read again even if their listing is the same, because tags do not show in it."""
        state = dict(self.read_directory(self.work))
        for alias, store in self.stores.items():
            for bucket in buckets(store.client):
                path = f"{alias}/{bucket}"
                state[path] = self.state.get(path) or read_bucket(store, bucket)
                for key, etag, modified in objects(store.client, bucket):
                    path = f"{alias}/{bucket}/{key}"
                    known = self.state.get(path) if self.etags.get(path) == etag else None
                    if not known or known.modified != modified or any(is_within(path, one) for one in touched):
                        known = replace(read_object(store, f"/{bucket}/{key}"), modified=modified)
                    state[path], self.etags[path] = known, etag
        self.state = dict(sorted(state.items()))

    def read_directory(self, directory: Path) -> Iterator[tuple[str, Entry]]:
        for path in directory.iterdir():
            name, status = str(path.relative_to(self.work)), path.lstat()
            # A client that overlooks an alias creates a directory of that name.
            name = f"./{name}" if is_remote(name) else name
            if stat.S_ISLNK(status.st_mode):
                yield name, Entry("link", os.readlink(path).encode())
            elif stat.S_ISDIR(status.st_mode):
                yield name, Entry("directory")
                yield from self.read_directory(path)
            else:
                mtime = {"mtime": str(int(status.st_mtime))} if is_generated(status.st_mtime) else {}
                yield name, Entry("file", path.read_bytes(), {"mode": f"{stat.S_IMODE(status.st_mode):o}"} | mtime, modified=status.st_mtime)

    def write(self, changes: dict[str, Entry | None]) -> None:
        """Creates, replaces or, for `None`, deletes entries."""
        deleted = sorted((path for path, entry in changes.items() if entry is None), reverse=True)
        for path in [*deleted, *(path for path, entry in changes.items() if entry)]:
            if is_remote(path):
                self.write_remote(path, changes[path])
            else:
                self.write_local(self.work / path, changes[path])
        self.state = {path: entry for path, entry in self.state.items() if path not in changes}
        self.read([])

    def write_local(self, path: Path, entry: Entry | None) -> None:
        assert path.parent.resolve().is_relative_to(self.work), path
        if path.is_symlink() or path.is_file():
            path.unlink()
        elif path.is_dir() and (entry is None or entry.kind != "directory"):
            shutil.rmtree(path)
        if entry is None:
            return
        for parent in reversed(path.relative_to(self.work).parents):
            (self.work / parent).mkdir(exist_ok=True)
            give_away(self.work / parent)
        if entry.kind == "directory":
            path.mkdir(exist_ok=True)
        elif entry.kind == "link":
            path.symlink_to(entry.content.decode())
        else:
            path.write_bytes(entry.content)
            path.chmod(int(entry.attributes["mode"], 8))
            if "mtime" in entry.attributes:
                os.utime(path, (OLD, int(entry.attributes["mtime"])))
        give_away(path)

    def write_remote(self, path: str, entry: Entry | None) -> None:
        alias, _, name = path.partition("/")
        store = self.stores[alias]
        if "/" not in name and path in self.state:
            delete_bucket(store, name)
        elif entry is None and path in self.state:
            store.client.send("DELETE", f"/{name}").ok()
        if entry:
            store.client.send("PUT", f"/{name}", headers=entry.attributes, body=entry.content).ok()

    def clear(self) -> None:
        self.write({path: None for path, entry in self.state.items() if entry.kind == "bucket" or not is_remote(path)})
        assert not self.state, f"not deleted: {list(self.state)}"


def buckets(client: Client) -> list[str]:
    return [name.text or "" for name in client.send("GET", "/").ok().xml().iterfind("Buckets/Bucket/Name")]


def objects(client: Client, bucket: str) -> Iterator[tuple[str, str, float]]:
    """Each object's key, ETag and time."""
    query = {"list-type": "2"}
    while True:
        page = client.send("GET", f"/{bucket}", query).ok().xml()
        for entry in page.iterfind("Contents"):
            yield entry.findtext("Key", ""), entry.findtext("ETag", ""), datetime.fromisoformat(entry.findtext("LastModified", "")).timestamp()
        if page.findtext("IsTruncated") != "true":
            return
        query["continuation-token"] = page.findtext("NextContinuationToken", "")


def read_bucket(store: Store, bucket: str) -> Entry:
    is_locked = store.kind.has_locks and b">Enabled<" in store.client.send("GET", f"/{bucket}", {"object-lock": ""}).body
    return Entry("bucket", attributes={BUCKET_LOCK: "true"} if is_locked else {})


def read_object(store: Store, path: str) -> Entry:
    # SeaweedFS lists folder objects, and has no attributes for them.
    if path.endswith("/"):
        return Entry("file")
    response = store.client.send("GET", path).ok()
    attributes = {name: comparable(name, value) for name, value in response.headers.items() if name.startswith(HEADERS)}
    attributes = {name: value for name, value in attributes.items() if (name, value) not in [(STORAGE_CLASS, "STANDARD"), (HOLD, "OFF")]}
    if store.kind.has_tags:
        tags = store.client.send("GET", path, {"tagging": ""}).ok().xml().iterfind("TagSet/Tag")
        if pairs := sorted((tag.findtext("Key", ""), tag.findtext("Value", "")) for tag in tags):
            attributes[TAGS] = urlencode(pairs, quote_via=quote)
    return Entry("file", response.body, attributes, "-" not in response.headers["etag"] and ENCRYPTION not in attributes)


def delete_bucket(store: Store, bucket: str) -> None:
    client = store.client
    if read_bucket(store, bucket).attributes:
        listing = client.send("GET", f"/{bucket}", {"versions": ""}).ok().xml()
        for version in [*listing.iterfind("Version"), *listing.iterfind("DeleteMarker")]:
            path, query = f"/{bucket}/{version.findtext('Key')}", {"versionId": version.findtext("VersionId", "")}
            if version.tag == "Version":
                client.send("PUT", path, query | {"legal-hold": ""}, body=b"<LegalHold><Status>OFF</Status></LegalHold>")
            client.send("DELETE", path, query, {"x-amz-bypass-governance-retention": "true"}).ok()
    for key, *_ in sorted(objects(client, bucket), reverse=True):
        client.send("DELETE", f"/{bucket}/{key}").ok()
    client.send("DELETE", f"/{bucket}").ok()
