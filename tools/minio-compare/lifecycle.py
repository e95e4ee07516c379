"""Random lifecycle rules over backdated versions. Basalt must keep what MinIO's scanner kept."""

import random
import shutil
from datetime import UTC, datetime, timedelta

from answers import Answers, Recorder
from cluster import Cluster, wait_for
from history import set_versioning

from server import Server

KEYS = ["a/1", "a/b/2", "c", "d/3"]
# In days. No age is near a period, so nothing becomes due during a run.
AGES, PERIODS = [1, 2, 10, 12, 15, 50, 60, 400], [5, 30, 100]
# MinIO's scanner has done all it will do after this many full scans without a change.
QUIET_SCANS = 2
WITNESS_ROUNDS = 4


def element(tag: str, *content: object) -> str:
    return f"<{tag}>{''.join(map(str, content))}</{tag}>"


class Lifecycle:
    def __init__(self, seed: int, prefix: str) -> None:
        self.random, self.bucket = random.Random(f"lifecycle {seed}"), f"{prefix}-lifecycle"
        self.accepted_rules = 0

    def install(self, server: Server) -> None:
        """The rules come last, because MinIO applies some of them when an object is written."""
        client, state = server.client(), self.random.choice(["", *["Enabled"] * 5, "Suspended", "locked"])
        headers = {"x-amz-bucket-object-lock-enabled": str(state == "locked").lower()}
        client.send("PUT", f"/{self.bucket}", headers=headers).ok()
        if state in ("Enabled", "Suspended"):
            set_versioning(client, self.bucket, "Enabled").ok()
        for key in KEYS:
            for age in sorted(self.random.sample(AGES, self.random.choice([1, 2, 4, 6, 7])), reverse=True):
                self.write(server, f"/{self.bucket}/{key}", age, state)
        if state == "Suspended":
            set_versioning(client, self.bucket, state).ok()
        rules: list[str] = []
        for number in range(self.random.randint(1, 4)):
            candidate = [*rules, self.rule(number)]
            document = element("LifecycleConfiguration", *candidate).encode()
            # Only older releases accept these beside object lock, and the check then refuses the whole takeover.
            if state == "locked" and (b"ExpiredObjectAllVersions" in document or b"DelMarkerExpiration" in document):
                continue
            if client.send("PUT", f"/{self.bucket}", {"lifecycle": ""}, body=document).status == 200:
                rules = candidate
        self.accepted_rules = len(rules)

    def write(self, server: Server, path: str, age: int, state: str) -> None:
        headers = {"x-minio-source-mtime": f"{datetime.now(UTC) - timedelta(days=age):%Y-%m-%dT%H:%M:%SZ}"}
        if state and self.random.random() < 0.2:
            server.client().send("DELETE", path, headers=headers).ok()
            return
        if tags := self.random.choice(["", "k=1", "k=1", "k=1&l=1", "k=2", "k="]):
            headers["x-amz-tagging"] = tags
        if state == "locked" and self.random.random() < 0.3:
            headers["x-amz-object-lock-legal-hold"] = "ON"
        server.client().send("PUT", path, headers=headers, body=bytes(self.random.choice([0, 10, 100, 1000]))).ok()

    def filter(self) -> str:
        pick = self.random.choice
        prefix = element("Prefix", pick(["", "a", "a/", "a/b/", "c", "/a"]))
        tag = element("Tag", element("Key", "k"), element("Value", pick(["1", "1", "2", ""])))
        other_tag = element("Tag", element("Key", "l"), element("Value", "1"))
        size = element(pick(["ObjectSizeGreaterThan", "ObjectSizeLessThan"]), pick([10, 100]))
        both = element("And", *self.random.sample([prefix, tag, other_tag, size], 2))
        return pick([prefix, *(element("Filter", content) for content in ["", "", prefix, prefix, tag, tag, size, both])])

    def rule(self, number: int) -> str:
        pick = self.random.choice
        days, newer = element("Days", pick(PERIODS)), element("NewerNoncurrentVersions", pick([1, 1, 2, 4]))
        noncurrent = element("NoncurrentDays", pick(PERIODS))
        date = element("Date", pick(["2020-01-01T00:00:00Z", "2090-01-01T00:00:00Z"]))
        marker, everything = element("ExpiredObjectDeleteMarker", "true"), element("ExpiredObjectAllVersions", "true")
        actions = [
            element("Expiration", pick([days, days, date, marker, days + everything])),
            element("NoncurrentVersionExpiration", pick([noncurrent, newer, newer, noncurrent + newer])),
            element("DelMarkerExpiration", days),
        ]
        chosen = [actions[index] for index in pick([[0], [1], [1], [1], [0, 1], [2]])]
        status = element("Status", "Disabled" if self.random.random() < 0.1 else "Enabled")
        return element("Rule", element("ID", f"rule{number}"), status, self.filter(), *chosen)

    def record(self, server: Server) -> Answers:
        recorder = Recorder([server])
        recorder.listing(self.bucket, {"versions": ""})
        recorder.document(f"/{self.bucket}", {"lifecycle": ""})
        for path in (f"/{self.bucket}/{key}" for key in KEYS):
            recorder.document(path, {"tagging": ""})
            if version := recorder.read("HEAD", path, {}, {}).headers.get("x-amz-version-id"):
                recorder.read("HEAD", path, {"versionId": version}, {})
                recorder.document(path, {"versionId": version, "tagging": ""})
        return recorder.answers


def await_minio(cluster: Cluster, lifecycles: list[Lifecycle]) -> None:
    """The scanner skips most folders of a bucket that has a usage cache, and writes that cache when it has scanned it."""
    patterns = [f"node*/drive*/.minio.sys/buckets/{lifecycle.bucket}/.usage-cache.bin" for lifecycle in lifecycles]
    quiet, before = 0, None
    while quiet < QUIET_SCANS:
        for pattern in patterns:
            for cache in cluster.directory.glob(f"{pattern}*"):
                shutil.rmtree(cache, ignore_errors=True)
        wait_for("MinIO's scanner", lambda: all(any(cluster.directory.glob(pattern)) for pattern in patterns))
        after = [lifecycle.record(cluster.servers()[0]) for lifecycle in lifecycles]
        quiet, before = quiet + 1 if after == before else 0, after


def await_basalt(server: Server) -> None:
    """The scans of all buckets take turns. So the others have ended when one more bucket has been emptied several times."""
    client, action = server.client(), element("Expiration", element("Date", "2020-01-01T00:00:00Z"))
    client.send("PUT", "/witness").ok()
    document = element("LifecycleConfiguration", element("Rule", element("Status", "Enabled"), element("Filter"), action))
    client.send("PUT", "/witness", {"lifecycle": ""}, body=document.encode()).ok()
    for _ in range(WITNESS_ROUNDS):
        # Enough keys to reach every erasure set.
        for key in range(16):
            client.send("PUT", f"/witness/{key}").ok()
        wait_for("Basalt's lifecycle scan", lambda: b"<Key>" not in client.send("GET", "/witness").ok().body)
