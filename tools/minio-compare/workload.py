"""Seeded random operations that fill the buckets."""

import hashlib
import random
import zlib
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from urllib.parse import quote, urlencode

from client import Client, Fields, Response, b64

BUCKETS = ["unversioned", "versioned", "toggled", "locked", "encrypted"]
# No key is the directory of another, because MinIO does not list such keys. `.log` is compressed.
KEYS = [
    "a-b", "a.log", "a/b", "a/b.log", "a/c/d", "a/c/e.log", "a0", "A", "folder/", "folder/x", "empty/",
    "sp ace/a+b=c&d.log", "straße/日本語", "%2F%41?#", "<'\">", "x/part.1", "x/xl.meta.log", "deep/1/2/3/4/5", "n" * 255,
]
KIB, MIB = 1 << 10, 1 << 20
SIZES = [0, 1, 100, 5000, 16 * KIB, 64 * KIB, 64 * KIB + 1, 128 * KIB, 300_000, MIB, MIB + 1]
MASTER_KEY = "compare-key"
SSE = "x-amz-server-side-encryption"
CUSTOMER_KEY = {
    f"{SSE}-customer-algorithm": "AES256",
    f"{SSE}-customer-key": b64(bytes(range(32))),
    f"{SSE}-customer-key-md5": b64(hashlib.md5(bytes(range(32))).digest()),
}
KMS = {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": MASTER_KEY}
KMS_WITH_CONTEXT = KMS | {f"{SSE}-context": b64(b'{"team":"a"}')}
ENCRYPTIONS = [{}, {}, {}, {SSE: "AES256"}, KMS, KMS_WITH_CONTEXT, CUSTOMER_KEY]
CHECKSUMS: dict[str, Callable[[bytes], bytes]] = {
    "crc32": lambda data: zlib.crc32(data).to_bytes(4, "big"),
    "sha1": lambda data: hashlib.sha1(data).digest(),
    "sha256": lambda data: hashlib.sha256(data).digest(),
}
OPTIONAL_HEADERS = {
    "content-type": "application/x-compare",
    "cache-control": "max-age=60",
    "content-disposition": 'attachment; filename="a b"',
    "content-language": "de",
    "expires": "Thu, 01 Jan 2099 00:00:00 GMT",
    "x-amz-meta-note": "a, b=c",
    "x-amz-tagging": "team=a%20b&sum=1%2B1",
    "x-amz-storage-class": "REDUCED_REDUNDANCY",
}


@dataclass
class Upload:
    path: str
    upload_id: str
    parts: list[str] = field(default_factory=list)
    data: bytes = b""

    def complete(self, client: Client, headers: Fields) -> Response:
        document = f"<CompleteMultipartUpload>{''.join(self.parts)}</CompleteMultipartUpload>"
        return client.send("POST", self.path, {"uploadId": self.upload_id}, headers, document.encode())


def create_buckets(client: Client) -> None:
    for bucket in BUCKETS:
        client.send("PUT", f"/{bucket}", headers={"x-amz-bucket-object-lock-enabled": str(bucket == "locked").lower()}).ok()
    set_versioning(client, "versioned", "Enabled").ok()
    default = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>"
    document = f"<ServerSideEncryptionConfiguration><Rule>{default}</Rule></ServerSideEncryptionConfiguration>"
    client.send("PUT", "/encrypted", {"encryption": ""}, body=document.encode()).ok()


def set_versioning(client: Client, bucket: str, status: str) -> Response:
    document = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
    return client.send("PUT", f"/{bucket}", {"versioning": ""}, body=document.encode())


class Workload:
    """Operations may be refused, as for a locked or deleted version. A server error ends the run."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        # The path and version id of everything that was ever written.
        self.written: list[tuple[str, str]] = []
        self.unfinished: list[Upload] = []
        self.succeeded: Counter[str] = Counter()

    def run(self, clients: list[Client], count: int) -> None:
        weights = {
            self.put: 40, self.multipart: 7, self.copy: 12, self.delete: 10, self.delete_version: 7,
            self.tag: 8, self.protect: 5, self.toggle_versioning: 4,
        }
        for operation in self.random.choices(list(weights), list(weights.values()), k=count):
            response = operation(self.random.choice(clients))
            if response.status >= 500:
                raise RuntimeError(f"{operation.__name__} failed: {response.body!r}")
            self.succeeded[operation.__name__] += response.status < 300

    def path(self, folders: bool = False) -> str:
        """Often one that was written before."""
        while True:
            path = f"/{self.random.choice(BUCKETS)}/{self.random.choice(KEYS)}"
            path = self.random.choice([path, self.version()[0]])
            if folders or not path.endswith("/"):
                return path

    def version(self, prefix: str = "/") -> tuple[str, Fields]:
        candidates = [entry for entry in self.written if entry[0].startswith(prefix)]
        path, version = self.random.choice(candidates or [("/locked/A", "null")])
        return path, {"versionId": version}

    def data(self, size: int) -> bytes:
        """Compressible, but without a period that would hide a misplaced shard."""
        return b"".join(self.random.randbytes(251) * 4 for _ in range(size // 1004 + 1))[:size]

    def headers(self, path: str) -> Fields:
        headers = {name: value for name, value in OPTIONAL_HEADERS.items() if self.random.random() < 0.2}
        if path.startswith("/locked/") and self.random.random() < 0.5:
            headers["x-amz-object-lock-mode"] = self.random.choice(["GOVERNANCE", "COMPLIANCE"])
            headers["x-amz-object-lock-retain-until-date"] = "2090-01-02T03:04:05Z"
        return headers

    def record(self, path: str, response: Response) -> Response:
        if response.status < 300:
            self.written.append((path, response.headers.get("x-amz-version-id", "null")))
        return response

    def put(self, client: Client) -> Response:
        path = self.path(folders=True)
        if path.endswith("/"):
            # MinIO reports the ETag of an encrypted folder without decrypting it.
            path = path.replace("/encrypted/", "/unversioned/")
            return self.record(path, client.send("PUT", path).ok())
        # Above 8 MiB, a compressed object has an index.
        data = self.data(9 * MIB if self.random.random() < 0.02 else self.random.choice(SIZES))
        headers = self.headers(path) | self.random.choice(ENCRYPTIONS)
        if checksum := self.random.choice(["", "", *CHECKSUMS]):
            headers[f"x-amz-checksum-{checksum}"] = b64(CHECKSUMS[checksum](data))
        return self.record(path, client.send("PUT", path, headers=headers, body=data))

    def start_upload(self, client: Client, path: str, encryption: Fields) -> Upload:
        headers = self.headers(path) | encryption
        if checksum := self.random.choice(["", "", *CHECKSUMS]):
            headers["x-amz-checksum-algorithm"] = checksum.upper()
        upload = Upload(path, client.send("POST", path, {"uploads": ""}, headers).ok().xml().findtext("UploadId", ""))
        numbers = self.random.choice([[1], [1, 2]] if checksum else [[1], [1, 2], [2, 7]])
        for number in numbers:
            data = self.data(self.random.choice(SIZES[1:]) + (5 * MIB if number != numbers[-1] else 0))
            headers, element = dict(encryption) if encryption == CUSTOMER_KEY else {}, ""
            if checksum:
                headers[f"x-amz-checksum-{checksum}"] = value = b64(CHECKSUMS[checksum](data))
                element = f"<Checksum{checksum.upper()}>{value}</Checksum{checksum.upper()}>"
            query = {"uploadId": upload.upload_id, "partNumber": str(number)}
            etag = client.send("PUT", path, query, headers, data).ok().headers["etag"]
            upload.parts.append(f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>{element}</Part>")
            upload.data += data
        return upload

    def leave_uploads(self, client: Client) -> None:
        """SSE-C is left out, because such uploads cannot be carried over."""
        for index, encryption in enumerate([{}, {SSE: "AES256"}, KMS]):
            for suffix in ["", ".log"]:
                self.unfinished.append(self.start_upload(client, f"/versioned/unfinished{index}{suffix}", encryption))

    def remove_unlisted(self, client: Client) -> None:
        """With a stale drive, MinIO may hide an acknowledged overwrite, and serve it only by its version id."""
        for path, version in sorted(set(self.written)):
            if client.send("HEAD", path, {"versionId": version}).status not in (200, 400):
                continue
            bucket, _, key = path[1:].partition("/")
            listed = client.send("GET", f"/{bucket}", {"versions": "", "prefix": key}).ok().xml()
            if (key, version) not in [(entry.findtext("Key"), entry.findtext("VersionId")) for entry in listed]:
                print(f"MinIO serves {path} (version {version}) but does not list it; deleting it")
                client.send("DELETE", path, {"versionId": version}).ok()

    def multipart(self, client: Client) -> Response:
        path, encryption = self.path(), self.random.choice(ENCRYPTIONS)
        upload = self.start_upload(client, path, encryption)
        return self.record(path, upload.complete(client, encryption if encryption == CUSTOMER_KEY else {}))

    def copy(self, client: Client) -> Response:
        source, version = self.version()
        version = self.random.choice([version, {}])
        found = client.send("HEAD", source, version).headers
        path = self.path() if source.endswith("/") or self.random.random() < 0.7 else source
        # MinIO cannot read its own copy of an object that has an encryption context.
        if f"{SSE}-context" in found:
            return self.put(client)
        headers = {"x-amz-copy-source": quote(source) + (f"?{urlencode(version)}" if version else "")}
        if path == source or self.random.random() < 0.5:
            headers |= self.headers(path) | {"x-amz-metadata-directive": "REPLACE"}
        if path != source:
            headers |= self.random.choice(ENCRYPTIONS)
        return self.record(path, client.send("PUT", path, headers=headers))

    def delete(self, client: Client) -> Response:
        path = self.version()[0]
        return self.record(path, client.send("DELETE", path))

    def delete_version(self, client: Client) -> Response:
        return client.send("DELETE", *self.version())

    def tag(self, client: Client) -> Response:
        path, query = self.version()
        if self.random.random() < 0.25:
            return client.send("DELETE", path, query | {"tagging": ""})
        tag = f"<Tag><Key>round</Key><Value>{self.random.randrange(1000)}</Value></Tag>"
        return client.send("PUT", path, query | {"tagging": ""}, body=f"<Tagging><TagSet>{tag}</TagSet></Tagging>".encode())

    def protect(self, client: Client) -> Response:
        path, query = self.version("/locked/")
        until = f"<RetainUntilDate>{self.random.randrange(2091, 2099)}-01-01T00:00:00Z</RetainUntilDate>"
        name, document = self.random.choice([
            ("legal-hold", f"<LegalHold><Status>{self.random.choice(['ON', 'OFF'])}</Status></LegalHold>"),
            ("retention", f"<Retention><Mode>COMPLIANCE</Mode>{until}</Retention>"),
        ])
        return client.send("PUT", path, query | {name: ""}, body=document.encode())

    def toggle_versioning(self, client: Client) -> Response:
        return set_versioning(client, "toggled", self.random.choice(["Enabled", "Suspended"]))
