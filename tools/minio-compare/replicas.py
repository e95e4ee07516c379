"""Describes the versions of a bucket, and compares a source's with their replicas."""

import base64
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from urllib.parse import unquote_plus

from answers import Recorder, leaves, text_of
from choices import SSE_C
from client import Fields, sha256

from server import Server

# The fields of each version, by key and version ID. Each key has them newest first.
Versions = dict[tuple[str, str], Fields]

STATUS = "x-amz-replication-status"
SSE = "x-amz-server-side-encryption"
CONTEXT = f"{SSE}-context"
HEADERS = re.compile(
    "content-.*|cache-control|expires|x-amz-(meta-.*|object-lock-.*|server-side-encryption.*|website-.*|replication-status)"
    "|x-amz-checksum-(?!type).*"
)


def listed(server: Server, bucket: str) -> Versions:
    page = server.client().send("GET", f"/{bucket}", {"versions": "", "encoding-type": "url"}).ok().xml()
    if page.findtext("IsTruncated") == "true":
        raise RuntimeError(f"{bucket} has more than one page of versions")
    versions: Versions = {}
    for entry in page:
        if entry.tag in ("Version", "DeleteMarker"):
            members = ["LastModified", "ETag", "Size", "StorageClass"] if entry.tag == "Version" else ["LastModified"]
            fields = {member: entry.findtext(member, "") for member in members}
            # Basalt lists whole seconds, as S3 does.
            fields["LastModified"] = fields["LastModified"][:19]
            versions[unquote_plus(entry.findtext("Key", "")), entry.findtext("VersionId", "")] = fields | {"kind": entry.tag}
    return versions


def decoded(value: str) -> str:
    """MinIO sends metadata as UTF-8, and Basalt as an encoded word."""
    text = value.encode("latin-1").decode(errors="replace")
    return re.sub(r"=\?UTF-8\?B\?([^?]*)\?=", lambda word: base64.b64decode(word[1]).decode(errors="replace"), text)


def describe(server: Server, bucket: str) -> Versions:
    versions, recorder = listed(server, bucket), Recorder([server])
    for (key, version), fields in versions.items():
        if fields["kind"] == "DeleteMarker":
            continue
        path, query, headers = f"/{bucket}/{key}", {"versionId": version}, {"x-amz-checksum-mode": "ENABLED"}
        read = recorder.send("GET", path, query, headers)
        if read.status == 400:
            read = recorder.send("GET", path, query, headers | SSE_C.headers)
        fields |= {name: text_of(decoded(value)) for name, value in read.headers.items() if HEADERS.fullmatch(name)}
        if CONTEXT in fields:
            fields[CONTEXT] = str(json.loads(base64.b64decode(fields[CONTEXT])))
        fields |= {"status": str(read.status), "body": sha256(read.body)}
        fields["is readable"] = str(read.status == 200 and "etag" in read.headers)
        fields["tags"] = str(sorted(leaves(recorder.send("GET", path, query | {"tagging": ""}).xml()).items()))
        if "-" in fields["ETag"]:
            fields["first part"] = recorder.send("HEAD", path, query | {"partNumber": "1"}).headers.get("content-length", "")
    return versions


def with_source_ids(source: Versions, target: Versions) -> Versions:
    """A target may keep a null version, or one from before the rule, under another ID."""
    renamed: Versions = {}
    for (key, version), fields in target.items():
        twins = [
            name
            for name, original in source.items()
            if name[0] == key and name not in target and name not in renamed and len(name[1]) != 36
            and (key.endswith("/") or all(original.get(member) == fields.get(member) for member in ["LastModified", "ETag"]))
        ]
        renamed[twins[0] if twins and (key, version) not in source else (key, version)] = fields
    return renamed


@dataclass
class Difference:
    key: str
    version: str
    name: str
    source: Fields
    replica: Fields
    # Whether a replica from MinIO at MinIO differs there too.
    is_shared: bool = False
    # That replica's differing value.
    at_control: str | None = None

    @property
    def values(self) -> tuple[str | None, str | None]:
        return self.source.get(self.name), self.replica.get(self.name)

    def __str__(self) -> str:
        if self.name == "kind":
            return f"{self.key} {self.version}: the source has {self.source or 'nothing'}, the target {self.replica or 'nothing'}"
        return f"{self.key} {self.version}: {self.name} is {self.values[0]!r}, at the target {self.values[1]!r}"


def differences(source: Versions, target: Versions) -> Iterator[Difference]:
    """A version that one side lacks differs in its `kind`. Its `rank` counts the newer versions that both have."""
    target = with_source_ids(source, target)
    for name in sorted(source.keys() | target.keys()):
        original, replica = dict(source.get(name, {})), dict(target.get(name, {}))
        if not original or not replica:
            yield Difference(*name, "kind", original, replica)
            continue
        for fields, versions in [(original, source), (replica, target)]:
            common = [other for other in versions if other[0] == name[0] and other in source and other in target]
            fields["rank"] = str(common.index(name))
            fields["has twin"] = str(sum(versions[other]["LastModified"] == fields["LastModified"] for other in common) > 1)
        for field in sorted((original.keys() | replica.keys()) - {STATUS, "has twin"}):
            if original.get(field) != replica.get(field):
                yield Difference(*name, field, original, replica)


Reasons = dict[str, Callable[[Difference], bool]]


def reason(difference: Difference, reasons: Reasons) -> str | None:
    return next((text for text, explains in reasons.items() if explains(difference)), None)


def is_other_expiry(it: Difference) -> bool:
    return it.name == "expires" and not it.source.get("expires", "").endswith("GMT")


def is_reverted_tagging(it: Difference) -> bool:
    """Both targets have the tag `round`, which a history sets after the upload, while the source has the upload's tags."""
    if it.name != "tags" or it.source.get(STATUS) != "COMPLETED":
        return False
    source, replica = it.source["tags"], it.replica["tags"]
    return replica == it.at_control and "'round'" in replica and "/Tag/Key" in source and "'round'" not in source


# What Basalt does on purpose, in both directions.
INTENDED: Reasons = {
    "SSE-C objects are not replicated": lambda it: it.name == "kind" and f"{SSE}-customer-algorithm" in it.source,
    "Basalt gives a CRC64NVME to a version that arrives without a checksum": lambda it: (
        it.name == "x-amz-checksum-crc64nvme" and it.values[0] is None
    ),
    "if part numbers have gaps, only MinIO has a part 1": lambda it: it.name == "first part" and "" in it.values,
}

INTENDED_AT_BASALT: Reasons = {
    "Basalt orders replicas with equal times by their IDs": lambda it: it.name == "rank" and it.source["has twin"] == "True",
    "MinIO's copy of a multipart object has a composite checksum that does not fit it": lambda it: (
        it.name.startswith("x-amz-checksum-") and "-" in (it.values[0] or "") and "-" not in it.source["ETag"]
    ),
}

# Each of these counts only if a replica from MinIO at MinIO has the same difference.
OF_MINIO_AS_SOURCE: Reasons = {
    "MinIO does not send the encryption context": lambda it: it.name == CONTEXT and it.values[1] is None,
    "MinIO sends a retention date in whole seconds": lambda it: (
        it.name == "x-amz-object-lock-retain-until-date" and re.sub(r"\.\d+", "", it.values[0] or "") == it.values[1]
    ),
    "MinIO never sends a version whose retention was cleared before, and reports COMPLETED": lambda it: (
        it.name == "kind" and it.source.get(STATUS) == "COMPLETED" and "x-amz-object-lock-mode" not in it.source
    ),
    "MinIO sends Expires only as a date": is_other_expiry,
    "MinIO drops its own delete marker if the key is deleted again before the marker is sent": lambda it: (
        it.name == "kind" and it.values == (None, "DeleteMarker")
    ),
    "MinIO can revert its own tags after it has sent the new ones": is_reverted_tagging,
    "MinIO cannot read a version that it wrote": lambda it: it.source.get("is readable") == "False",
}

OF_MINIO_AS_TARGET: Reasons = {
    "MinIO stores no website redirect": lambda it: it.name == "x-amz-website-redirect-location" and it.values[1] is None,
    "MinIO returns Expires only as an HTTP date": is_other_expiry,
    "MinIO stores no full-object checksum for an empty multipart upload": lambda it: (
        it.name.startswith("x-amz-checksum-crc")
        and (it.values[1], it.source["Size"]) == (None, "0")
        and "-" in it.source["ETag"]
        and "-" not in str(it.values[0])
    ),
}
