"""Records a server's answer to every question about a history, in a form that can be compared."""

import http.client
import itertools
import random
import re
import xml.etree.ElementTree as ET
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qsl, unquote_plus

from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-not-found]
from choices import CHECKSUMS, PLAIN, SSE_C, Encryption
from client import Fields, Response, b64, sha256
from history import History, named, split
from minio.error import MinioException  # type: ignore[import-not-found]

from server import Server

# The fields of each answer, by question.
Answers = dict[str, Fields]

# These describe the server, its storage or the connection. All other headers are compared.
IGNORED_HEADERS = re.compile(
    "date|server|connection|vary|strict-transport-security|x-content-type-options|x-xss-protection|x-ratelimit-.*"
    "|x-amz-request-id|x-amz-id-2|x-minio-compressed"
)
# The status of a response that ended early, or that an SDK found to be corrupt.
BROKEN = "broken"
# The status of a listing that has more pages than any history can fill.
ENDLESS = "endless"
PAGES_MAX = 200


def text_of(value: str | None) -> str:
    """Times differ in their trailing zeros."""
    return re.sub(r"(:\d\d(\.\d*[1-9])?)\.?0*Z$", r"\1Z", value or "")


def leaves(element: ET.Element, path: str = "") -> Fields:
    """The non-empty texts of a document by path. Servers have their own owner ids, parities and page sizes."""
    found = {path: text_of(element.text)} if element.text and len(element) == 0 else {}
    for tag in {child.tag for child in element} - {"Owner", "Initiator", "Internal", "MaxParts", "NextPartNumberMarker"}:
        children = element.findall(tag)
        if tag == "Tag":
            children.sort(key=lambda child: child.findtext("Key", ""))
        for index, child in enumerate(children):
            found |= leaves(child, f"{path}/{tag}{index or ''}")
    return found


def failure(response: Response) -> Fields:
    if not response.status:
        return {"status": BROKEN}
    marker = {name: value for name, value in response.headers.items() if name == "x-amz-delete-marker"}
    return {"status": str(response.status), "code": response.xml().findtext("Code", "")} | marker


def has_wrong_checksum(response: Response) -> bool:
    """A checksum with a number of parts is not that of the body."""
    sent = ((response.headers.get(f"x-amz-checksum-{name.lower()}", "-"), compute) for name, compute in CHECKSUMS.items())
    return any("-" not in value and value != b64(compute(response.body)) for value, compute in sent)


class Recorder:
    """Asks the nodes in turn."""

    def __init__(self, servers: list[Server]) -> None:
        self.servers = itertools.cycle(servers)
        self.answers: Answers = {}

    def send(self, method: str, path: str, query: Fields, headers: Fields | None = None) -> Response:
        try:
            return next(self.servers).client().send(method, path, query, headers)
        except (http.client.HTTPException, ConnectionError):
            return Response(0, {}, b"")

    def read(self, method: str, path: str, query: Fields, headers: Fields, remark: str = "") -> Response:
        response = self.send(method, path, query, headers)
        fields = {name: text_of(value) for name, value in response.headers.items() if not IGNORED_HEADERS.fullmatch(name)}
        fields |= {"status": str(response.status), "body": sha256(response.body)}
        if method == "GET" and has_wrong_checksum(response):
            fields["wrong checksum"] = "true"
        self.answers[f"{method} {path} {query} {remark}"] = fields if 0 < response.status < 300 else failure(response)
        return response

    def document(self, path: str, query: Fields, headers: Fields | None = None) -> None:
        response = self.send("GET", path, query, headers)
        # A release that lacks GetObjectAttributes returns the object.
        if "attributes" in query and "etag" in response.headers:
            return
        is_found = 0 < response.status < 300
        self.answers[f"GET {path} {query}"] = leaves(response.xml()) | {"status": "200"} if is_found else failure(response)

    def through_sdk(self, question: str, call: Callable[[Server], Fields]) -> None:
        try:
            self.answers[question] = call(next(self.servers)) | {"status": "200"}
        except ClientError as error:
            self.answers[question] = {"status": str(error.response["ResponseMetadata"]["HTTPStatusCode"])}
        except MinioException as error:
            self.answers[question] = {"status": str(getattr(error, "status_code", None) or error.response.status)}
        except AttributeError as error:
            # botocore cannot parse a server error that has a checksum header.
            if "StreamingChecksumBody" not in str(error):
                raise
            self.answers[question] = {"status": "500"}
        except BotoCoreError:
            self.answers[question] = {"status": BROKEN}

    def version(self, path: str, query: Fields, is_locked: bool) -> None:
        """Reads the current version without an id once. A version that is named gets all questions."""
        encryption = SSE_C if self.read("HEAD", path, query, {}).status == 400 else PLAIN
        key = encryption.headers
        head = self.read("HEAD", path, query, key | {"x-amz-checksum-mode": "ENABLED"}, "with checksum")
        if head.status != 200:
            self.read("GET", path, query, key)
        elif not query:
            self.through_sdk(f"boto3 {path} {query}", lambda server: download(server, path, {}, encryption))
            self.through_sdk(f"minio-py {path} {query}", lambda server: stat(server, path, encryption))
        else:
            self.content(path, query, encryption, head)
            attributes = {"x-amz-object-attributes": "ETag,Checksum,ObjectParts,StorageClass,ObjectSize"}
            self.document(path, query | {"attributes": ""}, key | attributes)
            for name in ["tagging", "retention", "legal-hold"] if is_locked else ["tagging"]:
                self.document(path, query | {name: ""})

    def content(self, path: str, query: Fields, encryption: Encryption, head: Response) -> None:
        key = encryption.headers | {"x-amz-checksum-mode": "ENABLED"}
        version = {"VersionId": query["versionId"]}
        self.through_sdk(f"boto3 {path} {query}", lambda server: download(server, path, version, encryption))
        size = int(head.headers["content-length"])
        chance = random.Random(f"{path} {size}")
        first = chance.randrange(size + 1)
        for span in [f"{first}-{first + 70_000}", chance.choice(["-3", f"{size}-", "0-0"])]:
            self.read("GET", path, query, key | {"range": f"bytes={span}"}, span)
        # One more than the parts that the ETag counts.
        count = head.headers["etag"].strip('"').partition("-")[2]
        for number in range(1, int(count) + 2) if count else [chance.choice([1, 1, 2])]:
            self.read("GET", path, query | {"partNumber": str(number)}, key)

    def listing(self, bucket: str, query: Fields) -> None:
        """Joins all pages, because a server may end a page early."""
        found: Fields = {"status": "200"}
        position: Fields = {}
        question = f"LIST {bucket} {query}"
        self.answers[question] = found
        for _ in range(PAGES_MAX):
            response = self.send("GET", f"/{bucket}", query | position | {"encoding-type": "url"})
            if response.status != 200:
                self.answers[question] = failure(response)
                return
            page = response.xml()
            for entry in page:
                if entry.tag in ("Contents", "Version", "DeleteMarker", "CommonPrefixes"):
                    add_entry(found, entry)
            if page.findtext("IsTruncated") != "true":
                return
            position = next_page(page, query)
        self.answers[question] = {"status": ENDLESS}


def add_entry(listing: Fields, entry: ET.Element) -> None:
    name = unquote_plus(entry.findtext("Key") or entry.findtext("Prefix", ""))
    identity = f"{name} {entry.findtext('VersionId', '')}"
    members = {member: text for member, text in leaves(entry).items() if member not in ("/Key", "/Prefix")}
    if "/UserTags" in members:
        members["/UserTags"] = str(sorted(parse_qsl(members["/UserTags"], keep_blank_values=True)))
    if entry.tag == "DeleteMarker":
        # S3 defines no other members of a delete marker.
        members = {member: members.get(member, "") for member in ["/IsLatest", "/LastModified"]}
    order = "order of prefixes" if entry.tag == "CommonPrefixes" else "order of keys"
    # An entry that is listed again shows only in the order.
    if f"|{identity}|" not in f"{listing.get(order, '')}|":
        listing |= {f"{entry.tag} {identity} {member}": text for member, text in members.items()}
    listing[order] = f"{listing.get(order, '')}|{identity}"


def download(server: Server, path: str, version: Fields, encryption: Encryption) -> Fields:
    """boto3 validates the checksum that the server sends."""
    result: dict[str, Any] = server.boto().get_object(**named(path), **version, **encryption.boto)
    headers = result["ResponseMetadata"]["HTTPHeaders"]
    fields = {name: text_of(value) for name, value in headers.items() if not IGNORED_HEADERS.fullmatch(name)}
    return fields | {"body": sha256(result["Body"].read())}


def stat(server: Server, path: str, encryption: Encryption) -> Fields:
    found = server.minio().stat_object(*split(path), ssec=encryption.minio)
    return {name: str(getattr(found, name)) for name in ["etag", "size", "last_modified", "content_type", "version_id"]}


def next_page(page: ET.Element, query: Fields) -> Fields:
    if "list-type" in query:
        return {"continuation-token": page.findtext("NextContinuationToken", "")}
    if "versions" not in query:
        return {"marker": unquote_plus(page.findtext("NextMarker") or page.findtext("Contents[last()]/Key", ""))}
    version = page.findtext("NextVersionIdMarker")
    return {"key-marker": unquote_plus(page.findtext("NextKeyMarker", ""))} | ({"version-id-marker": version} if version else {})


def record(servers: list[Server], history: History) -> Answers:
    recorder, chance = Recorder(servers), random.Random(history.seed)
    kinds: list[Fields] = [{}, {"list-type": "2"}, {"versions": ""}]
    for bucket in history.buckets.values():
        for setting in ["versioning", "object-lock", "encryption"]:
            recorder.document(f"/{bucket}", {setting: ""})
        # MinIO's extension, which `mc` and minio-py use.
        recorder.listing(bucket, {"list-type": "2", "metadata": "true"})
        for kind in kinds:
            recorder.listing(bucket, kind | {"prefix": "", "delimiter": "", "max-keys": "1000"})
            for _ in range(3):
                key = chance.choice(history.keys)
                prefix = chance.choice(["", key[:1], key[: key.rfind("/") + 1], key])
                scope = {"prefix": prefix, "delimiter": chance.choice(["", "/", "/", "."]), "max-keys": chance.choice(["1000", "2"])}
                recorder.listing(bucket, kind | scope)
    for path in sorted({path for path, _ in history.written}):
        recorder.version(path, {}, is_locked=False)
    for path, version in sorted(set(history.written)):
        recorder.version(path, {"versionId": version}, split(path)[0] == history.buckets.get("locked"))
    for upload in history.unfinished:
        query = {"uploadId": upload.upload_id}
        recorder.document(upload.path, query)
        sizes = {f"/Part{index or ''}/Size": str(size) for index, size in enumerate(upload.sizes)}
        recorder.answers[f"sent GET {upload.path} {query}"] = sizes
    return recorder.answers
