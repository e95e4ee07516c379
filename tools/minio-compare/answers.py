"""Records a server's answer to every question about a workload, in a form that can be compared."""

import itertools
import random
import re
import xml.etree.ElementTree as ET
from urllib.parse import unquote_plus

from client import Client, Fields, Response, sha256
from workload import BUCKETS, CUSTOMER_KEY, Workload

# The fields of each answer, by question.
Answers = dict[str, Fields]

HEADERS = re.compile(
    "content-.*|cache-control|expires|etag|last-modified|x-amz-(meta-.*|checksum-.*|object-lock-.*|server-side-.*"
    "|version-id|delete-marker|storage-class|tagging-count|mp-parts-count)"
)
LISTED = ["VersionId", "IsLatest", "LastModified"]
PAGES_MAX = 10_000


def text_of(value: str | None) -> str:
    """Times differ in their trailing zeros."""
    return re.sub(r"(:\d\d(\.\d*[1-9])?)\.?0*Z$", r"\1Z", value or "")


def leaves(element: ET.Element, path: str = "") -> Fields:
    """The non-empty texts of a document by path. Servers have their own owner ids and page sizes."""
    found = {path: text_of(element.text)} if element.text and len(element) == 0 else {}
    for tag in {child.tag for child in element} - {"Owner", "Initiator", "MaxParts", "NextPartNumberMarker"}:
        children = element.findall(tag)
        if tag == "Tag":
            children.sort(key=lambda child: child.findtext("Key", ""))
        for index, child in enumerate(children):
            found |= leaves(child, f"{path}/{tag}{index or ''}")
    return found


def failure(response: Response) -> Fields:
    return {"status": str(response.status), "code": response.xml().findtext("Code", "")}


class Recorder:
    def __init__(self, clients: list[Client]) -> None:
        self.clients = itertools.cycle(clients)
        self.answers: Answers = {}

    def read(self, method: str, path: str, query: Fields, headers: Fields) -> Response:
        response = next(self.clients).send(method, path, query, headers)
        fields = {name: text_of(value) for name, value in response.headers.items() if HEADERS.fullmatch(name)}
        fields |= {"status": str(response.status), "body": sha256(response.body)}
        question = f"{method} {path} {query} {headers.get('range', '')}"
        self.answers[question] = fields if response.status < 300 else failure(response)
        return response

    def document(self, path: str, query: Fields, headers: Fields | None = None) -> None:
        response = next(self.clients).send("GET", path, query, headers)
        self.answers[f"GET {path} {query}"] = leaves(response.xml()) if response.status < 300 else failure(response)

    def version(self, path: str, query: Fields) -> None:
        key = CUSTOMER_KEY if next(self.clients).send("HEAD", path, query).status == 400 else {}
        head = self.read("HEAD", path, query, key | {"x-amz-checksum-mode": "ENABLED"})
        self.read("GET", path, query, key)
        if head.status != 200 or not query:
            return
        if size := int(head.headers["content-length"]):
            first = random.Random(f"{path} {size}").randrange(size)
            for span in [f"{first}-{first + 70_000}", "-3", f"{size}-"]:
                self.read("GET", path, query, key | {"range": f"bytes={span}"})
            for number in range(int(head.headers["etag"].strip('"').partition("-")[2] or 1)):
                self.read("GET", path, query | {"partNumber": str(number + 1)}, key)
        attributes = {"x-amz-object-attributes": "ETag,Checksum,ObjectParts,StorageClass,ObjectSize"}
        self.document(path, query | {"attributes": ""}, key | attributes)
        for name in ["tagging", "retention", "legal-hold"] if path.startswith("/locked/") else ["tagging"]:
            self.document(path, query | {name: ""})

    def listing(self, bucket: str, query: Fields) -> None:
        """Joins all pages, because a server may end a page early."""
        found: Fields = {}
        position: Fields = {}
        self.answers[f"LIST {bucket} {query}"] = found
        for _ in range(PAGES_MAX):
            page = next(self.clients).send("GET", f"/{bucket}", query | position | {"encoding-type": "url"}).ok().xml()
            for entry in page:
                if entry.tag not in ("Contents", "Version", "DeleteMarker", "CommonPrefixes"):
                    continue
                name = unquote_plus(entry.findtext("Key") or entry.findtext("Prefix", ""))
                members = LISTED if entry.tag == "DeleteMarker" else [*LISTED, "ETag", "Size", "StorageClass"]
                identity = f"{name} {entry.findtext('VersionId', '')}"
                found[f"{entry.tag} {identity}"] = " ".join(text_of(entry.findtext(member)) for member in members)
                found[f"order of {entry.tag}"] = f"{found.get(f'order of {entry.tag}', '')}|{identity}"
            if page.findtext("IsTruncated") != "true":
                return
            position = next_page(page, query)
        raise RuntimeError(f"the listing of {bucket} with {query} does not end")


def next_page(page: ET.Element, query: Fields) -> Fields:
    if "list-type" in query:
        return {"continuation-token": page.findtext("NextContinuationToken", "")}
    if "versions" not in query:
        return {"marker": unquote_plus(page.findtext("NextMarker") or page.findtext("Contents[last()]/Key", ""))}
    version = page.findtext("NextVersionIdMarker")
    return {"key-marker": unquote_plus(page.findtext("NextKeyMarker", ""))} | ({"version-id-marker": version} if version else {})


def record(clients: list[Client], workload: Workload) -> Answers:
    recorder = Recorder(clients)
    recorder.document("/", {})
    kinds: list[Fields] = [{}, {"list-type": "2"}, {"versions": ""}]
    scopes = [("", ""), ("", "/"), ("a", "/"), ("a/", "/"), ("a/c", ""), ("", ".")]
    for bucket in BUCKETS:
        for setting in ["versioning", "object-lock", "encryption"]:
            recorder.document(f"/{bucket}", {setting: ""})
        for kind, (prefix, delimiter), size in itertools.product(kinds, scopes, ["1000", "3"]):
            recorder.listing(bucket, kind | {"prefix": prefix, "delimiter": delimiter, "max-keys": size})
    for path in sorted({path for path, _ in workload.written}):
        recorder.version(path, {})
    for path, version in sorted(set(workload.written)):
        recorder.version(path, {"versionId": version})
    for upload in workload.unfinished:
        recorder.document(upload.path, {"uploadId": upload.upload_id})
    return recorder.answers
