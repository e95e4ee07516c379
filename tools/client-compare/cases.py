"""Generates trees, objects and commands from a seed. Each command is chosen from the state that the last one left."""

import posixpath
import random
from dataclasses import replace

from client import Fields
from state import (
    ALIASES,
    BUCKET_LOCK,
    ENCRYPTION,
    FUTURE,
    HOLD,
    LOCK_DATE,
    LOCK_MODE,
    META,
    OLD,
    PART_SIZE,
    STORAGE_CLASS,
    TAGS,
    Command,
    Entry,
    State,
    files,
    is_remote,
    is_within,
)
from stores import MASTER_KEY, Kind

DIRECTORIES = ["one", "two"]
# `-` and `.` sort before `/`, and `0` after it. No file is named like a folder, because MinIO does not list such keys.
FOLDERS = ["", "", "", "docs/", "docs/", "docs/deep/er/", "docs-old/", "sp ace/", "straße/"]
NAMES = ["a", "A", "docs.html", "docs0", "b.log", "c.json", "x y.txt", "a+b=c&d", "%2F%41", "日本語.txt", ".hidden", "q?#'"]
ODD_KEYS = ["/slash", "/uploads/1.jpg", "docs/", "empty/"]
SIZES = [0, 1, 20, 20, 20, 20, 3000, 70_000, (1 << 20) + 1]
LARGE_SIZES = [PART_SIZE - 1, PART_SIZE, PART_SIZE + 1, PART_SIZE + 1]
# One seed in this many has a large file.
LARGE_PERIOD = 8
# Each link's name and destination. Commands never name anything in `outside`.
LINKS = {"link-file": "../outside/secret", "link-directory": "../outside", "link-broken": "../outside/absent"}
PATTERNS = ["*.log", "docs/*", "docs*", "link*", "*.t?t", "sp ace/*"]
TAG_SETS = ["team=data", "stage=raw&team=a b", "empty="]
ATTRIBUTES = ["note=given", "Cache-Control=no-cache;Team=a b", "Content-Type=text/x-given"]
VERBS = {"cp": 8, "mv": 3, "mirror": 9, "rm": 3, "diff": 2, "find": 2, "tag": 2}


class Case:
    def __init__(self, seed: int, kinds: dict[str, Kind], verbs: list[str]) -> None:
        self.random, self.kinds, self.verbs = random.Random(seed), kinds, verbs
        self.is_large = seed % LARGE_PERIOD == 0
        self.state: State = {}
        self.last: Command | None = None
        self.seed, self.fresh_names = seed, 0

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def some(self, probability: float, *choices: str) -> list[str]:
        return [self.random.choice(choices)] if self.chance(probability) else []

    def content(self, size: int) -> bytes:
        return self.random.randbytes(size // 2 + 1).hex().encode()[:size]

    def initial(self) -> State:
        """Variations of one tree, so that targets have equal, different, missing and extra files."""
        tree = {self.random.choice(FOLDERS) + self.random.choice(NAMES): self.content(self.random.choice(SIZES)) for _ in range(7)}
        self.state = {name: Entry("directory") for name in DIRECTORIES}
        self.state["outside/secret"] = Entry("file", b"outside of every source", {"mode": "600"})
        for bucket in ["near/data", "near/copy", "far/data"]:
            self.state[bucket] = Entry("bucket")
        if self.chance(0.5):
            locked = Entry("bucket", attributes={BUCKET_LOCK: "true"})
            self.state |= {f"{alias}/locked": locked for alias in ALIASES if self.kinds[alias].has_locks}
        odd_keys = [key for key in ODD_KEYS if self.chance(0.3)]
        entries: State = {}
        for root in self.random.sample(self.roots(), len(self.roots())):
            share = self.random.choice([0.3, 0.7, 0.7, 1])
            for name, content in tree.items():
                if self.chance(share):
                    size = self.random.choice([None, None, None, len(content), len(content), len(content) + 1])
                    entries[f"{root}/{name}"] = self.file(root, content if size is None else self.content(size))
            if is_remote(root):
                for key in odd_keys:
                    if self.chance(share):
                        entries[f"{root}/{key}"] = Entry("file") if key.endswith("/") else self.file(root, key.encode())
            else:
                entries |= {f"{root}/{name}": Entry("link", to.encode()) for name, to in LINKS.items() if self.chance(0.15)}
                entries |= {f"{root}/empty": Entry("directory")} if self.chance(0.2) else {}
        if self.is_large:
            size = self.random.choice(LARGE_SIZES)
            entries |= {f"{root}/large": self.file(root, self.random.randbytes(size)) for root in self.random.sample(self.roots(), 2)}
        return self.state | entries

    def file(self, path: str, content: bytes) -> Entry:
        if not is_remote(path):
            mtime = {"mtime": str(self.random.choice([OLD, OLD, FUTURE]))} if self.chance(0.6) else {}
            return Entry("file", content, {"mode": self.random.choice(["644", "644", "600", "755"])} | mtime)
        alias, bucket = path.split("/")[:2]
        kind, is_locked = self.kinds[alias], bool(self.state[f"{alias}/{bucket}"].attributes)
        options: list[tuple[float, Fields]] = [
            (1, {"content-type": self.random.choice(["application/octet-stream", "text/x-stored"])}),
            (0.3, {f"{META}note": "stored, a=b"}),
            (0.2, {"cache-control": "max-age=60", "content-disposition": 'attachment; filename="a b"'}),
            (0.1, {STORAGE_CLASS: "REDUCED_REDUNDANCY"}),
            (0.3 * kind.has_tags, {TAGS: "kept=a%20b&sum=1%2B1"}),
            (0.1 * kind.has_encryption, {ENCRYPTION: "AES256"}),
            (0.5 * is_locked, {LOCK_MODE: "GOVERNANCE", LOCK_DATE: "2099-01-01T00:00:00Z"}),
            (0.4 * is_locked, {HOLD: "ON"}),
        ]
        return Entry("file", content, {name: value for share, headers in options if self.chance(share) for name, value in headers.items()})

    def edits(self, state: State) -> dict[str, Entry | None]:
        """What a user changes between two commands."""
        self.state = state
        path = self.existing_file(self.random.choice(self.roots()))
        if path not in state or not self.chance(0.25):
            return {}
        return {path: self.file(path, self.content(len(state[path].content))) if self.chance(0.7) else None}

    def roots(self) -> list[str]:
        return DIRECTORIES + [path for path, entry in self.state.items() if entry.kind == "bucket"]

    def fresh(self, folder: str) -> str:
        self.fresh_names += 1
        # SeaweedFS deletes an emptied folder some seconds later, even if a file of the next seed has its name by then.
        return f"{folder}/new{self.seed}-{self.fresh_names}"

    def existing_file(self, root: str) -> str:
        """Or one that does not exist, if the root has none."""
        paths = [path for path in files(self.state, root) if "//" not in path]
        if self.is_large and f"{root}/large" in paths and self.chance(0.5):
            return f"{root}/large"
        return self.random.choice(paths) if paths else self.fresh(root)

    def folder(self, root: str) -> str:
        return root if self.chance(0.6) else posixpath.dirname(self.existing_file(root))

    def spell(self, folder: str) -> str:
        dot = "./" if not is_remote(folder) and self.chance(0.3) else ""
        return dot + folder + self.random.choice(["", "/"])

    def two_roots(self) -> tuple[str, str]:
        roots = self.roots()
        locked = [root for root in roots if root in self.state and self.state[root].attributes]
        if {"near/data", "far/data"} <= set(roots) and self.chance(0.2):
            roots = ["near/data", "far/data"]
        source, target = self.random.sample(locked if len(locked) > 1 and self.chance(0.2) else roots, 2)
        return source, target

    def command(self, state: State) -> Command:
        self.state = state
        if self.last and self.last.verb == "mirror" and self.chance(0.3):
            return self.last
        verb = self.random.choices(self.verbs, [VERBS[verb] for verb in self.verbs])[0]
        makers = {"cp": self.copy, "mv": self.copy, "mirror": self.mirror, "rm": self.remove, "diff": self.diff, "find": self.find, "tag": self.tag}
        self.last = replace(makers[verb](), verb=verb) if verb == "mv" else makers[verb]()
        if self.chance(0.05):
            self.last.variables["MC_CONFIG_ENV_FILE"] = "../aliases.env"
        return self.last

    def with_attributes(self, command: Command, root: str) -> Command:
        command.flags += self.some(0.3, "--preserve")
        if is_remote(root):
            kind = self.kinds[root.partition("/")[0]]
            command.flags += self.some(0.15, *(f"--attr={one}" for one in ATTRIBUTES))
            command.flags += self.some(0.1, "--storage-class=REDUCED_REDUNDANCY")
            if kind.has_tags and command.verb != "mirror":
                command.flags += self.some(0.15, *(f"--tags={one}" for one in TAG_SETS))
            if kind.has_encryption and "/" in root and self.chance(0.1):
                command.variables |= self.random.choice([{"MC_ENC_S3": f"{root}/"}, {"MC_ENC_KMS": f"{root}/={MASTER_KEY}"}])
        return command

    def copy(self) -> Command:
        source, target = self.two_roots()
        folders = [self.spell(self.folder(target)), self.spell(self.fresh(target))]
        if self.chance(0.5):
            flags, paths = ["--recursive"], [self.spell(self.folder(source)), self.random.choice(folders)]
        elif self.chance(0.2):
            flags, paths = [], [self.existing_file(source), self.existing_file(source), f"{self.folder(target)}/"]
        elif self.chance(0.3):
            flags, paths = ["--recursive"], [self.existing_file(source), self.random.choice([*folders, self.fresh(target)])]
        else:
            flags, paths = [], [self.existing_file(source), self.random.choice([*folders, self.existing_file(target), self.fresh(source)])]
        root = source if is_within(paths[-1], source) else target
        return self.with_attributes(Command("cp", flags, list(dict.fromkeys(paths))), root)

    def two_folders(self) -> tuple[str, list[str]]:
        """The target's root, and the paths."""
        source, target = self.two_roots()
        folder = self.folder(source)
        other = self.fresh(target) if self.chance(0.15) else target + folder.removeprefix(source)
        return target, [self.spell(folder), self.spell(other)]

    def mirror(self) -> Command:
        root, paths = self.two_folders()
        if self.chance(0.1):
            paths = self.random.sample(ALIASES, 2)
            root = paths[1]
        flags = self.some(0.7, "--overwrite") + self.some(0.5, "--remove") + self.some(0.05, "--dry-run")
        flags += self.some(0.25, *(f"--exclude={one}" for one in PATTERNS))
        return self.with_attributes(Command("mirror", flags, paths), root)

    def remove(self) -> Command:
        root = self.random.choice(self.roots())
        if self.chance(0.4):
            return Command("rm", self.some(0.2, "--force"), [self.existing_file(root) if self.chance(0.8) else self.fresh(root)])
        flags = self.some(0.9, "--recursive") + self.some(0.9, "--force") + self.some(0.1, "--dry-run")
        return Command("rm", flags, [self.spell(self.folder(root))])

    def diff(self) -> Command:
        return Command("diff", [], self.two_folders()[1])

    def find(self) -> Command:
        flags = self.some(0.4, "--name=*.log", "--name=docs*", "--name=a", "--path=docs/*", "--regex=[.]txt$")
        flags += self.some(0.3, "--larger=20", "--smaller=20", "--larger=1KiB") + self.some(0.2, "--ignore=*.log")
        flags += self.some(0.2, "--older-than=7d", "--newer-than=7d")
        return Command("find", flags, [self.spell(self.folder(self.random.choice(self.roots())))])

    def tag(self) -> Command:
        roots = [root for root in self.roots() if is_remote(root) and self.kinds[root.partition("/")[0]].has_tags]
        root = self.random.choice(roots or ["far/absent"])
        action = self.random.choice(["set", "set", "list", "remove"])
        more = [self.random.choice(TAG_SETS)] if action == "set" else []
        if self.chance(0.25):
            return Command(f"tag {action}", ["--json", "--recursive"], [f"{self.folder(root)}/"], more)
        return Command(f"tag {action}", ["--json"], [self.existing_file(root)], more)
