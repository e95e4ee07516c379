#!/usr/bin/env python3
"""Replicates random histories from a real MinIO to Basalt and the other way, and compares each source with its target."""

import argparse
import json
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import replicas
from cluster import Cluster
from history import History, set_versioning
from minio import crypto  # type: ignore[import-not-found]
from replicas import STATUS, Difference

from server import SECRET, USER, Server

# How long a source may take to send a history's last change.
SETTLE_SECONDS = 30
STEP_SECONDS = 1
DIFFERENCES_SHOWN = 10
OPTIONS = ["DeleteMarkerReplication", "DeleteReplication", "ExistingObjectReplication"]


def add_rules(source: Server, targets: list[Server], bucket: str) -> None:
    """Replicates everything to new buckets of the same name."""
    is_locked, rules = source.client().send("GET", f"/{bucket}", {"object-lock": ""}).status == 200, ""
    set_versioning(source.client(), bucket, "Enabled").ok()
    for priority, target in enumerate(targets, 1):
        target.client().send("PUT", f"/{bucket}", headers={"x-amz-bucket-object-lock-enabled": str(is_locked).lower()}).ok()
        set_versioning(target.client(), bucket, "Enabled").ok()
        remote = {
            "endpoint": target.address, "secure": True, "targetbucket": bucket, "type": "replication", "api": "s3v4",
            "credentials": {"accessKey": USER, "secretKey": SECRET},
        }
        body = crypto.encrypt(json.dumps(remote).encode(), SECRET)
        arn = json.loads(source.client().send("PUT", "/minio/admin/v3/set-remote-target", {"bucket": bucket}, body=body).ok().body)
        options = "".join(f"<{option}><Status>Enabled</Status></{option}>" for option in OPTIONS)
        rules += (
            f"<Rule><ID>rule{priority}</ID><Status>Enabled</Status><Priority>{priority}</Priority>{options}"
            f"<Filter><Prefix></Prefix></Filter><Destination><Bucket>{arn}</Bucket></Destination></Rule>"
        )
    document = f"<ReplicationConfiguration>{rules}</ReplicationConfiguration>"
    source.client().send("PUT", f"/{bucket}", {"replication": ""}, body=document.encode()).ok()


def attempts(seconds: float, pause: float) -> Iterator[None]:
    deadline = time.monotonic() + seconds
    while True:
        yield
        if time.monotonic() > deadline:
            return
        time.sleep(pause)


class Direction:
    """One source and its target. If the source is MinIO, a second MinIO gets the same replicas, as a control."""

    def __init__(self, name: str, source: Server, target: Server, control: Server | None = None) -> None:
        self.name, self.source, self.target, self.control = name, source, target, control
        self.known: Counter[str] = Counter()
        self.histories: list[History] = []
        self.versions = self.failures = 0

    def run(self, history: History, operations: int) -> None:
        """The first operations leave null versions and others that are older than the rules."""
        history.create_buckets(self.source)
        history.run([self.source], operations // 4)
        for bucket in history.buckets.values():
            add_rules(self.source, [self.target, *filter(None, [self.control])], bucket)
        self.settle(history)
        for _ in range(operations - operations // 4):
            history.run([self.source], 1, without={"toggle_versioning"})
            if self.control:
                # MinIO drops changes that are made while it sends the version.
                touched = [entry for entry in set(history.written) if " ".join(entry) in history.log[-1]]
                self.await_sending(touched, STEP_SECONDS)
        self.compare(history, "replicated")
        self.histories.append(history)

    def resync(self) -> None:
        for bucket in (bucket for history in self.histories for bucket in history.buckets.values()):
            self.source.client().send("PUT", f"/{bucket}", {"replication-reset": ""}).ok()
        for history in self.histories:
            self.compare(history, "resynced")

    def settle(self, history: History) -> None:
        """The listing also makes MinIO queue the versions from before the rule."""
        for bucket in history.buckets.values():
            versions = [(f"/{bucket}/{key}", version) for key, version in replicas.listed(self.source, bucket)]
            self.await_sending(versions, SETTLE_SECONDS)

    def await_sending(self, versions: list[tuple[str, str]], seconds: float) -> None:
        client = self.source.client()
        for _ in attempts(seconds, 0.05):
            while versions and client.send("HEAD", versions[-1][0], {"versionId": versions[-1][1]}).headers.get(STATUS) != "PENDING":
                versions.pop()
            if not versions:
                return

    def explained(self, bucket: str) -> list[tuple[Difference, str | None]]:
        source = replicas.describe(self.source, bucket)
        found = list(replicas.differences(source, replicas.describe(self.target, bucket)))
        of_control = replicas.differences(source, replicas.describe(self.control, bucket)) if self.control and found else []
        shared = {(it.key, it.version, it.name): it.values[1] for it in of_control}
        for it in found:
            # MinIO as a target rejects some versions altogether.
            it.is_shared = any((it.key, it.version, name) in shared for name in [it.name, "kind"])
            it.at_control = shared.get((it.key, it.version, it.name))

        def reason(it: Difference) -> str | None:
            if not self.control:
                return replicas.reason(it, replicas.INTENDED | replicas.OF_MINIO_AS_TARGET)
            of_minio = replicas.OF_MINIO_AS_SOURCE if it.is_shared else {}
            return replicas.reason(it, replicas.INTENDED | replicas.INTENDED_AT_BASALT | of_minio)

        if not self.control:
            unsent = ((name, fields) for name, fields in source.items() if fields.get(STATUS) in ("PENDING", "FAILED"))
            found += [Difference(*name, STATUS, fields, {}) for name, fields in unsent]
        return [(it, reason(it)) for it in found]

    def compare(self, history: History, step: str) -> None:
        """Deletes and delete markers show no status, so it compares until the differences are gone or the time is over."""
        self.settle(history)
        for bucket in history.buckets.values():
            for _ in attempts(SETTLE_SECONDS, 3):
                found = self.explained(bucket)
                if all(reason for _, reason in found):
                    break
            wrong = [difference for difference, reason in found if not reason]
            for difference in wrong[:DIFFERENCES_SHOWN]:
                print(f"{self.name}, {step}: {bucket}/{str(difference)[:700]}{' (as at MinIO)' * difference.is_shared}", flush=True)
            self.known.update(reason for _, reason in found if reason)
            self.versions += len(replicas.listed(self.source, bucket))
            self.failures += len(wrong)

    def report(self) -> None:
        print(f"{self.name}: {self.versions} versions compared, {self.failures} unexpected differences")
        for reason, count in self.known.items():
            print(f"  {count} known: {reason}")


def run(options: argparse.Namespace, directory: Path) -> int:
    first = Cluster(directory / "minio")
    second, basalt = (Cluster(directory / name, certificates=first.certificates) for name in ["second-minio", "basalt"])
    try:
        for cluster in [first, second]:
            cluster.start([str(options.minio.resolve()), "server"])
        basalt.start([str(options.basalt.resolve()), "server", "--allow-buffered"])
        directions = [
            Direction("from MinIO", first.servers()[0], basalt.servers()[0], second.servers()[0]),
            Direction("to MinIO", basalt.servers()[0], second.servers()[0]),
        ]
        for seed in range(options.seed, options.seed + options.histories):
            for index, direction in enumerate(directions):
                history = History(seed)
                history.buckets = {kind: f"{bucket}-{index}" for kind, bucket in history.buckets.items()}
                # Basalt does not send a key with a leading slash to MinIO, which would drop the slash.
                history.keys = [key.lstrip("/") for key in history.keys]
                direction.run(history, options.operations)
                (directory / f"{history.prefix}-{index}.log").write_text("\n".join(history.log))
        directions[1].resync()
    finally:
        for cluster in [first, second, basalt]:
            cluster.stop()
    for direction in directions:
        direction.report()
    return sum(direction.failures for direction in directions)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minio", type=Path, help="MinIO's program")
    parser.add_argument("basalt", type=Path, help="Basalt's program")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the first history")
    parser.add_argument("--histories", type=int, default=10)
    parser.add_argument("--operations", type=int, default=40, help="in each history")
    parser.add_argument("--short", action="store_const", dest="histories", const=1, help="run one history")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="minio-replicate-"))
    print(f"seed {options.seed}; after a failure, the drives and logs stay in {directory}", flush=True)
    if run(options, directory):
        print("FAILED")
        return 1
    shutil.rmtree(directory)
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
