"""Compares answers field by field, and recognises the faults of MinIO that Basalt does not repeat."""

import ast
import hashlib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime

from answers import BROKEN, ENDLESS, Answers
from client import Fields


@dataclass
class Difference:
    question: str
    name: str
    text: str
    # The fault of MinIO that explains it.
    known: str | None


def differences(expected: Answers, found: Answers) -> Iterator[Difference]:
    """A question that only one side has follows from a difference in an earlier answer, or is newer than MinIO's release."""
    for question in sorted(expected.keys() & found.keys()):
        minio, basalt = expected[question], found[question]
        names = ["status"] if minio.get("status") != basalt.get("status") else sorted(minio | basalt)
        for name in names:
            if minio.get(name) != basalt.get(name):
                text = f"{question}: {name} was {minio.get(name)!r}, is {basalt.get(name)!r}"
                yield Difference(question, name, text, known_fault(Change(question, name, expected, found)))


@dataclass
class Change:
    """One field that differs, with all answers of MinIO and of Basalt."""

    question: str
    name: str
    expected: Answers
    found: Answers

    @property
    def basalt(self) -> Fields:
        return self.found[self.question]

    @property
    def minio(self) -> Fields:
        return self.expected[self.question]

    @property
    def values(self) -> tuple[str | None, str | None]:
        return self.minio.get(self.name), self.basalt.get(self.name)

    def subject(self) -> tuple[str, Fields]:
        """The path and version that the field describes."""
        kind, target, query = parse(self.question)
        if kind != "LIST":
            return target, {name: value for name, value in query.items() if name == "versionId"}
        entry = re.fullmatch(r"\w+ (.*) (\S*) /\S+", self.name)
        return (f"/{target}/{entry[1]}", {"versionId": entry[2]} if entry[2] else {}) if entry else ("", {})

    def related(self, answers: Answers, kind: str, remark: str = "", **more: str) -> Fields:
        """A key may have been asked for only with its leading slash."""
        path, query = self.subject()
        paths = [path, re.sub("^(/[^/]+)", r"\1/", path)]
        return next(filter(None, (answers.get(f"{kind} {one} {query | more}{remark}") for one in paths)), {})


def parse(question: str) -> tuple[str, str, Fields]:
    found = re.fullmatch(r"(\S+) (.*?) (\{.*?\}).*", question)
    return (found[1], found[2], ast.literal_eval(found[3])) if found else ("", "", {})


def of_parts(attributes: Fields, member: str) -> list[int]:
    return sorted(int(value) for name, value in attributes.items() if re.fullmatch(rf"/ObjectParts/Part\d*/{member}", name))


def prefixes(listing: Fields) -> list[str]:
    return [entry.removesuffix(" ") for entry in listing.get("order of prefixes", "").split("|")[1:]]


def entries(listing: Fields) -> list[str]:
    return listing.get("order of keys", "").split("|")[1:]


def flat_listing(answers: Answers, question: str) -> Fields:
    """The listing of the same kind with all keys on one page."""
    return answers[re.sub("'prefix': .*", "'prefix': '', 'delimiter': '', 'max-keys': '1000'}", question)]


def all_versions(answers: Answers, bucket: str) -> Fields:
    return answers.get(f"LIST {bucket} { {'versions': '', 'prefix': '', 'delimiter': '', 'max-keys': '1000'} }", {})


def expected_entries(change: Change) -> list[str]:
    """The entries of the flat listing that have the question's prefix and no delimiter after it."""
    query = parse(change.question)[2]
    prefix, delimiter = query["prefix"], query["delimiter"]
    below = (entry for entry in dict.fromkeys(entries(flat_listing(change.expected, change.question))) if entry.startswith(prefix))
    return [entry for entry in below if not delimiter or delimiter not in entry.rpartition(" ")[0][len(prefix) :]]


def is_unreadable(change: Change) -> bool:
    """MinIO's GET fails, or has an error document as its body. Basalt may fail only where MinIO did."""
    is_read = parse(change.question)[0] in ("GET", "HEAD", "boto3", "minio-py")
    if is_read and change.name == "status" and change.minio["status"].startswith("5") and change.basalt["status"].startswith("2"):
        return True
    read = change.related(change.expected, "boto3")
    has_failed = read.get("status", "").startswith(("5", BROKEN)) or (read.get("status") == "200" and "etag" not in read)
    if change.name != "status":
        return has_failed
    status = change.basalt["status"]
    return has_failed and (status.startswith("2") or (status.startswith("5") and not change.minio["status"].startswith("2")))


def is_unreadable_without_key(change: Change) -> bool:
    """MinIO's HEAD fails before it notices the missing SSE-C key. Basalt asks for the key, and then serves what MinIO lists."""
    if not change.question.startswith("HEAD") or (change.name, *change.values) != ("status", "500", "400"):
        return False
    path, query = change.subject()
    _, bucket, key = path.split("/", 2)
    reads = [change.related(change.found, "HEAD", " with checksum"), change.related(change.found, "boto3")]
    entry = f"Version {key} {query.get('versionId') or reads[0].get('x-amz-version-id', 'null')}"
    size, etag = (all_versions(change.expected, bucket).get(f"{entry} {member}") for member in ["/Size", "/ETag"])
    wanted = {"status": "200", "content-length": size, "etag": etag, "x-amz-server-side-encryption-customer-algorithm": "AES256"}
    return size == "0" and all(wanted.items() <= read.items() for read in reads)


def is_tampered(read: Fields) -> bool:
    """MinIO sends the error XMinioObjectTampered with status 206."""
    return read.get("status") == "206" and "etag" not in read


def lists_all_that_was_read(change: Change) -> bool:
    """Whether Basalt's listing has each key or version in its scope for which MinIO answered a HEAD."""
    _, bucket, query = parse(change.question)
    prefix, delimiter = query.get("prefix", ""), query.get("delimiter", "")
    for question, head in change.expected.items():
        if question.startswith(f"HEAD /{bucket}/") and question.endswith(" with checksum") and head["status"] in ("200", "206"):
            _, path, asked = parse(question)
            key = path.split("/", 2)[2].lstrip("/")
            is_in_scope = key.startswith(prefix) and not (delimiter and delimiter in key[len(prefix) :])
            is_listed = f"{key} {asked.get('versionId', '')}" in entries(change.basalt)
            if is_in_scope and bool(asked) == ("versions" in query) and not is_listed:
                return False
    return True


def is_of_tampered(change: Change) -> bool:
    """Basalt describes such a version, and returns 503 for its data. MinIO lists no size for it, or fails the listing."""
    if change.question.startswith("LIST") and change.minio.get("code") == "XMinioObjectTampered":
        return change.values == ("206", "200") and lists_all_that_was_read(change)
    if not is_tampered(change.related(change.expected, "GET", " ")):
        return False
    if change.question.startswith("LIST"):
        return change.name.endswith("/Size") and change.values[0] in (None, "0")
    return is_tampered(change.minio) and change.values == ("206", "200" if change.question.startswith("HEAD") else "503")


def is_sealed(change: Change) -> bool:
    """MinIO refuses reads of a copy that inherited an SSE-KMS context. Basalt sends what MinIO's HEAD describes."""
    if change.name != "status" or change.minio["status"] != "400" or change.basalt["status"] not in ["200", "206", "416"]:
        return False
    head, read = change.related(change.expected, "HEAD", " with checksum"), change.related(change.found, "boto3")
    is_described = head.get("status") == "200" and all(head.get(name) == read.get(name) for name in ["content-length", "etag"])
    is_past_the_end = "'partNumber'" in change.question or change.question.rpartition(" ")[2].startswith(f"{head.get('content-length')}-")
    may_succeed = change.values[1] != "416" or is_past_the_end or head.get("content-length") == "0"
    return is_described and may_succeed and change.related(change.expected, "boto3").get("status") == "400"


def is_omitted(change: Change) -> bool:
    """A checksum that does not match its body is a difference of its own."""
    before, after = change.values
    is_checksum = re.search(r"^x-amz-checksum-|/Checksum\w+$", change.name)
    is_listed = re.search("/UserMetadata/(X-Amz-Server-Side-Encryption-(Aws-Kms-Key-Id|Context)|expires)$", change.name)
    is_marker = change.name == "x-amz-delete-marker" and "'tagging'" in change.question
    is_marker &= after == change.related(change.expected, "HEAD", " ").get(change.name)
    return before is None and bool(is_checksum or is_listed or is_marker or (change.name, after) == ("/ObjectSize", "0"))


def rule_of_older_release(change: Change, prediction: str | None) -> Fields:
    """The members of the lifecycle rule that an x-amz-expiration names. Empty for the later releases."""
    if change.name != "x-amz-expiration" or change.expected["release"]["date"] >= "2024-12":
        return {}
    rules = change.expected.get(f"GET /{change.subject()[0].split('/')[1]} {{'lifecycle': ''}}", {})
    starts = [name.removesuffix("ID") for name, value in rules.items() if name.endswith("/ID") and f'rule-id="{value}"' in str(prediction)]
    return {name.removeprefix(start): value for start in starts for name, value in rules.items() if name.startswith(start)}


def is_omitted_expiry(change: Change) -> bool:
    before, after = change.values
    return before is None and rule_of_older_release(change, after).get("Expiration/ExpiredObjectAllVersions") == "true"


def is_expiry_by_one_tag(change: Change) -> bool:
    rule = rule_of_older_release(change, change.values[0])
    wanted = {(rule.get(f"Filter/And/{tag}/Key"), rule.get(f"Filter/And/{tag}/Value")) for tag in ["Tag", "Tag1"]}
    tags = change.related(change.expected, "GET", tagging="")
    present = {(tags.get(f"/TagSet/{tag}/Key"), tags.get(f"/TagSet/{tag}/Value")) for tag in ["Tag", "Tag1"]}
    return "Filter/And/Tag1/Key" in rule and len(wanted & present) == 1 and f'rule-id="{rule["ID"]}"' not in str(change.values[1])


def is_of_damaged_copy(change: Change) -> bool:
    """MinIO lists such a version as empty, and serves its compressed bytes. Basalt lists the size that both serve."""
    path, query = change.subject()
    head = change.related(change.expected, "HEAD", " with checksum")
    if "x-amz-server-side-encryption-customer-algorithm" not in head or change.expected["release"]["date"] >= "2024-12":
        return False
    _, bucket, key = path.split("/", 2)
    listing = all_versions(change.expected, bucket)
    if change.name.endswith("/Size"):
        return change.values == ("0", head["content-length"])
    is_listed_empty = listing.get(f"Version {key} {query.get('versionId')} /Size") == "0" != head["content-length"]
    return (change.name, *change.values) == ("wrong checksum", None, "true") and is_listed_empty


def is_part_of_damaged_copy(change: Change) -> bool:
    """MinIO serves the compressed bytes of such a version, with the part sizes of the original."""
    first = change.related(change.expected, "GET", " ", partNumber="1")
    size = change.related(change.expected, "HEAD", " with checksum").get("content-length")
    if "'partNumber'" not in change.question or first.get("content-length") != size or change.expected["release"]["date"] >= "2024":
        return False
    numbers = range(1, int(first.get("x-amz-mp-parts-count", 1)) + 1)
    sizes = [int(change.related(change.found, "GET", " ", partNumber=str(number)).get("content-length", -1)) for number in numbers]
    is_divided = min(sizes) >= 0 and str(sum(sizes)) == size != str(sizes[0])
    return is_divided and change.name in ("status", "body", "content-length", "content-range") and change.basalt["status"] == "206"


def is_zero_date(change: Change) -> bool:
    return change.name.endswith("/UserMetadata/expires") and change.values == ("Mon, 01 Jan 0001 00:00:00 GMT", None)


def is_range_of_nothing(change: Change) -> bool:
    return change.values == ("206", "200") and change.minio.get("content-range") == "bytes 0--1/0"


def is_stored_size(change: Change) -> bool:
    if "'uploadId'" in change.question:
        # The probes of a policy also have an upload ID, but no parts.
        sent = change.expected.get(f"sent {change.question}", {})
        return change.values[1] is not None and change.values[1] == sent.get(change.name)
    is_part_size = change.name.startswith("/ObjectParts/") and change.name.endswith("/Size")
    size = int(change.minio.get("/ObjectSize", 0))
    return is_part_size and sum(of_parts(change.minio, "Size")) != sum(of_parts(change.basalt, "Size")) == size


def follows_from_gaps(change: Change) -> bool:
    numbers = of_parts(change.related(change.found, "GET", attributes=""), "PartNumber")
    is_of_part = "'partNumber'" in change.question and "checksum" in change.name and "wrong checksum" not in change.basalt
    has_gaps = numbers != list(range(1, len(numbers) + 1))
    return has_gaps and (is_of_part or (change.name, *change.values) == ("/ObjectParts/IsTruncated", "true", "false"))


def is_of_source_part(change: Change) -> bool:
    """Only a copy of a multipart object has a part's checksum beside an ETag without parts."""
    head = change.related(change.found, "HEAD", " with checksum")
    if change.values[1] is not None or "-" in head.get("etag", "-"):
        return False
    names = [name for name in change.minio if name.startswith("x-amz-checksum-") and "-" in head.get(name, "")]
    is_wrong = "wrong checksum" in change.minio and bool(names)
    return "'partNumber'" in change.question and is_wrong and change.name in [*names, "wrong checksum"]


def is_extra_entry(change: Change) -> bool:
    """Basalt has MinIO's entries once each, and those prefixes below which MinIO's listing without a delimiter has a key."""
    if change.values == (ENDLESS, "200"):
        return entries(change.basalt) == expected_entries(change)
    if change.name == "order of keys":
        before, after = (str(value).split("|") for value in change.values)
        return list(dict.fromkeys(before)) == after
    if change.name != "order of prefixes":
        return False
    is_listed = flat_listing(change.expected, change.question).get("code") != "XMinioObjectTampered"
    keys = entries(flat_listing(change.expected if is_listed else change.found, change.question))
    wanted = [prefix for prefix in dict.fromkeys(prefixes(change.minio)) if any(key.startswith(prefix) for key in keys)]
    return prefixes(change.basalt) == wanted


def is_misordered(change: Change) -> bool:
    """MinIO's listing contradicts its own times and HEAD. Basalt's must follow those."""
    kind, bucket, query = parse(change.question)
    if kind != "LIST" or change.expected["release"]["date"] >= "2024-12":
        return False
    versions = all_versions(change.expected, bucket)

    def position(entry: str) -> tuple[str, float]:
        time = versions.get(f"Version {entry} /LastModified") or versions[f"DeleteMarker {entry} /LastModified"]
        return entry.rpartition(" ")[0], -datetime.fromisoformat(time).timestamp()

    if change.name == "order of keys":
        listed = entries(change.minio)
        return "versions" in query and set(listed) <= set(entries(versions)) and entries(change.basalt) == sorted(listed, key=position)
    field = re.fullmatch(r"(\w+) (.*) (\S*) (/\S+)", change.name)
    if not field:
        return False
    tag, key, _, member = field.groups()
    head = change.expected.get(f"HEAD /{bucket}/{key} {{}} with checksum", {})
    current = head.get("x-amz-version-id")
    if versions.get(f"Version {key} {current} /IsLatest") != "false":
        return False
    if tag != "Contents":
        pattern = rf"\w+ {re.escape(key)} \S* /IsLatest"
        latest = [name for name, value in change.basalt.items() if value == "true" and re.fullmatch(pattern, name)]
        return member == "/IsLatest" and change.values[1] in ("true", "false") and latest == [f"Version {key} {current} /IsLatest"]
    members = ["/ETag", "/LastModified", "/Size", "/StorageClass"]
    if any(change.basalt.get(f"Contents {key}  {name}") != versions.get(f"Version {key} {current} {name}") for name in members):
        return False
    if member.startswith("/UserMetadata/"):
        return change.values[1] == head.get(member.removeprefix("/UserMetadata/").lower())
    return member in members


def is_upload_class(change: Change) -> bool:
    return "'uploadId'" in change.question and change.values == ("STANDARD", "REDUCED_REDUNDANCY")


def is_folder_etag(change: Change) -> bool:
    before, after = (str(value).strip('"') for value in change.values)
    is_etag = change.name.lower().endswith("etag") and change.subject()[0].endswith("/")
    return is_etag and after in (hashlib.md5().hexdigest(), before[-32:]) and before.startswith("20000f00")


# docs/reference/minio-takeover.md sums them up.
FAULTS: dict[str, Callable[[Change], bool]] = {
    "MinIO cannot read a version that it wrote": is_unreadable,
    "MinIO cannot describe an SSE-C version that it wrote": is_unreadable_without_key,
    "MinIO reports that a version which it wrote was tampered with": is_of_tampered,
    "MinIO cannot unseal the key of a version that it wrote": is_sealed,
    "MinIO omits a checksum, its type, a listed object's SSE-KMS key or expires, a size of 0, or that it refuses tags for a delete marker": is_omitted,
    "older releases of MinIO do not predict the expiry by a rule with ExpiredObjectAllVersions": is_omitted_expiry,
    "older releases of MinIO apply a rule with several tags to an object that has one of them": is_expiry_by_one_tag,
    "MinIO 2024-02 can damage a compressed SSE-C object by a copy onto itself": is_of_damaged_copy,
    "MinIO 2023-08 can damage a compressed multipart object by a copy onto itself": is_part_of_damaged_copy,
    "MinIO lists the year 1 as the expires of an object that has none": is_zero_date,
    "MinIO answers a suffix range of an empty object with an invalid Content-Range": is_range_of_nothing,
    "MinIO reports the stored sizes of compressed and encrypted parts": is_stored_size,
    "if part numbers have gaps, MinIO sends the checksum of another part and never ends the list of parts": follows_from_gaps,
    "MinIO sends part 1 of a multipart object's copy with the checksum of the source's first part": is_of_source_part,
    "MinIO lists an entry twice or without end, or lists a prefix whose keys are all deleted": is_extra_entry,
    "older releases of MinIO can list versions out of order, and another one as current than they serve": is_misordered,
    "MinIO reports every unfinished upload as STANDARD": is_upload_class,
    "MinIO does not decrypt the ETag of an encrypted folder": is_folder_etag,
}


def known_fault(change: Change) -> str | None:
    return next((fault for fault, explains in FAULTS.items() if explains(change)), None)
