"""What must hold after a command, whatever the other client does. Each check yields the paths at which it does not."""

import json
import posixpath
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from urllib.parse import quote, unquote

from client import Fields
from state import (
    ENCRYPTION,
    HOLD,
    LOCK_DATE,
    LOCK_MODE,
    META,
    TAGS,
    Command,
    Entry,
    Outcome,
    files,
    is_remote,
    is_within,
    plain,
)


@dataclass
class Transfer:
    """A file that a command names as a source."""

    source: str
    entry: Entry
    # Where a copy may go. Which of them is right follows from the comparison with mc.
    places: list[str]


def is_excluded(command: Command, path: str, folder: str) -> bool:
    name = path.removeprefix(f"{plain(folder)}/")
    return any(fnmatchcase(name, pattern) for pattern in command.values("--exclude"))


def transfers(outcome: Outcome) -> Iterator[Transfer]:
    command = outcome.command
    *sources, target = map(plain, command.paths)
    for source in sources:
        for path, entry in files(outcome.before, source).items():
            name = plain(path).removeprefix(source)
            places = [target + name]
            if command.verb in ("cp", "mv"):
                places.append(f"{target}/{posixpath.basename(source)}{name}")
            is_named = command.verb in ("mirror", "diff") or "--recursive" in command.flags or not name
            if is_named and not is_excluded(command, path, source):
                yield Transfer(path, entry, places)


def at(outcome: Outcome, transfer: Transfer) -> dict[str, Entry]:
    """The files in the places of a transfer."""
    return {path: entry for place in transfer.places for path, entry in files(outcome.after, place).items() if plain(path) == place}


def has_arrived(outcome: Outcome, transfer: Transfer) -> bool:
    return any(entry.content == transfer.entry.content for entry in at(outcome, transfer).values())


def looks_equal(one: Entry, other: Entry) -> bool:
    """Whether only the times or a download could show a difference."""
    return len(one.content) == len(other.content) and not (one.has_digest and other.has_digest)


def changed(outcome: Outcome) -> list[str]:
    return [path for path in outcome.before | outcome.after if outcome.before.get(path) != outcome.after.get(path)]


def target_has_everything(outcome: Outcome) -> Iterator[str]:
    """After exit status 0, the target has every file of the source."""
    command = outcome.command
    if outcome.status != 0 or not command.is_copy or "--dry-run" in command.flags:
        return
    for transfer in transfers(outcome):
        found = at(outcome, transfer).values()
        may_stay = command.verb == "mirror" and any("--overwrite" not in command.flags or looks_equal(one, transfer.entry) for one in found)
        if not may_stay and not has_arrived(outcome, transfer):
            yield from transfer.places


def source_survives(outcome: Outcome) -> Iterator[str]:
    """A copy deletes only what `--remove` finds absent from the source, or what `mv` has copied."""
    command = outcome.command
    if not command.is_copy:
        return
    wanted = list(transfers(outcome))
    for path, entry in outcome.before.items():
        if path in outcome.after or entry.kind != "file" or path.endswith("/"):
            continue
        if command.verb == "mv":
            is_right = any(one.source == path and has_arrived(outcome, one) for one in wanted)
        else:
            is_needed = any(plain(path) in one.places and not at(outcome, one) for one in wanted)
            is_right = "--remove" in command.flags and not is_needed and not is_excluded(command, path, command.paths[-1])
        if not is_right:
            yield path


def others_are_untouched(outcome: Outcome) -> Iterator[str]:
    """No file changes that the command does not name."""
    command = outcome.command
    named = command.paths if command.verb in ("mv", "rm") else command.paths[-1:]
    if command.verb in ("diff", "find", "tag list") or "--dry-run" in command.flags:
        named = []
    for path in changed(outcome):
        entry = outcome.before.get(path) or outcome.after[path]
        is_parent = entry.kind == "directory" and any(is_within(one, path) for one in named)
        if not is_parent and not any(is_within(path, one) for one in named):
            yield path


def neighbours_are_not_copied(outcome: Outcome) -> Iterator[str]:
    """Without `--recursive`, `cp` and `mv` write nothing but the copies of the files that they name."""
    command = outcome.command
    if command.verb in ("cp", "mv") and "--recursive" not in command.flags:
        places = {place for transfer in transfers(outcome) for place in transfer.places}
        written = [path for path in changed(outcome) if path in outcome.after and outcome.after[path].kind == "file"]
        yield from (path for path in written if not path.endswith("/") and plain(path) not in places)


def buckets_survive(outcome: Outcome) -> Iterator[str]:
    """The mirror of a whole store deletes no bucket that its source has."""
    command = outcome.command
    for path in changed(outcome):
        is_deleted = path not in outcome.after and outcome.before[path].kind == "bucket"
        if is_deleted and command.verb == "mirror" and f"{plain(command.paths[0])}/{path.partition('/')[2]}" in outcome.before:
            yield path


def tags_are_right(outcome: Outcome) -> Iterator[str]:
    """`tag` changes the tags of each object that it names and nothing else, or reports that object. It lists the tags of each once."""
    command = outcome.command
    if not command.verb.startswith("tag"):
        return
    named = {path: one for path, one in files(outcome.before, command.paths[0]).items() if "--recursive" in command.flags or path == command.paths[0]}
    if command.verb == "tag list":
        lines = [json.loads(line) for line in outcome.output.splitlines() if outcome.status == 0]
        alias = command.paths[0].partition("/")[0]
        listed = [(f"{alias}/{line['url'].split('/', 3)[3]}", line.get("tagset") or {}) for line in lines]
        # The state lacks the tags of folder objects.
        shown = Counter((path, f"{name}={value}") for path, tags in listed if not path.endswith("/") for name, value in tags.items())
        pairs = Counter((path, unquote(pair)) for path, one in named.items() for pair in one.attributes.get(TAGS, "").split("&") if pair)
        yield from (pair for _, pair in (pairs - shown) + (shown - pairs) if outcome.status == 0)
        return
    for path, entry in named.items():
        others = {name: value for name, value in entry.fields().items() if name != TAGS}
        wanted = others | ({TAGS: quote(command.more[0], safe="=&")} if command.more else {})
        found = outcome.after[path].fields() if path in outcome.after else None
        is_reported = outcome.status != 0 and f"`{path}`" in outcome.output + outcome.errors
        if found != wanted and not (is_reported and found == entry.fields()):
            yield path


def only_overwrite_replaces(outcome: Outcome) -> Iterator[str]:
    """`mirror` replaces no file without `--overwrite`."""
    if outcome.command.verb == "mirror" and "--overwrite" not in outcome.command.flags:
        yield from (path for path in changed(outcome) if path in outcome.before and path in outcome.after)


def new_objects(outcome: Outcome) -> Iterator[tuple[Transfer, str, Entry]]:
    """Each object that a copy wrote, with its source and its path."""
    if outcome.command.is_copy and is_remote(outcome.command.paths[-1]):
        written = changed(outcome)
        for transfer in transfers(outcome):
            for path, copy in at(outcome, transfer).items():
                if path in written and copy.content == transfer.entry.content:
                    yield transfer, path, copy


def spellings_stay_apart(outcome: Outcome) -> Iterator[str]:
    """If the source has both `/a` and `a`, neither gets the content of the other."""
    written = [(transfer, path) for transfer, path, _ in new_objects(outcome)]
    for _, path in written:
        namesakes = [one for one in transfers(outcome) if plain(path) in one.places and ("//" in one.source) == ("//" in path)]
        if namesakes and not any((one, path) in written for one in namesakes):
            yield path


def is_kept(attribute: str) -> bool:
    return attribute.startswith(META) or attribute in (TAGS, LOCK_MODE, LOCK_DATE, HOLD)


def attributes_are_kept(outcome: Outcome) -> Iterator[str]:
    """A copy of an object keeps its metadata, tags, retention, legal hold and encryption, or says that it did not."""
    replaced = requested(outcome.command)
    verdicts: dict[tuple[str, bool], list[bool]] = {}
    for transfer, path, copy in new_objects(outcome):
        original = transfer.entry.attributes
        names = [name for name in original if is_kept(name)]
        is_changed = any(name not in replaced and copy.attributes.get(name) != original[name] for name in names)
        is_exposed = ENCRYPTION in original and ENCRYPTION not in copy.attributes
        verdicts.setdefault((path, ("//" in transfer.source) == ("//" in path)), []).append(is_changed or is_exposed)
    # `a` and `SOURCE/a` may have the same content and a place in common.
    for (path, is_spelled_alike), is_broken in verdicts.items():
        if all(is_broken) and not outcome.errors and (is_spelled_alike or (path, True) not in verdicts):
            yield path


def requested(command: Command) -> Fields:
    """The attributes that flags and variables ask for."""
    attributes = {}
    for variable, kind in [("MC_ENC_S3", "AES256"), ("MC_ENC_KMS", "aws:kms")]:
        if variable in command.variables:
            attributes[ENCRYPTION] = kind
    for tags in command.values("--tags"):
        attributes[TAGS] = quote(tags, safe="=&")
    for pair in (pair for pairs in command.values("--attr") for pair in pairs.split(";")):
        name, _, value = pair.partition("=")
        attributes[name.lower() if "-" in name else META + name.lower()] = value
    return attributes


def requests_are_met(outcome: Outcome) -> Iterator[str]:
    """A new object has the metadata, tags and encryption that the command asks for. Only missing metadata may be reported instead."""
    wanted = requested(outcome.command).items()
    for transfer, path, copy in new_objects(outcome):
        # The store's own copy has kept the source's metadata, and the store has refused the upload that should replace it.
        is_within_store = transfer.source.partition("/")[0] == path.partition("/")[0]
        is_refused = outcome.status != 0 and "(the copy needs its " in outcome.errors
        is_reported = is_within_store and is_refused and f"`{path}` is stored without the requested metadata" in outcome.errors
        lacking = [name for name, _ in wanted - copy.attributes.items()]
        if any(not is_reported or name in (ENCRYPTION, TAGS) or copy.attributes.get(name) != transfer.entry.attributes.get(name) for name in lacking):
            yield path


def diff_is_right(outcome: Outcome) -> Iterator[str]:
    """`diff` names every file that the target lacks or has with other content, and calls none missing that both have."""
    if outcome.command.verb != "diff" or outcome.status != 0:
        return
    named = {plain(line[2:]) for line in outcome.results}
    for transfer in transfers(outcome):
        is_equal = has_arrived(outcome, transfer) or any(looks_equal(one, transfer.entry) for one in at(outcome, transfer).values())
        twin = plain(outcome.command.paths[1]) + transfer.source.removeprefix(plain(outcome.command.paths[0]))
        is_called_missing = twin in outcome.before and (f"< {transfer.source}" in outcome.results or f"> {twin}" in outcome.results)
        if is_called_missing or (not is_equal and not named & {plain(transfer.source), *transfer.places}):
            yield from [plain(transfer.source), *transfer.places]


PROMISES: list[Callable[[Outcome], Iterator[str]]] = [
    target_has_everything,
    source_survives,
    others_are_untouched,
    neighbours_are_not_copied,
    buckets_survive,
    tags_are_right,
    only_overwrite_replaces,
    spellings_stay_apart,
    attributes_are_kept,
    requests_are_met,
    diff_is_right,
]


def broken(outcome: Outcome, ignored: object = None) -> dict[str, str]:
    """The promise that is broken at each path."""
    return {plain(path): promise.__doc__ or "" for promise in PROMISES if promise is not ignored for path in promise(outcome)}
