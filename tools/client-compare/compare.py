#!/usr/bin/env python3
"""Runs generated commands through Basalt's client and MinIO's mc, and compares the files and objects that they leave.

Each client has its own directory and stores with the same contents. A seed fails if Basalt's client breaks one of
`promises.py`, or differs from mc in a way that `differences.py` does not list. After a difference both sides get
what Basalt's client left, so that each command starts from equal states.
"""

import argparse
import contextlib
import random
import shlex
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path

import promises
from cases import VERBS, Case
from differences import differences
from state import BUCKET_LOCK, Entry, Outcome, files, plain
from stores import KINDS, Store, counterpart
from twin import Twin

FAULTS_SHOWN = 8


class Comparison:
    def __init__(self, options: argparse.Namespace, cleanup: contextlib.ExitStack) -> None:
        self.options = options
        self.deliberate: Counter[str] = Counter()
        self.statuses: Counter[bool] = Counter()
        root = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="client-compare-"))).resolve()
        root.chmod(0o711)
        self.kinds = {"near": KINDS[options.store], "far": counterpart(KINDS[options.store])}
        programs = {"near": options.store_program or options.server, "far": options.server}

        def twin(name: str, client: Path) -> Twin:
            stores = {alias: Store(kind, programs[alias], root / "stores" / name / alias, cleanup) for alias, kind in self.kinds.items()}
            return Twin(client, root / name, stores)

        self.mc, self.basalt = twin("mc", options.mc), twin("basalt", options.client or options.server)

    def write(self, changes: dict[str, Entry | None], log: list[str]) -> None:
        if not changes:
            return
        for twin in (self.mc, self.basalt):
            twin.write(changes)
        assert self.mc.state == self.basalt.state, [path for path in self.mc.state | self.basalt.state if self.is_different(path)]
        log += [f"    {path}: {entry.fields() if entry else 'deleted'}" for path, entry in changes.items()]

    def is_different(self, path: str) -> bool:
        return self.mc.state.get(path) != self.basalt.state.get(path)

    def is_permanent(self, path: str) -> bool:
        """Whether mc has left a folder object that cannot be deleted: in SeaweedFS it has files, or in MinIO a lock."""
        if not path.startswith("near/") or not path.endswith("/") or path in self.basalt.state:
            return False
        is_locked = self.options.store == "minio" and BUCKET_LOCK in self.mc.state["/".join(path.split("/")[:2])].attributes
        return is_locked or (self.options.store == "seaweedfs" and bool(files(self.basalt.state, path)))

    def faults(self, mc: Outcome, basalt: Outcome) -> list[str]:
        faults = [f"{path} breaks the promise: {promise}{history(basalt, path)}" for path, promise in promises.broken(basalt).items()]
        reasons = [(difference, difference.reason()) for difference in differences(mc, basalt)]
        self.deliberate.update({reason for _, reason in reasons if reason})
        self.statuses[basalt.status == 0] += 1
        return faults + [str(difference) for difference, reason in reasons if not reason]

    def run(self, seed: int) -> bool:
        case, has_passed = Case(seed, self.kinds, self.options.verbs), True
        log: list[str] = []
        self.write(dict(case.initial()), log)
        for number in range(1, self.options.commands + 1):
            self.write(case.edits(self.basalt.state), log)
            command = case.command(self.basalt.state)
            mc, basalt = self.mc.run(command), self.basalt.run(command)
            log.append(f"  {number}. {command}  # exit status {basalt.status}, with mc {mc.status}")
            if self.options.verbose:
                print(*log, sep="\n")
                log.clear()
            if faults := self.faults(mc, basalt):
                has_passed = False
                self.report(seed, number, faults, mc, basalt)
            paths = sorted(filter(self.is_different, mc.after | basalt.after))
            if any(map(self.is_permanent, paths)):
                print(f"seed {seed} ends after command {number}, because a folder object cannot be deleted")
                break
            self.write({path: basalt.after.get(path) for path in paths}, log)
        for twin in (self.mc, self.basalt):
            twin.clear()
        return has_passed

    def report(self, seed: int, number: int, faults: list[str], mc: Outcome, basalt: Outcome) -> None:
        print(f"FAIL {self.options.store}, seed {seed}, command {number}: {basalt.command}")
        for fault in faults if self.options.verbose else faults[:FAULTS_SHOWN]:
            print(f"  {fault}")
        for name, outcome in [("mc", mc), ("basalt", basalt)]:
            print(f"  {name} exited with {outcome.status}: {outcome.errors.strip()[:400]}")
        replay = [*sys.argv, "--seed", str(seed), "--seeds", "1", "--commands", str(number), "--verbose"]
        print(f"  to repeat: python3 -B {shlex.join(replay)}")


def history(outcome: Outcome, path: str) -> str:
    """What each spelling of the path was before the command and after it."""
    moments = [("before", outcome.before), ("after", outcome.after)]
    return "".join(f"\n    {name} {when}: {entry.fields()}" for when, state in moments for name, entry in state.items() if plain(name) == path)


def program(path: str) -> Path:
    return Path(path).resolve(strict=True)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mc", type=program, help="MinIO's client")
    parser.add_argument("server", type=program, help="Basalt's program")
    parser.add_argument("--client", type=program, help="another Basalt to use as the client")
    parser.add_argument("--store", choices=KINDS, default="basalt")
    parser.add_argument("--store-program", type=program, help="of a store other than Basalt")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="the first; the others count up")
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--commands", type=int, default=12, help="for each seed")
    parser.add_argument("--verbs", nargs="+", choices=VERBS, default=list(VERBS), help="generate only these commands")
    parser.add_argument("--verbose", action="store_true", help="print the generated files and every command")
    options = parser.parse_args()
    if options.store != "basalt" and not options.store_program:
        parser.error(f"--store {options.store} needs --store-program")
    return options


def main() -> int:
    options = parse_options()
    # The servers must end with this process.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"{options.store}: seeds from {options.seed}", flush=True)
    with contextlib.ExitStack() as cleanup:
        comparison = Comparison(options, cleanup)
        failed = [seed for seed in range(options.seed, options.seed + options.seeds) if not comparison.run(seed)]
    for reason, count in comparison.deliberate.most_common():
        print(f"deliberate in {count} commands: {reason}")
    print(f"{comparison.statuses[True]} of {comparison.statuses.total()} commands exited with 0")
    print(f"{len(failed)} of {options.seeds} seeds failed", *failed)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
