#!/usr/bin/env python3
"""Fills a real MinIO with random histories, and compares its answers with Basalt's at each step of a takeover.

To repeat one history, optionally with `--layout nodes`, `--layout pools`, `--kill` or `--revert`:

    target/clients/python-aws/bin/python tools/minio-compare/compare.py MINIO BASALT --seed S --histories 1
"""

import argparse
import contextlib
import hashlib
import json
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import answers
import lifecycle
import policies
from answers import Answers
from client import sha256
from cluster import LAYOUTS, Cluster
from differences import Difference, differences, is_tampered
from history import History

from server import Server

EXAMPLES_SHOWN = 2
STALL_SECONDS = 120


class Case:
    """All that one seed puts into the deployment."""

    def __init__(self, seed: int) -> None:
        self.history = History(seed)
        self.lifecycle = lifecycle.Lifecycle(seed, self.history.prefix)
        self.access = policies.Access(seed, self.history.prefix)
        self.expected: Answers = {}
        self.has_failed = False

    def record_objects(self, servers: list[Server]) -> Answers:
        return answers.record(servers, self.history) | self.lifecycle.record(servers[0])


def kind_of(difference: Difference) -> str:
    """Groups differences in the report: the request without its names, and the field."""
    request = " ".join([difference.question.split()[0], *re.findall(r"'([\w-]+)': ", difference.question)[-1:]])
    return f"{request}: {difference.text.rpartition(': ')[2] if difference.name == 'status' else difference.name.split()[-1]}"


def release_of(minio: Path) -> str:
    """The date of MinIO's release."""
    output = subprocess.run([minio, "--version"], check=True, capture_output=True, text=True).stdout
    return str(re.findall(r"\d{4}-\d\d-\d\d", output)[0])


class Comparison:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options, self.basalt = options, str(options.basalt.resolve())
        self.cluster = Cluster(directory, options.host, options.layout)
        self.flags = ["--allow-buffered", *(["--confirm", "pools"] if options.layout == "pools" else [])]
        if options.auto_encryption:
            self.cluster.environment["MINIO_KMS_AUTO_ENCRYPTION"] = "on"
        self.cases = [Case(options.seed + index) for index in range(options.histories)]
        # The buckets, policies and users for which the check failed.
        self.named: set[str] = set()
        # The paths with a version that MinIO could not read and that the check named.
        self.unreadable: set[str] = set()
        self.failed_checks = 0
        self.started = time.monotonic()

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.started:4.0f} s  {text}", flush=True)

    def require(self, holds: bool, what: str) -> None:
        if not holds:
            self.say(f"FAILED: {what}")
            self.failed_checks += 1

    def start_minio(self) -> None:
        self.cluster.start([str(self.options.minio.resolve()), "server"], self.options.single_process)

    def start_basalt(self) -> None:
        self.cluster.start([self.basalt, "server", *self.flags, "--confirm", "minio"])

    @contextlib.contextmanager
    def fast_scanner(self) -> Iterator[None]:
        """At other times the scanner is slow, so that it heals nothing and costs nothing."""
        self.cluster.stop()
        self.cluster.environment["MINIO_SCANNER_SPEED"] = "fastest"
        yield
        self.cluster.stop()
        self.cluster.environment["MINIO_SCANNER_SPEED"] = "slowest"

    @contextlib.contextmanager
    def degraded_minio(self) -> Iterator[None]:
        """Runs MinIO without its last node or, if that is a whole pool, one drive. MinIO cannot heal what is away."""
        cluster, last = self.cluster, self.cluster.nodes[-1]
        cluster.stop()
        if self.options.all_drives:
            self.start_minio()
            yield
        elif cluster.layout == "nodes" and not self.options.single_process:
            self.start_minio()
            cluster.kill([last])
            yield
            cluster.stop()
        else:
            offline = cluster.directory / f"node{last}" / ("" if cluster.layout == "nodes" else "drive4")
            moved = offline.rename(cluster.directory / "offline")
            # MinIO would create and format a missing directory.
            offline.touch()
            self.start_minio()
            yield
            cluster.stop()
            offline.unlink()
            moved.rename(offline)

    def fill(self) -> None:
        cluster, late, release = self.cluster, self.options.operations // 4, release_of(self.options.minio)
        with self.fast_scanner():
            self.start_minio()
            for case in self.cases:
                case.lifecycle.install(cluster.servers()[0])
            lifecycle.await_minio(cluster, [case.lifecycle for case in self.cases])
        self.say(f"MinIO has applied {sum(case.lifecycle.accepted_rules for case in self.cases)} lifecycle rules")
        self.start_minio()
        for case in self.each("writing"):
            case.access.install(cluster.servers()[0])
            case.history.create_buckets(cluster.servers()[0])
            case.history.run(cluster.servers(), self.options.operations - late)
        # After a restart, MinIO loads no identity if one policy has NotAction.
        for case in self.each("recording decisions"):
            case.expected = case.access.record(cluster.servers()[-1]) | {"release": {"date": release}}
        with self.degraded_minio():
            for case in self.each("writing and recording"):
                case.history.run(cluster.servers(), late)
                case.history.attempt(case.history.leave_upload, cluster.servers()[0])
                case.expected |= case.record_objects(cluster.servers())
                self.save(case, "minio", case.expected)
                self.save(case, "operations", case.history.log)
        accepted = sum((case.history.accepted for case in self.cases), Counter[str]())
        tried = sum((case.history.refused for case in self.cases), accepted)
        self.require(2 * accepted.total() > tried.total(), "MinIO accepts most operations")
        self.say("MinIO accepted " + ", ".join(f"{name} {accepted[name]}/{count}" for name, count in sorted(tried.items())))

    def each(self, activity: str) -> Iterator[Case]:
        for number, case in enumerate(self.cases, 1):
            yield case
            if number % 25 == 0:
                self.say(f"{activity}: {number} of {len(self.cases)} histories")

    def save(self, case: Case, name: str, content: object) -> None:
        text = json.dumps(content, indent=1, sort_keys=True, ensure_ascii=False)
        (self.cluster.directory / f"{case.history.prefix}-{name}.json").write_text(text)

    def check(self) -> None:
        """Accepts the differences that the check names, as an operator would, one by one."""
        command = [self.basalt, "minio", "check", *self.flags, "--json"]
        code, report = self.cluster.run_on_all(command, "check")
        if not report:
            raise RuntimeError(f"the check did not run; see {self.cluster.directory}/check0.log")
        named = json.loads(report).get("differences", [])
        self.say(f"the check exits with {code} and names {dict(Counter(difference['kind'] for difference in named))}")
        if named:
            self.require(code == 1, "the check fails when it names a difference")
            # The objects under lifecycle rules are too small to be compressed.
            self.named = {it["subject"] for it in named if self.options.auto_encryption or "stored size" not in it["reason"]}
            self.cluster.environment["BASALT_ACCEPT"] = ",".join(f"{it['kind']}/{it['subject']}" for it in named)
            code, report = self.cluster.run_on_all(command, "check")
        found = json.loads(report)
        uploads = [problem["item"] for problem in found["problems"] if problem["item"].startswith("unfinished upload")]
        problems = [it for it in found["problems"] if it["item"] not in uploads and not self.note_unreadable(it["item"])]
        self.drop_uploads(" ".join(uploads))
        self.require(code == (1 if found["problems"] else 0), "the check fails only for the problems that it names")
        self.require(not problems + found["refusals"], f"the check finds no problem: {(problems + found['refusals'])[:5]}")

    def note_unreadable(self, item: str) -> bool:
        """Returns whether the item is a version that MinIO has acknowledged but cannot read."""
        name, _, version = item.removesuffix(")").partition(" (version ")
        path, query = f"/{name}", {"versionId": version or "null"}
        if not any(is_tampered(case.expected.get(f"GET {path} {query} ", {})) for case in self.cases):
            return False
        self.unreadable.add(path)
        return True

    def drop_uploads(self, named: str) -> None:
        """The check can name an unfinished upload only by the hash of its bucket and key."""
        for history in (case.history for case in self.cases):
            history.unfinished = [upload for upload in history.unfinished if sha256(upload.path[1:].encode()) not in named]
        self.say(f"the check does not name {sum(len(case.history.unfinished) for case in self.cases)} of the unfinished uploads")

    def is_named(self, difference: Difference) -> bool:
        return not self.named.isdisjoint(re.findall(r"[\w.-]+", difference.question))

    def compare(self, step: str, only_lifecycle: bool = False, with_users: bool = True) -> None:
        servers, count = self.cluster.servers(), 0
        excused: Counter[str] = Counter()
        wrong: dict[str, list[str]] = {}
        for case in self.each(step):
            found = case.lifecycle.record(servers[0]) if only_lifecycle else case.record_objects(servers)
            if not only_lifecycle:
                found |= case.access.record(servers[-1], with_users)
            self.save(case, step, found)
            count += len(found)
            for difference in differences(case.expected, found):
                if reason := "named by the check" if self.is_named(difference) else difference.known:
                    excused[reason] += 1
                else:
                    wrong.setdefault(kind_of(difference), []).append(difference.text)
                    case.has_failed = True
        self.say(f"{step}: {count} answers, {sum(map(len, wrong.values()))} unexpected differences")
        for reason, times in sorted(excused.items()):
            print(f"  {times} expected: {reason}")
        for kind, texts in sorted(wrong.items()):
            print(f"  {len(texts)} UNEXPECTED: {kind}", *(text[:500] for text in texts[:EXAMPLES_SHOWN]), sep="\n      ")

    def revert(self) -> None:
        cluster, bucket = self.cluster, next(iter(self.cases[0].history.buckets.values()))
        cluster.servers()[0].client().send("PUT", f"/{bucket}/written-meanwhile", body=b"new").ok()
        self.require("written-meanwhile" in cluster.administer([self.basalt, "minio", "revert"]), "revert lists the write")
        cluster.await_exit()
        with self.degraded_minio():
            self.compare("reverted", with_users=all(case.access.survives_restart() for case in self.cases))
        cluster.stop()
        self.start_basalt()

    def convert(self) -> None:
        """The bandwidth limit keeps the conversion running while nodes are killed and the answers are compared."""
        cluster, command = self.cluster, [self.basalt, "minio", "convert"]
        chance = random.Random(self.options.seed)
        cluster.administer([*command, "start", "--limit", "1MiB" if self.options.kill else "4MiB"])
        for nodes in [*([node] for node in cluster.nodes), cluster.nodes] if self.options.kill else []:
            time.sleep(chance.uniform(0, 4))
            cluster.kill(nodes)
            self.start_basalt()
        self.compare("converting")
        self.say(cluster.administer([*command, "status"]).strip())
        cluster.administer([*command, "start", "--limit", "1GiB"])
        self.require(self.await_conversion(), "the conversion finishes")
        self.say(cluster.administer([*command, "status"]).strip())
        lines = cluster.administer([*command, "status", "--json"]).splitlines()[1:]
        kept = {f"/{it['bucket']}/{it['key']}": it["reason"] for it in (json.loads(line)["kept"] for line in lines)}
        self.require(self.unreadable <= kept.keys(), f"conversion keeps the files of {self.unreadable}")
        for path in kept.keys() - self.unreadable:
            self.require(self.was_damaged(path, kept[path]), f"conversion keeps only damaged keys: {path}: {kept[path]}")
        self.compare("converted")

    def was_damaged(self, path: str, reason: str) -> bool:
        """Whether MinIO itself failed to read a version, or served a plain one with other bytes than those of its ETag."""
        client = self.cluster.servers()[0].client()
        for case in self.cases:
            for version in {version for written, version in case.history.written if written == path}:
                before = case.expected.get(f"boto3 {path} { {'versionId': version} }", {})
                body, etag = client.send("GET", path, {"versionId": version}).body, before.get("etag", "-")
                is_md5 = "-" not in etag and not any("encryption" in name for name in before)
                is_wrong = is_md5 and before["body"] == sha256(body) and hashlib.md5(body).hexdigest() not in etag
                if is_wrong or (before.get("status") == "500" and "compressed part does not have its recorded size" in reason):
                    return True
        return False

    def await_conversion(self) -> bool:
        """Returns whether it finished, or else stalled."""
        progress, since = None, time.monotonic()
        while time.monotonic() - since < STALL_SECONDS:
            status = json.loads(self.cluster.servers()[0].client().send("GET", "/minio/admin/v3/takeover/status").ok().body)
            if status["phase"] == "converted":
                return True
            if status["convertedBytes"] != progress:
                progress, since = status["convertedBytes"], time.monotonic()
            time.sleep(0.3)
        return False

    def complete_uploads(self) -> None:
        client = self.cluster.servers()[0].client()
        for upload in (upload for case in self.cases for upload in case.history.unfinished):
            sizes = client.send("GET", upload.path, {"uploadId": upload.upload_id}).xml().findall("Part/Size")
            self.require(sum(int(size.text or 0) for size in sizes) == len(upload.data), f"{upload.path} lists its parts' sizes")
            completed = upload.complete(client, {})
            self.require(client.send("GET", upload.path).body == upload.data, f"{upload.path} completes: {completed.body!r}")

    def run(self) -> None:
        self.fill()
        self.check()
        self.cluster.stop()
        self.start_basalt()
        self.compare("serving")
        if self.options.revert:
            self.revert()
        self.convert()
        self.complete_uploads()
        with self.fast_scanner():
            self.start_basalt()
            lifecycle.await_basalt(self.cluster.servers()[0])
            self.compare("expired", only_lifecycle=True)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minio", type=Path, help="MinIO's program")
    parser.add_argument("basalt", type=Path, help="Basalt's program")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the first history; the others count up")
    parser.add_argument("--histories", type=int, default=10)
    parser.add_argument("--operations", type=int, default=28, help="in each history")
    parser.add_argument("--layout", choices=LAYOUTS, default="single", help="one node, four nodes, or two pools of one node each")
    parser.add_argument("--all-drives", action="store_true", help="take no drive away, and run the check beside MinIO")
    parser.add_argument("--auto-encryption", action="store_true", help="set MINIO_KMS_AUTO_ENCRYPTION")
    parser.add_argument("--kill", action="store_true", help="kill each node, and then all, during the conversion")
    parser.add_argument("--revert", action="store_true", help="go back to MinIO once, and compare there")
    parser.add_argument("--host", default="127.0.0.1", help="the IPv4 address of this machine that the nodes listen on")
    parser.add_argument(
        "--single-process",
        action="store_true",
        help="run one MinIO on the drives of all nodes; in a container, MinIO refuses peers on the loopback interface",
    )
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    directory = Path(tempfile.mkdtemp(prefix="minio-compare-"))
    print(f"seeds from {options.seed}; after a failure, the drives, logs and answers stay in {directory}", flush=True)
    comparison = Comparison(options, directory)
    try:
        comparison.run()
    finally:
        comparison.cluster.stop()
    failed = [case.history.seed for case in comparison.cases if case.has_failed]
    comparison.say(f"{sum(os.times()[:4]) / options.histories:.1f} CPU seconds per history")
    if failed:
        print("FAILED: to repeat one history, pass --histories 1 and as --seed one of", *failed)
    print(f"{len(failed)} of {options.histories} histories and {comparison.failed_checks} other checks failed")
    if failed or comparison.failed_checks:
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
