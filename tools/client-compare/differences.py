"""Compares the outcomes of the two clients, and lists the deliberate differences. Each of them is safer than mc."""

import posixpath
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import promises
from state import (
    ALIASES,
    BUCKET_LOCK,
    ENCRYPTION,
    HOLD,
    LOCK_MODE,
    META,
    PART_SIZE,
    PRESERVED,
    STORAGE_CLASS,
    TAGS,
    Command,
    Entry,
    Outcome,
    files,
    follow,
    is_remote,
    is_within,
    plain,
)

STATUS, RESULT, ENTRY = "exit status", "result", "entry"


@dataclass
class Difference:
    mc: Outcome
    basalt: Outcome
    # Empty for the exit status.
    path: str
    # `STATUS`, `RESULT`, `ENTRY` or the name of an attribute.
    name: str
    expected: str | None
    found: str | None

    def __str__(self) -> str:
        return f"{self.path}: {self.name} is {self.found}, with mc {self.expected}".removeprefix(": ")

    @property
    def command(self) -> Command:
        return self.basalt.command

    @property
    def is_attribute(self) -> bool:
        return self.name not in (STATUS, RESULT, ENTRY)

    @property
    def is_untouched(self) -> bool:
        """Whether Basalt's client left the path as it was."""
        return self.name not in (STATUS, RESULT) and self.basalt.before.get(self.path) == self.basalt.after.get(self.path)

    def transfer(self) -> promises.Transfer | None:
        """The one that has the path as its source or target."""
        if not self.command.is_copy and self.command.verb != "diff":
            return None
        found = [one for one in promises.transfers(self.basalt) if plain(self.path) in [plain(one.source), *one.places]]
        copy = self.basalt.after.get(self.path)

        def distance(one: promises.Transfer) -> tuple[bool, bool, bool]:
            """Several sources may have this place: `/a` and `a`, or `a` and `SOURCE/a`."""
            is_written = bool(copy) and copy != self.basalt.before.get(self.path)
            has_other_content = bool(is_written and copy and copy.content != one.entry.content)
            return has_other_content, plain(self.path) not in (plain(one.source), one.places[0]), ("//" in one.source) != ("//" in self.path)

        return min(found, key=distance, default=None)

    def pair(self, outcome: Outcome) -> tuple[Entry, Entry] | None:
        """The source and the file that the target had in its place."""
        transfer = self.transfer()
        if not transfer or self.command.verb not in ("mirror", "diff"):
            return None
        source, target = follow(outcome.before, transfer.source), follow(outcome.before, self.path)
        return (source, target) if source and target and self.path != transfer.source else None

    def reason(self) -> str | None:
        return next((rule.__doc__ for rule in DELIBERATE if rule(self)), None)


def is_race(difference: Difference) -> bool:
    """Two files of equal size were written so closely together that the twins disagree on which is newer."""
    pairs = [pair for outcome in (difference.mc, difference.basalt) if (pair := difference.pair(outcome))]
    return len({source.modified > target.modified for source, target in pairs if len(source.content) == len(target.content)}) > 1


def differences(mc: Outcome, basalt: Outcome) -> list[Difference]:
    return [difference for difference in compare(mc, basalt) if not is_race(difference)]


def compare(mc: Outcome, basalt: Outcome) -> Iterator[Difference]:
    if mc.status != basalt.status:
        yield Difference(mc, basalt, "", STATUS, str(mc.status), str(basalt.status))
    elif mc.results != basalt.results:
        for line in sorted({*mc.results, *basalt.results}):
            if mc.results.count(line) != basalt.results.count(line):
                path = line[2:] if mc.command.verb == "diff" else line
                yield Difference(mc, basalt, path, RESULT, *(repr(line) if line in one.results else None for one in (mc, basalt)))
    for path in sorted(mc.after | basalt.after):
        if mc.after.get(path) == basalt.after.get(path):
            continue
        expected, found = (one.after[path].fields() if path in one.after else {} for one in (mc, basalt))
        for name in [ENTRY] if expected.get(ENTRY) != found.get(ENTRY) else sorted(expected | found):
            if expected.get(name) != found.get(name):
                yield Difference(mc, basalt, path, name, expected.get(name), found.get(name))


def keeps_a_promise(difference: Difference) -> bool:
    """Where mc breaks one of the promises, the client keeps it or fails."""
    # mc drops some attribute in most copies, and that must not excuse other differences.
    broken = promises.broken(difference.mc, ignored=promises.attributes_are_kept)
    if difference.name != STATUS:
        return plain(difference.path) in broken
    sources = [one.source for one in promises.transfers(difference.mc) if broken.keys() & set(one.places)]
    return difference.mc.status == 0 and any(path in difference.basalt.errors for path in [*broken, *sources])


def leaves_equal_content(difference: Difference) -> bool:
    """`mirror` and `diff` pass over a file whose content is known to be equal, so it keeps its tags and locks."""
    if difference.command.verb == "diff" and difference.found is None and difference.path.endswith("/"):
        source, target = map(plain, difference.command.paths[:2])
        name = difference.path.removeprefix(source if is_within(difference.path, source) else target)
        return {source + name, target + name} <= difference.basalt.before.keys()
    pair = difference.pair(difference.basalt)
    is_passed_over = difference.found is None if difference.name == RESULT else difference.is_untouched
    return bool(pair and pair[0].content == pair[1].content and is_passed_over and not needs_update(difference.command, *pair))


def mode(entry: Entry) -> int | None:
    """A file's permissions, or those that `--preserve` stored with an object."""
    stored = re.search(r"mode:(\d+)", entry.attributes.get(PRESERVED, ""))
    return int(stored[1]) & 0o777 if stored else int(entry.attributes["mode"], 8) if "mode" in entry.attributes else None


def needs_update(command: Command, source: Entry, target: Entry) -> bool:
    """Whether the command must not pass over a target of equal content."""
    if not {"--preserve", "--overwrite"} <= set(command.flags):
        return False
    if is_remote(command.paths[-1]) and not promises.requested(command).items() <= target.attributes.items():
        return True
    surplus = {name for name in target.attributes if name.startswith(META)} - source.attributes.keys() - promises.requested(command).keys()
    if not all(map(is_remote, command.paths)):
        return mode(source) not in (None, mode(target)) or bool(surplus - {PRESERVED})
    names = [name for name in (source.attributes.keys() | surplus) - promises.requested(command).keys() if promises.is_kept(name)]
    return any(source.attributes.get(name) != target.attributes.get(name) for name in names)


def updates_attributes(difference: Difference) -> bool:
    """`mirror --overwrite --preserve` replaces a copy that lacks an attribute or the mode of its source, or has other metadata."""
    pair = difference.pair(difference.basalt)
    is_skipped = difference.mc.before.get(difference.path) == difference.mc.after.get(difference.path)
    command = difference.command
    if not pair or not difference.is_attribute or not is_skipped or not {"--preserve", "--overwrite"} <= set(command.flags):
        return False
    wanted = (pair[0].attributes if is_remote(command.paths[0]) else {}) | promises.requested(command)
    return needs_update(command, *pair) or (is_remote(difference.path) and not wanted.items() <= pair[1].attributes.items())


def finds_other_content(difference: Difference) -> bool:
    """`mirror --overwrite` and `diff` find other content of the same size, whatever the times say. For `mirror`, a link is no copy."""
    pair, transfer = difference.pair(difference.basalt), difference.transfer()
    is_link = bool(pair) and difference.command.verb == "mirror" and difference.basalt.before[difference.path].kind == "link"
    if not pair or not transfer or (pair[0].content == pair[1].content and not is_link):
        return False
    if difference.name == RESULT:
        return difference.expected is None
    return difference.name == ENTRY and promises.has_arrived(difference.basalt, transfer)


def keeps_attributes(difference: Difference) -> bool:
    """A copy keeps the attributes of an object, and gets the requested ones, where mc drops or resets them."""
    transfer = difference.transfer()
    if transfer and difference.expected is None and not difference.is_untouched and difference.name in promises.requested(difference.command):
        return is_remote(difference.path) and promises.requested(difference.command)[difference.name] == difference.found
    if not transfer or not difference.is_attribute or not is_remote(transfer.source) or difference.found is None:
        return False
    is_requested = difference.name in promises.requested(difference.command) or (difference.name == STORAGE_CLASS and difference.expected)
    return not is_requested and transfer.entry.attributes.get(difference.name) == difference.found


def gets_the_standard_class(difference: Difference) -> bool:
    """A copy in parts gets the standard class. mc copies in one request, in which MinIO hands on a reduced redundancy."""
    transfer = difference.transfer()
    if not transfer or difference.is_untouched or (difference.name, difference.expected, difference.found) != (STORAGE_CLASS, "REDUCED_REDUNDANCY", None):
        return False
    is_within_store = difference.path != transfer.source and transfer.source.partition("/")[0] == difference.path.partition("/")[0]
    is_inherited = transfer.entry.attributes.get(STORAGE_CLASS) == difference.expected and not difference.command.values("--storage-class")
    return is_within_store and is_inherited and len(transfer.entry.content) > PART_SIZE


def stays_encrypted(difference: Difference) -> bool:
    """Another store encrypts the copy of an object with a named key by its own default key. mc stores it unencrypted."""
    transfer = difference.transfer()
    if not transfer or difference.name != ENCRYPTION or (difference.expected, difference.found) != (None, "AES256"):
        return False
    return transfer.entry.attributes.get(ENCRYPTION) == "aws:kms" and transfer.source.partition("/")[0] != difference.path.partition("/")[0]


def adds_no_metadata(difference: Difference) -> bool:
    """Tags, their number, and without `--preserve` a file's owner, do not become user metadata."""
    is_unasked = difference.name == PRESERVED and "--preserve" not in difference.command.flags
    return difference.found is None and (is_unasked or difference.name in (f"{META}{TAGS}", f"{META}{TAGS}-count"))


def keeps_modes(difference: Difference) -> bool:
    """A file that replaces another keeps its mode, and a copy of a local file has the mode and time of its source, or the preserved time."""
    transfer, replaced = difference.transfer(), follow(difference.basalt.before, difference.path)
    if difference.name == "mtime" and transfer and difference.expected is None:
        is_restored = "--preserve" in difference.command.flags and f"mtime:{difference.found}#" in transfer.entry.attributes.get(PRESERVED, "")
        return is_restored or difference.found == transfer.entry.attributes.get("mtime")
    if difference.name != "mode" or not transfer or difference.expected != "644":
        return False
    originals = [replaced, transfer.entry]
    if "--preserve" in difference.command.flags and transfer.entry.attributes.keys() & {"mode", PRESERVED}:
        return False
    return any(one and one.attributes.get("mode") == difference.found for one in originals)


def keeps_leading_slashes(difference: Difference) -> bool:
    """A copy between buckets keeps a key's leading slash, where mc shortens the key."""
    command = difference.command
    if difference.name in (STATUS, RESULT) or not command.is_copy or not all(map(is_remote, command.paths)):
        return False
    odd = [one for one in promises.transfers(difference.basalt) if "//" in one.source and promises.has_arrived(difference.basalt, one)]
    if difference.is_untouched and difference.path in difference.basalt.before and not difference.transfer():
        # mc has replaced another object under the shortened key.
        stray = difference.mc.after.get(difference.path)
        return any(stray and stray.content == one.entry.content for one in odd)
    if difference.is_attribute and command.verb == "mirror":
        return False
    if difference.is_attribute:
        # The copy replaces an object of equal content, which mc misses.
        transfer, is_missed = difference.transfer(), difference.mc.before.get(difference.path) == difference.mc.after.get(difference.path)
        asked = promises.requested(command) | dict(zip([STORAGE_CLASS], command.values("--storage-class"), strict=False))
        return bool(transfer and "//" in transfer.source and is_missed and difference.found == (transfer.entry.attributes | asked).get(difference.name))
    exact = [one for one in odd if any("//" in path for path in promises.at(difference.basalt, one))]
    is_stray = difference.found is None and difference.path not in difference.basalt.before
    is_moved = command.verb == "mv" and difference.found is None and any(difference.path == one.source for one in exact)
    return is_moved or any(is_stray or plain(difference.path) in one.places for one in odd)


def tells_spellings_apart(difference: Difference) -> bool:
    """`diff` reports a key that the other side has only with another number of slashes. mc takes the two for one."""
    if difference.command.verb != "diff" or difference.name != RESULT:
        return False
    before, lines = difference.basalt.before, difference.basalt.results
    source, target = map(plain, difference.command.paths)
    name = difference.path.removeprefix(source if is_within(difference.path, source) else target)
    ones, others = ({path.removeprefix(top) for path in files(before, top + name)} for top in (source, target))
    lone = [*(f"< {source}{one}" for one in ones - others), *(f"> {target}{one}" for one in others - ones)]
    is_named = any(line[2:] == difference.path for line in lone)
    is_respelled = bool(ones and others) and len({plain(one) for one in ones | others}) == 1
    return is_respelled and is_named and set(lone) <= set(lines) and difference.found in (None, *map(repr, lone))


def mirrors_the_spelling(difference: Difference) -> bool:
    """`mirror` gives the target the source's key `a`, and `--remove` then deletes its `/a`. mc takes the two for one."""
    command, outcome, transfer = difference.command, difference.basalt, difference.transfer()
    if command.verb != "mirror" or difference.name != ENTRY or not transfer or "//" in transfer.source:
        return False
    others = [path for path in outcome.before if "//" in path and plain(path) in transfer.places]
    copy = outcome.after.get(transfer.places[0])
    is_needed = any("//" in one.source and one.places == transfer.places for one in promises.transfers(outcome))
    is_removed = difference.path in others and difference.found is None and "--remove" in command.flags and not is_needed
    is_added = bool(others) and difference.path == transfer.places[0] and difference.expected is None
    return bool(copy and copy.content == transfer.entry.content) and (is_removed or is_added)


def handles_every_folder(difference: Difference) -> bool:
    """On SeaweedFS, mc takes a folder of a versioned bucket for an object. The client does the work."""
    command, before, errors = difference.command, difference.basalt.before, difference.mc.errors
    if command.verb not in ("diff", "mirror") or difference.mc.status == 0 or difference.basalt.status != 0:
        return False
    refused = [path for path in command.paths if is_remote(path) and f"`{path}` is not a folder" in errors]
    if not any(path not in before and files(before, path) for path in refused):
        return False
    transfer = difference.transfer()
    is_copied = transfer is not None and promises.has_arrived(difference.basalt, transfer)
    is_removed = "--remove" in command.flags and difference.found is None
    is_folder = difference.found == "directory" or difference.path.endswith("/")
    if difference.is_attribute:
        return is_copied and is_remote(difference.path)
    return difference.name != ENTRY or is_copied or is_removed or is_folder


def copies_into_every_folder(difference: Difference) -> bool:
    """On SeaweedFS, mc takes the target folder in a versioned bucket for an object, and writes that. The client copies into the folder."""
    command, before, transfer = difference.command, difference.basalt.before, difference.transfer()
    target = command.paths[-1]
    if command.verb not in ("cp", "mv") or difference.name != ENTRY or not transfer:
        return False
    is_versioned = any(BUCKET_LOCK in entry.attributes and is_within(target, path) for path, entry in before.items())
    is_mistaken = target not in before and bool(files(before, target)) and target in difference.mc.after
    inside = f"{target}/{posixpath.basename(transfer.source)}"
    copy = difference.basalt.after.get(inside)
    is_explained = difference.path == inside or (difference.path == target and difference.found is None)
    return is_mistaken and is_versioned and is_explained and bool(copy and copy.content == transfer.entry.content)


def copies_folder_objects(difference: Difference) -> bool:
    """`cp` and `mv` take folder objects along, which mc leaves out."""
    command = difference.command
    folders = [path for path in difference.basalt.before if path.endswith("/") and is_within(path, command.paths[0])]
    if difference.name != ENTRY or not command.is_copy or not folders:
        return False
    is_created = difference.expected is None and (difference.path.endswith("/") or difference.found == "directory")
    return is_created or (command.verb == "mv" and difference.path in folders)


def keeps_to_the_folder(difference: Difference) -> bool:
    """If the folder `docs/` exists, `--recursive PATH/docs` and `find PATH/docs` leave `docs.html` alone."""
    source, before = difference.command.paths[0].removeprefix("./"), difference.basalt.before
    if not files(before, source) or is_within(difference.path, source):
        return False
    if difference.command.verb == "find":
        return difference.name == RESULT and difference.found is None and difference.path.startswith(source)
    if "--recursive" not in difference.command.flags:
        return False
    names = [path.removeprefix(posixpath.dirname(source)) for path in before if path.startswith(source) and not is_within(path, source)]
    return difference.is_untouched and any(difference.path.endswith(name) or f"{posixpath.basename(difference.path)}/" in name for name in names)


def reports_what_it_skips(difference: Difference) -> bool:
    """A broken link fails the command, and so does a key with an empty segment that the target cannot have. mc skips or renames it."""
    command, before = difference.command, difference.basalt.before
    sources = command.paths if command.verb == "diff" else command.paths[:-1]
    named = [path for source in sources for path in before if is_within(path, source) and not promises.is_excluded(command, path, source)]
    # MinIO refuses an empty segment behind a prefix.
    is_refused = command.is_copy and (not is_remote(command.paths[-1]) or "unsupported characters" in difference.basalt.errors)
    has_cause = any(follow(before, path) is None or (is_refused and "//" in path) for path in named)
    return has_cause and difference.basalt.status != 0 and (difference.name == STATUS or difference.is_untouched)


def keeps_what_would_be_renamed(difference: Difference) -> bool:
    """`mv` keeps a key that the target would store under another spelling, and so does a copy that would merge two keys."""
    errors = difference.basalt.errors
    refused = re.findall(r"cannot (?:move|copy) `([^`]*//[^`]*)` to [^\n]*\ncause: the target keeps this key and", errors)
    if difference.name == STATUS:
        return difference.basalt.status != 0 and bool(refused) and len(refused) == errors.count("error: cannot")
    # SeaweedFS makes a folder object of the part before the empty segment.
    is_folder = difference.path.endswith("/") and bool(refused) and f" to `{difference.path}/" in errors
    return difference.is_untouched and (difference.path in refused or is_folder)


def refuses_to_unlock(difference: Difference) -> bool:
    """A copy fails if the target cannot keep a retention or hold. `--preserve` also insists on tags, and `mv` on tags and encryption."""
    is_strict = difference.command.verb == "mv" or "--preserve" in difference.command.flags
    is_refused = difference.basalt.status != 0 and any(words in difference.basalt.errors for words in ["the copy needs its", "is stored without its"])
    if not is_refused:
        return False
    required = {LOCK_MODE, HOLD, TAGS} if is_strict else {LOCK_MODE, HOLD}
    if difference.command.verb == "mv" and "does not show that" in difference.basalt.errors and "without its encryption" in difference.basalt.errors:
        required.add(ENCRYPTION)
    protected = [one for one in promises.transfers(difference.basalt) if one.entry.attributes.keys() & required]
    return bool(protected) if difference.name == STATUS else difference.is_untouched and difference.transfer() in protected


def needs_the_bucket_lock(difference: Difference) -> bool:
    """With `--preserve`, the mirror of a whole store copies nothing into a bucket that cannot get its source's object lock."""
    command, before = difference.command, difference.basalt.before
    refused = re.findall(r"cannot copy the settings of `([^`]*)/` to `([^`]*)/`, so its objects are left out", difference.basalt.errors)
    targets = [target for source, target in refused if BUCKET_LOCK in before[source].attributes]
    if "--preserve" not in command.flags or not targets or difference.basalt.status == 0:
        return False
    return difference.name == STATUS or (difference.is_untouched and any(is_within(difference.path, one) for one in targets))


def copies_once(difference: Difference) -> bool:
    """Two sources with one name are refused. mc replaces the copy of the first with the second."""
    refused = re.findall(r"cause: `([^`]*)` would replace the copy of another source", difference.basalt.errors)
    names = [posixpath.basename(plain(path)) for path in difference.command.paths[:-1]]
    if not refused or any(names.count(posixpath.basename(path)) < 2 for path in refused):
        return False
    # Without `--recursive`, the client refuses the whole command.
    return difference.name == STATUS or difference.is_untouched


def fails_without_a_subject(difference: Difference) -> bool:
    """`diff` of a folder that does not exist fails, and so does `rm` of a folder without `--recursive`."""
    command, before = difference.command, difference.basalt.before
    if difference.name != STATUS or difference.basalt.status == 0:
        return False
    exists = [any(f"{path}/".startswith(f"{plain(folder)}/") for path in before) for folder in command.paths]
    is_folder = exists[0] and plain(command.paths[0]) not in files(before, command.paths[0])
    return not all(exists) if command.verb == "diff" else command.verb == "rm" and is_folder and "--recursive" not in command.flags


def removes_less(difference: Difference) -> bool:
    """`--remove` deletes nothing after a failure, nothing that is excluded, not the target's own folder object, and no other if the source is local. `diff` agrees."""
    if difference.command.verb == "diff":
        return difference.path.endswith("/") and difference.found is None and not all(map(is_remote, difference.command.paths))
    is_kept = "--remove" in difference.command.flags and difference.name == ENTRY and difference.expected is None and difference.is_untouched
    is_excluded = promises.is_excluded(difference.command, difference.path, difference.command.paths[-1])
    is_own = difference.path == f"{plain(difference.command.paths[-1])}/"
    return is_kept and (difference.basalt.status != 0 or is_own or is_excluded or (difference.path.endswith("/") and not is_remote(difference.command.paths[0])))


def keeps_versions(difference: Difference) -> bool:
    """The mirror of a whole store destroys no versions of a bucket that the source lacks. mc does, or stops at a lock."""
    if "--remove" not in difference.command.flags or difference.command.paths[0] not in ALIASES:
        return False
    (source, target), before = difference.command.paths, difference.basalt.before
    versioned = [path for path, entry in before.items() if BUCKET_LOCK in entry.attributes and is_within(path, target)]
    extra = [path for path in versioned if source + path.removeprefix(target) not in before]
    return any(difference.mc.status != 0 or is_within(difference.path, bucket) for bucket in extra)


def keeps_excluded_objects(difference: Difference) -> bool:
    """The mirror of a whole store keeps a bucket that the source lacks, if it has excluded objects. mc deletes them too."""
    command, after = difference.command, difference.basalt.after
    if "--remove" not in command.flags or command.paths[0] not in ALIASES or difference.found != "bucket":
        return False
    kept = files(after, difference.path)
    return bool(kept) and all(promises.is_excluded(command, path, command.paths[1]) for path in kept)


def previews_without_force(difference: Difference) -> bool:
    """`rm --dry-run` needs no `--force`, so a preview is not one flag away from the deletion."""
    flags = difference.command.flags
    return difference.command.verb == "rm" and "--dry-run" in flags and "--force" not in flags and difference.found == "0"


def judges_the_start(difference: Difference) -> bool:
    """`find` judges the directory that it starts in by its time and size. For mc it is empty, and older than any age."""
    is_filtered = any(difference.command.values(flag) for flag in ["--older-than", "--newer-than", "--larger", "--smaller"])
    is_start = not is_remote(difference.path) and plain(difference.path) == plain(difference.command.paths[0])
    return difference.name == RESULT and is_filtered and is_start


def does_what_mc_fails_at(difference: Difference) -> bool:
    """mc fails on a key with a leading slash, on a folder object in SeaweedFS, or on a file that it should have left. The client does the work, and one failure does not stop it."""
    mc, basalt, command = difference.mc, difference.basalt, difference.command
    if not command.is_copy or mc.status == 0:
        return False
    failures = [line for line in mc.errors.splitlines() if "<ERROR>" in line and "Overwrite not allowed" not in line]
    stays = "--overwrite" not in command.flags
    copies = [(one, basalt.before.get(one.places[0])) for one in promises.transfers(basalt) if command.verb == "mirror"]
    kept = [(one, copy) for one, copy in copies if copy and copy == basalt.after.get(one.places[0])]
    needless = [one for one, copy in kept if stays or (copy.content == one.entry.content and not needs_update(command, one.entry, copy))]
    left = [f"/{one.source.partition('/')[2]}`" for one in needless]
    causes = "|".join([r"//[^`]*`\. Object name cannot", r"/`\. Copy Source must", *map(re.escape, left)])
    is_done = basalt.status == 0 and bool(failures) and all(re.search(f"Failed to copy `http://[^`]*({causes})", one) for one in failures)
    if difference.name == STATUS or (basalt.status == 0 and not is_done):
        return is_done
    transfer, target = difference.transfer(), command.paths[-1]
    is_copied = bool(transfer and not difference.is_untouched and promises.has_arrived(basalt, transfer))
    is_extra = is_within(difference.path, target) and plain(command.paths[0]) + difference.path.removeprefix(plain(target)) not in basalt.before
    is_spared = plain(difference.path) == plain(target) or promises.is_excluded(command, difference.path, target)
    is_removed = is_done and is_extra and not is_spared and "--remove" in command.flags and difference.path not in basalt.after
    is_placed_alike = len(placements(mc) | placements(basalt)) < 2 or len(command.paths) > 2
    return mc.before.get(difference.path) == mc.after.get(difference.path) and ((is_copied and is_placed_alike) or is_removed)


def placements(outcome: Outcome) -> set[int]:
    """Which of their two possible places the new copies have. A path that could be the copy of several sources does not count."""
    wanted = list(promises.transfers(outcome))
    found = [{one.places.index(plain(path)) for one in wanted if plain(path) in one.places} for path in promises.changed(outcome) if path in outcome.after]
    return {index for indexes in found if len(indexes) == 1 for index in indexes}


DELIBERATE: list[Callable[[Difference], bool]] = [
    leaves_equal_content,
    updates_attributes,
    finds_other_content,
    keeps_attributes,
    stays_encrypted,
    gets_the_standard_class,
    adds_no_metadata,
    keeps_modes,
    keeps_leading_slashes,
    tells_spellings_apart,
    mirrors_the_spelling,
    handles_every_folder,
    copies_into_every_folder,
    copies_folder_objects,
    keeps_to_the_folder,
    reports_what_it_skips,
    keeps_what_would_be_renamed,
    refuses_to_unlock,
    needs_the_bucket_lock,
    copies_once,
    fails_without_a_subject,
    removes_less,
    keeps_versions,
    keeps_excluded_objects,
    previews_without_force,
    judges_the_start,
    does_what_mc_fails_at,
    keeps_a_promise,
]
