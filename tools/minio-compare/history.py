"""One seeded history: random operations on buckets of its own, through boto3, minio-py and raw requests."""

import io
import random
import tarfile
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote, unquote_plus, urlencode

import choices
from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-not-found]
from choices import CHECKSUMS, ENCRYPTIONS, PLAIN, SIZES, SSE_C, Encryption
from client import Client, Fields, Response, b64
from minio.commonconfig import ComposeSource, CopySource  # type: ignore[import-not-found]
from minio.error import MinioException  # type: ignore[import-not-found]

from server import MASTER_KEY, Server

KINDS = ("plain", "versioned", "toggled", "locked", "encrypted")
# Few names, so that operations meet on the same key.
BUCKETS_PER_HISTORY, KEYS_PER_HISTORY = 2, 6
# The share of uploads that have several parts, which cost most of a run's time.
LARGE = 0.15


class Refused(Exception):
    """The server answered a raw request with an error."""


def accepted(response: Response) -> Response:
    if response.status >= 300:
        raise Refused(f"{response.status} {response.xml().findtext('Code')}")
    return response


def split(path: str) -> tuple[str, str]:
    bucket, _, key = path[1:].partition("/")
    return bucket, key


def named(path: str) -> Fields:
    """An object in boto3's arguments."""
    return dict(zip(["Bucket", "Key"], split(path), strict=True))


def set_versioning(client: Client, bucket: str, status: str) -> Response:
    document = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
    return client.send("PUT", f"/{bucket}", {"versioning": ""}, body=document.encode())


@dataclass
class Upload:
    path: str
    upload_id: str
    parts: list[str] = field(default_factory=list)
    sizes: list[int] = field(default_factory=list)
    data: bytes = b""

    def complete(self, client: Client, headers: Fields) -> Response:
        document = f"<CompleteMultipartUpload>{''.join(self.parts)}</CompleteMultipartUpload>"
        return client.send("POST", self.path, {"uploadId": self.upload_id}, headers, document.encode())


@dataclass
class Source:
    """A version to copy."""

    path: str
    query: Fields
    size: int
    encryption: Encryption

    def boto(self) -> dict[str, Any]:
        version = {"VersionId": self.query["versionId"]} if self.query else {}
        key = {f"CopySource{name}": value for name, value in self.encryption.boto.items()}
        return {"CopySource": named(self.path) | version} | key

    def minio(self) -> dict[str, Any]:
        return {"version_id": self.query.get("versionId"), "ssec": self.encryption.minio}


class History:
    """The server may refuse any operation, as for a locked version or a checksum that its release lacks."""

    def __init__(self, seed: int, kinds: Collection[str] = KINDS) -> None:
        self.seed, self.prefix, self.random = seed, f"h{seed}", random.Random(seed)
        chosen = self.random.sample(sorted(kinds), min(len(kinds), BUCKETS_PER_HISTORY))
        self.buckets = {kind: f"{self.prefix}-{kind}" for kind in chosen}
        self.keys = self.random.sample(choices.KEYS, KEYS_PER_HISTORY)
        # The path and version id of everything that was ever written.
        self.written: list[tuple[str, str]] = []
        self.unfinished: list[Upload] = []
        self.accepted: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()
        # What was done, for the reader of a failure.
        self.log: list[str] = []

    def create_buckets(self, server: Server) -> None:
        client = server.client()
        for kind, bucket in self.buckets.items():
            client.send("PUT", f"/{bucket}", headers={"x-amz-bucket-object-lock-enabled": str(kind == "locked").lower()}).ok()
            if kind == "versioned" or (kind == "encrypted" and self.chance(0.5)):
                set_versioning(client, bucket, "Enabled").ok()
            if kind == "encrypted":
                kms = f"<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>{MASTER_KEY}</KMSMasterKeyID>"
                document = self.random.choice(["<SSEAlgorithm>AES256</SSEAlgorithm>", kms])
                for tag in ["ApplyServerSideEncryptionByDefault", "Rule", "ServerSideEncryptionConfiguration"]:
                    document = f"<{tag}>{document}</{tag}>"
                client.send("PUT", f"/{bucket}", {"encryption": ""}, body=document.encode()).ok()
            if kind == "locked" and self.chance(0.3):
                retention = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>30</Days></DefaultRetention></Rule>"
                document = f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{retention}</ObjectLockConfiguration>"
                client.send("PUT", f"/{bucket}", {"object-lock": ""}, body=document.encode()).ok()

    def run(self, servers: list[Server], count: int, without: Collection[str] = ()) -> None:
        weights: dict[Callable[[Server], None], int] = {
            self.put: 14, self.put_boto: 8, self.put_minio: 4, self.put_backdated: 4, self.upload_fileobj: 5, self.post_form: 2,
            self.multipart: 6, self.tar: 4, self.copy: 8, self.copy_boto: 8, self.copy_minio: 2, self.copy_managed: 4,
            self.copy_onto_itself: 6, self.copy_parts: 3, self.compose: 1, self.delete: 6, self.delete_version: 4,
            self.delete_several: 2, self.tag: 5,
            self.protect: 6 * ("locked" in self.buckets), self.toggle_versioning: 8 * ("toggled" in self.buckets),
        }
        weights = {operation: weight for operation, weight in weights.items() if operation.__name__ not in without}
        for operation in self.random.choices(list(weights), list(weights.values()), k=count):
            self.attempt(operation, servers[int(self.random.random() * len(servers))])

    def attempt(self, operation: Callable[[Server], None], server: Server) -> None:
        self.log.append(operation.__name__)
        try:
            operation(server)
        # minio-py raises ValueError for a response that it cannot parse.
        except (Refused, ClientError, BotoCoreError, MinioException, ValueError) as error:
            self.note("refused:", error)
            self.refused[operation.__name__] += 1
        else:
            self.accepted[operation.__name__] += 1

    def note(self, *details: object) -> None:
        self.log[-1] += "".join(f" {detail}" for detail in details)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def path(self, folders: bool = False) -> str:
        keys = [key for key in self.keys if folders or not key.endswith("/")]
        return f"/{self.random.choice(list(self.buckets.values()))}/{self.random.choice(keys)}"

    def version(self, prefix: str = "/") -> tuple[str, Fields]:
        """Often a recent one, which gives copies of copies."""
        candidates = [entry for entry in self.written if entry[0].startswith(prefix)]
        if not candidates:
            raise Refused("nothing was written yet")
        path, version = self.random.choice(candidates[-2:] if self.chance(0.4) else candidates)
        self.note(path, version)
        return path, {"versionId": version}

    def source(self, server: Server) -> Source:
        path, query = self.version()
        query = self.random.choice([query, {}])
        encryption = SSE_C if server.client().send("HEAD", path, query).status == 400 else PLAIN
        head = accepted(server.client().send("HEAD", path, query, encryption.headers))
        if path.endswith("/"):
            raise Refused("the source is a folder")
        return Source(path, query, int(head.headers["content-length"]), encryption)

    def data(self, size: int | None = None) -> bytes:
        """Compressible, but without a period that would hide a misplaced shard."""
        size = self.random.choice(SIZES) if size is None else size
        self.note(size, "bytes")
        return b"".join(self.random.randbytes(1021) * 4 for _ in range(size // 4084 + 1))[:size]

    def encryption(self) -> Encryption:
        return self.random.choice(ENCRYPTIONS)

    def headers(self, path: str) -> Fields:
        headers = {name: self.random.choice(values) for name, values in choices.HEADERS.items() if self.chance(0.15)}
        if split(path)[0] == self.buckets.get("locked"):
            if self.chance(0.5):
                headers["x-amz-object-lock-mode"] = self.random.choice(["GOVERNANCE", "COMPLIANCE"])
                headers["x-amz-object-lock-retain-until-date"] = self.random.choice(["2090-01-02T03:04:05Z", "2090-01-02T03:04:05.678Z"])
            if self.chance(0.2):
                headers["x-amz-object-lock-legal-hold"] = self.random.choice(["ON", "OFF"])
        return headers

    def arguments(self) -> dict[str, Any]:
        """For boto3. Without an algorithm, it chooses one."""
        arguments = {name: value for name, value in choices.BOTO_ARGUMENTS.items() if self.chance(0.15)}
        if self.chance(0.4):
            arguments["ChecksumAlgorithm"] = self.random.choice(list(CHECKSUMS))
        arguments |= self.encryption().boto
        self.note({name: value for name, value in arguments.items() if name != "SSECustomerKey"})
        return arguments

    def wrote(self, path: str, version: str | None) -> None:
        self.note("->", path, version)
        self.written.append((path, version or "null"))

    def send(self, server: Server, path: str, headers: Fields, body: bytes = b"") -> None:
        self.note(headers)
        self.wrote(path, accepted(server.client().send("PUT", path, {}, headers, body)).headers.get("x-amz-version-id"))

    def discover(self, server: Server, path: str) -> None:
        """Finds the versions that an operation wrote without returning their ids."""
        bucket, key = split(path)
        key = key.lstrip("/")
        listed = server.client().send("GET", f"/{bucket}", {"versions": "", "prefix": key, "encoding-type": "url"}).ok().xml()
        known = {version for written, version in self.written if written == path}
        for entry in listed:
            version = entry.findtext("VersionId")
            if unquote_plus(entry.findtext("Key", "")) == key and version not in known:
                self.wrote(path, version)
        self.note("at", path)

    def put(self, server: Server) -> None:
        path = self.path(folders=True)
        if path.endswith("/"):
            self.send(server, path, {})
            return
        data = self.data(choices.THRESHOLD + 1 if self.chance(0.02) else None)
        headers = self.headers(path) | self.encryption().headers
        if checksum := self.random.choice(["", "", "", *CHECKSUMS]):
            headers[f"x-amz-checksum-{checksum.lower()}"] = b64(CHECKSUMS[checksum](data))
        self.send(server, path, headers, data)

    def put_backdated(self, server: Server) -> None:
        """As a migration tool does. Times repeat, and some differ by less than a millisecond."""
        path = self.path()
        for _ in range(self.random.randint(1, 3)):
            time = self.random.choice(["2021-03-04T05:06:07Z", "2021-03-04T05:06:07.0001Z", "2022-01-01T00:00:00.5Z"])
            self.send(server, path, {"x-minio-source-mtime": time}, self.data(self.random.randrange(200)))

    def put_boto(self, server: Server) -> None:
        path = self.path()
        self.wrote(path, server.boto().put_object(**named(path), Body=self.data(), **self.arguments()).get("VersionId"))

    def put_minio(self, server: Server) -> None:
        path, data = self.path(), self.data(choices.PART_SIZE_MIN + 1000 if self.chance(LARGE) else None)
        result = server.minio().put_object(*split(path), io.BytesIO(data), len(data), sse=self.encryption().minio)
        self.wrote(path, result.version_id)

    def upload_fileobj(self, server: Server) -> None:
        path = self.path()
        data = self.data(choices.THRESHOLD + self.random.choice(SIZES) if self.chance(2 * LARGE) else None)
        server.boto().upload_fileobj(io.BytesIO(data), *split(path), self.arguments())
        self.discover(server, path)

    def post_form(self, server: Server) -> None:
        path = self.path()
        fields = {"Content-Type": "text/plain", "x-amz-meta-note": self.random.choice(["form", "Größe"])}
        form = server.boto().generate_presigned_post(*split(path), dict(fields), [{name: value} for name, value in fields.items()])
        start = '--boundary\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n'
        text = "".join(f"{start.format(name, '')}{value}\r\n" for name, value in form["fields"].items())
        body = (text + start.format("file", '; filename="a"')).encode() + self.data() + b"\r\n--boundary--\r\n"
        headers = {"content-type": "multipart/form-data; boundary=boundary"}
        response = accepted(server.client("", "").send("POST", f"/{split(path)[0]}", {}, headers, body))
        self.wrote(path, response.headers.get("x-amz-version-id"))

    def tar(self, server: Server) -> None:
        """Each member gets the time that the archive gives it, so a second upload has equal times."""
        bucket = split(self.path())[0]
        keys = sorted({split(self.path())[1].lstrip("/") for _ in range(2)})
        for _ in range(self.random.randint(1, 3)):
            archive = io.BytesIO()
            with tarfile.open(fileobj=archive, mode="w") as tar:
                for key in keys:
                    member, data = tarfile.TarInfo(key), self.data(self.random.choice(SIZES[:7]))
                    member.size, member.mtime = len(data), 1_700_000_000
                    tar.addfile(member, io.BytesIO(data))
            headers = {"x-amz-meta-snowball-auto-extract": "true"}
            accepted(server.client().send("PUT", f"/{bucket}/archive.tar", {}, headers, archive.getvalue()))
            for key in keys:
                self.discover(server, f"/{bucket}/{key}")

    def start_upload(self, client: Client, path: str, encryption: Encryption, checksum: str, kind: Fields) -> Upload:
        headers = self.headers(path) | encryption.headers | kind | ({"x-amz-checksum-algorithm": checksum} if checksum else {})
        numbers = self.random.choice([[1, 2], [2, 7]] if self.chance(2 * LARGE) else [[1], [1], [3]])
        self.note(headers, "parts", numbers)
        upload = Upload(path, accepted(client.send("POST", path, {"uploads": ""}, headers)).xml().findtext("UploadId", ""))
        for number in numbers:
            data = self.data(self.random.choice(SIZES) + (choices.PART_SIZE_MIN if number != numbers[-1] else 0))
            headers, element = dict(encryption.headers) if encryption is SSE_C else {}, ""
            if checksum:
                headers[f"x-amz-checksum-{checksum.lower()}"] = value = b64(CHECKSUMS[checksum](data))
                element = f"<Checksum{checksum}>{value}</Checksum{checksum}>"
            query = {"uploadId": upload.upload_id, "partNumber": str(number)}
            etag = accepted(client.send("PUT", path, query, headers, data)).headers["etag"]
            upload.parts.append(f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>{element}</Part>")
            upload.sizes.append(len(data))
            upload.data += data
        return upload

    def multipart(self, server: Server) -> None:
        path, encryption, checksum = self.path(), self.encryption(), self.random.choice(["", "", *CHECKSUMS])
        is_full = checksum == "CRC64NVME" or (checksum.startswith("CRC") and self.chance(0.5))
        headers = {"x-amz-checksum-type": "FULL_OBJECT"} if is_full else {}
        upload = self.start_upload(server.client(), path, encryption, checksum, headers)
        if is_full:
            headers[f"x-amz-checksum-{checksum.lower()}"] = b64(CHECKSUMS[checksum](upload.data))
        response = accepted(upload.complete(server.client(), headers | (encryption.headers if encryption is SSE_C else {})))
        self.wrote(path, response.headers.get("x-amz-version-id"))

    def leave_upload(self, server: Server) -> None:
        """SSE-C is left out, because such uploads cannot be carried over."""
        path = f"/{split(self.path())[0]}/unfinished{self.random.choice(['', '.log'])}"
        encryption = self.random.choice([encryption for encryption in ENCRYPTIONS if encryption is not SSE_C])
        checksum = self.random.choice(["", "CRC32", "SHA256"])
        self.unfinished.append(self.start_upload(server.client(), path, encryption, checksum, {}))

    def copy_headers(self, source: Source) -> Fields:
        headers = {"x-amz-copy-source": quote(source.path) + (f"?{urlencode(source.query)}" if source.query else "")}
        return headers | {name.replace("x-amz-", "x-amz-copy-source-"): value for name, value in source.encryption.headers.items()}

    def copy(self, server: Server) -> None:
        headers, path = self.copy_headers(self.source(server)) | self.encryption().headers, self.path()
        if self.chance(0.5):
            headers |= self.headers(path) | {"x-amz-metadata-directive": "REPLACE", "x-amz-tagging-directive": "REPLACE"}
        self.send(server, path, headers)

    def copy_onto_itself(self, server: Server) -> None:
        """Changes the metadata, and sometimes the encryption."""
        source = self.source(server)
        headers = self.copy_headers(source) | self.headers(source.path) | {"x-amz-metadata-directive": "REPLACE"}
        self.send(server, source.path, headers | (self.encryption() if self.chance(0.4) else source.encryption).headers)

    def copy_boto(self, server: Server) -> None:
        source, path = self.source(server), self.path()
        arguments = self.arguments() if self.chance(0.5) else {}
        self.wrote(path, server.boto().copy_object(**named(path), **source.boto(), **arguments).get("VersionId"))

    def copy_managed(self, server: Server) -> None:
        arguments, path = self.source(server).boto(), self.path()
        server.boto().copy(arguments.pop("CopySource"), *split(path), arguments | self.encryption().boto)
        self.discover(server, path)

    def copy_minio(self, server: Server) -> None:
        source, path = self.source(server), self.path()
        origin = CopySource(*split(source.path), **source.minio())
        self.wrote(path, server.minio().copy_object(*split(path), origin, sse=self.encryption().minio).version_id)

    def copy_parts(self, server: Server) -> None:
        source, path, encryption, boto = self.source(server), self.path(), self.encryption(), server.boto()
        upload = named(path) | {"UploadId": boto.create_multipart_upload(**named(path), **encryption.boto)["UploadId"]}
        spans: list[Fields] = [{}] if source.size >= choices.PART_SIZE_MIN else []
        spans.append({"CopySourceRange": f"bytes={source.size // 3}-{source.size // 2}"} if source.size else {})
        key, parts = encryption.boto if encryption is SSE_C else {}, []
        for number, span in enumerate(spans, 1):
            result = boto.upload_part_copy(**upload, PartNumber=number, **source.boto(), **span, **key)
            if "ETag" not in result.get("CopyPartResult", {}):
                raise Refused("the part's copy failed after status 200")
            parts.append({"PartNumber": number, "ETag": result["CopyPartResult"]["ETag"]})
        self.wrote(path, boto.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, **key).get("VersionId"))

    def compose(self, server: Server) -> None:
        source, path = self.source(server), self.path()
        if source.size < 2:
            raise Refused("the source has no range to copy")
        origin = ComposeSource(*split(source.path), **source.minio(), offset=1, length=source.size - 1)
        self.wrote(path, server.minio().compose_object(*split(path), [origin]).version_id)

    def delete(self, server: Server) -> None:
        path = self.version()[0]
        self.wrote(path, accepted(server.client().send("DELETE", path)).headers.get("x-amz-version-id"))

    def delete_version(self, server: Server) -> None:
        bypass = {"x-amz-bypass-governance-retention": "true"} if self.chance(0.3) else {}
        accepted(server.client().send("DELETE", *self.version(), bypass))

    def delete_several(self, server: Server) -> None:
        bucket = split(self.version()[0])[0]
        paths = sorted({self.version(f"/{bucket}/")[0] for _ in range(2)})
        result = server.boto().delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": split(path)[1]} for path in paths]})
        self.note(result.get("Errors", ""))
        for path in paths:
            self.discover(server, path)

    def tag(self, server: Server) -> None:
        path, query = self.version()
        if self.chance(0.25):
            accepted(server.client().send("DELETE", path, query | {"tagging": ""}))
            return
        tag = f"<Tag><Key>round</Key><Value>{self.random.choice(['1', 'a b', 'a+b', ''])}</Value></Tag>"
        accepted(server.client().send("PUT", path, query | {"tagging": ""}, body=f"<Tagging><TagSet>{tag}</TagSet></Tagging>".encode()))

    def protect(self, server: Server) -> None:
        path, query = self.version(f"/{self.buckets['locked']}/")
        until = f"<RetainUntilDate>{self.random.randrange(2091, 2099)}-01-01T00:00:00Z</RetainUntilDate>"
        name, document = self.random.choice([
            ("legal-hold", f"<LegalHold><Status>{self.random.choice(['ON', 'OFF'])}</Status></LegalHold>"),
            ("retention", f"<Retention><Mode>{self.random.choice(['GOVERNANCE', 'COMPLIANCE'])}</Mode>{until}</Retention>"),
            ("retention", "<Retention></Retention>"),
        ])
        self.note(document)
        headers = {"x-amz-bypass-governance-retention": "true"}
        accepted(server.client().send("PUT", path, query | {name: ""}, headers, document.encode()))

    def toggle_versioning(self, server: Server) -> None:
        status = self.random.choice(["Enabled", "Suspended"])
        self.note(status)
        accepted(set_versioning(server.client(), self.buckets["toggled"], status))
