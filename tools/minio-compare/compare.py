#!/usr/bin/env python3
"""Fills a real MinIO with random operations, and compares its answers with Basalt's at each step of a takeover."""

import argparse
import json
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import answers
from cluster import Cluster
from differences import differences
from workload import Workload, create_buckets

DIFFERENCES_SHOWN = 10


class Comparison:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options, self.basalt = options, str(options.basalt.resolve())
        self.cluster, self.workload = Cluster(directory, options.host, options.pools), Workload(options.seed)
        self.expected: answers.Answers = {}
        self.failures = 0

    def start_minio(self) -> None:
        self.cluster.start([str(self.options.minio.resolve()), "server"], self.options.single_process)

    def start_basalt(self) -> None:
        self.cluster.start([self.basalt, "server", "--allow-buffered", "--confirm", "minio"])

    def stop(self) -> None:
        self.cluster.kill(self.cluster.nodes)

    def fill(self) -> None:
        self.start_minio()
        create_buckets(self.cluster.client(0))
        self.workload.run(self.cluster.clients(), self.options.operations * 3 // 4)
        self.run_degraded(self.options.operations // 4)
        self.workload.remove_unlisted(self.cluster.client(0))
        self.workload.leave_uploads(self.cluster.client(0))
        print("operations that MinIO accepted:", dict(self.workload.succeeded))
        self.expected = self.record("minio")

    def run_degraded(self, count: int) -> None:
        """Leaves stale drives behind: those of the last node or, if that is a whole pool, one of them."""
        cluster, last = self.cluster, self.cluster.nodes[-1]
        if self.options.pools == 1 and not self.options.single_process:
            cluster.kill([last])
            self.workload.run(cluster.clients(), count)
            # A node that rejoins alone may answer before it has loaded the bucket settings.
            self.stop()
        else:
            offline = cluster.directory / f"node{last}" / ("" if self.options.pools == 1 else "drive4")
            self.stop()
            moved = offline.rename(cluster.directory / "offline")
            # MinIO would create and format a missing directory.
            offline.touch()
            self.start_minio()
            self.workload.run(cluster.clients(), count)
            self.stop()
            offline.unlink()
            moved.rename(offline)
        self.start_minio()

    def record(self, step: str) -> answers.Answers:
        found = answers.record(self.cluster.clients(), self.workload)
        (self.cluster.directory / f"{step}.json").write_text(json.dumps(found, indent=1, sort_keys=True))
        return found

    def compare(self, step: str, is_minio: bool = False) -> None:
        found = list(differences(self.expected, self.record(step)))
        wrong = [text for text, reason in found if is_minio or not reason]
        print(f"{step}: {len(self.expected)} answers, {len(wrong)} unexpected differences", flush=True)
        for reason, count in Counter(reason for _, reason in found if reason and not is_minio).items():
            print(f"  {count} known: {reason}")
        for text in wrong[:DIFFERENCES_SHOWN]:
            print(f"  {text[:600]}")
        self.failures += len(wrong)

    def require(self, holds: bool, what: str) -> None:
        if not holds:
            print("FAILED:", what)
            self.failures += 1

    def convert(self) -> None:
        """The bandwidth limit keeps the conversion running while nodes are killed."""
        cluster, command = self.cluster, [self.basalt, "minio", "convert"]
        chance = random.Random(self.options.seed)
        cluster.administer([*command, "start", "--limit", "1MiB"])
        for nodes in [*([node] for node in cluster.nodes), cluster.nodes]:
            time.sleep(chance.uniform(0, 4))
            cluster.kill(nodes)
            self.start_basalt()
        print(cluster.administer([*command, "status"]))
        self.compare("converting")
        cluster.administer([*command, "start", "--limit", "1GiB", "--follow"])
        print(cluster.administer([*command, "status"]))
        self.compare("converted")

    def run(self) -> None:
        cluster = self.cluster
        self.fill()
        report = cluster.run_on_all([self.basalt, "minio", "check", "--allow-buffered"], "check")
        print(report)
        self.require("Basalt can take over" in report, "the check accepts the drives")
        self.stop()
        self.start_basalt()
        self.compare("serving")
        cluster.client(0).send("PUT", "/unversioned/written-meanwhile", body=b"new").ok()
        self.require("written-meanwhile" in cluster.administer([self.basalt, "minio", "revert"]), "revert lists the write")
        cluster.await_exit()
        self.start_minio()
        self.compare("reverted", is_minio=True)
        self.stop()
        self.start_basalt()
        self.convert()
        client = cluster.client(0)
        for upload in self.workload.unfinished:
            completed = upload.complete(client, {})
            self.require(client.send("GET", upload.path).body == upload.data, f"{upload.path} completes: {completed.body!r}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minio", type=Path, help="MinIO's program")
    parser.add_argument("basalt", type=Path, help="Basalt's program")
    parser.add_argument("--host", default="127.0.0.1", help="the IPv4 address of this machine that the nodes listen on")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--operations", type=int, default=400)
    parser.add_argument("--pools", type=int, choices=[1, 2], default=1)
    parser.add_argument(
        "--single-process",
        action="store_true",
        help="run one MinIO on the drives of all nodes; in a container, MinIO refuses peers on the loopback interface",
    )
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="minio-compare-"))
    print(f"seed {options.seed}; after a failure, the drives, logs and answers stay in {directory}", flush=True)
    comparison = Comparison(options, directory)
    try:
        comparison.run()
    finally:
        comparison.stop()
    if comparison.failures:
        print(f"FAILED: {comparison.failures} differences and checks")
        return 1
    shutil.rmtree(directory)
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
