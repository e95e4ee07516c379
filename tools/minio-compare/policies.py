"""Installs random policies in MinIO, and records a server's decisions for root, users and strangers.

Requests that would change an object are built to fail, or to have no effect, once they are authorised.
"""

import json
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import minio  # type: ignore[import-not-found]
from answers import Answers
from client import Client, Fields, Response

from server import REGION, Server

Document = dict[str, Any]

SECRET = "secret-of-all"
REQUESTS = 260
# In the order of `Access.callers`.
CALLER_WEIGHTS = [1, 8, 4, 4, 4, 3]
SESSION_POLICY_BYTES = 2000
NO_VERSION = "00000000-0000-4000-8000-000000000000"
TAGS = {"private/report": ("class", "secret"), "public/photo": ("class", "open")}
OBJECT_ACTIONS = [
    *["GetObject", "PutObject", "DeleteObject"] * 3,
    *["GetObjectVersion", "DeleteObjectVersion"] * 2,
    *["GetObjectTagging", "PutObjectTagging", "DeleteObjectTagging", "GetObjectVersionTagging"],
    *["PutObjectVersionTagging", "DeleteObjectVersionTagging", "GetObjectRetention", "PutObjectRetention"],
    *["PutObjectLegalHold", "AbortMultipartUpload", "ListMultipartUploadParts", "GetObject*", "*Object"],
]
BUCKET_ACTIONS = [
    *["ListBucket"] * 3,
    *["ListBucketVersions", "ListBucketMultipartUploads", "GetBucketLocation", "GetBucketPolicy", "HeadBucket"],
    *["GetBucketTagging", "ListAllMyBuckets", "List*", "GetBucket*"],
]
KEY_PATTERNS = ["*", "*", "*", "public/*", "private/*", "home/${aws:username}/*", "home/${aws:username}*", "*t"]
STRING_OPERATORS = ["StringEquals", "StringNotEquals", "StringLike", "StringNotLike", "StringNotEqualsIgnoreCase"]
STRING_VALUES = {
    "aws:Referer": ["", "https://example.test/", "https://*"],
    "aws:UserAgent": ["", "agent", "*"],
    "aws:username": ["", "*one", "${aws:userid}"],
    "aws:principaltype": ["User", "AssumedRole", "Anonymous", "Account"],
    "aws:groups": ["*"],
    "ldap:username": ["*one", ""],
    "s3:authType": ["", "REST-HEADER"],
    "s3:signatureversion": ["", "AWS4-HMAC-SHA256"],
    "s3:versionid": ["", "null", "*-*"],
    "s3:prefix": ["", "public/", "home/${aws:username}/*"],
    "s3:delimiter": ["", "/"],
    "s3:x-amz-storage-class": ["STANDARD", "REDUCED_REDUNDANCY"],
    "s3:x-amz-metadata-directive": ["REPLACE"],
    "s3:object-lock-mode": ["", "GOVERNANCE"],
    "s3:object-lock-legal-hold": ["OFF"],
    "s3:RequestObjectTag/class": ["secret", "open"],
    "s3:RequestObjectTagKeys": ["class", "team"],
}
OTHER_CONDITIONS = [
    ("NumericLessThanEquals", "s3:max-keys", "10"),
    ("NumericNotEquals", "s3:max-keys", "5"),
    ("NumericGreaterThan", "s3:object-lock-remaining-retention-days", "30"),
    ("DateNotEquals", "s3:object-lock-retain-until-date", "2020-01-01T00:00:00Z"),
    ("DateGreaterThan", "aws:CurrentTime", "2020-01-01T00:00:00Z"),
    ("Bool", "aws:SecureTransport", "true"),
    ("Bool", "aws:SecureTransport", "false"),
    ("StringEquals", "s3:ExistingObjectTag/class", "open"),
]


@dataclass
class Probe:
    method: str
    key: str = ""
    query: Fields = field(default_factory=dict)
    headers: Fields = field(default_factory=dict)
    body: str = ""


def tagging(key: str) -> str:
    tag = "<Tag><Key>{}</Key><Value>{}</Value></Tag>".format(*TAGS[key]) if key in TAGS else ""
    return f"<Tagging><TagSet>{tag}</TagSet></Tagging>"


def decision(method: str, response: Response) -> Fields:
    """Only reads have a status worth comparing. A batch is refused as a whole or by its entry."""
    if response.status == 403 or (method == "POST" and b"<Code>AccessDenied<" in response.body):
        return {"decision": "denied"}
    return {"decision": f"allowed {response.status}" if method in ("GET", "HEAD") or response.status >= 500 else "allowed"}


class Access:
    def __init__(self, seed: int, prefix: str) -> None:
        self.seed, self.name = seed, f"{prefix}-acl"
        self.random = random.Random(f"policies {seed}")
        self.plain, self.locked = self.buckets = [f"{self.name}-plain", f"{self.name}-locked"]
        self.one, self.two, self.key = (f"{self.name}-{name}" for name in ["one", "two", "key"])
        self.keys = [*TAGS, "top", "folder/", f"home/{self.one}/file", f"home/{self.two}/file"]
        self.versions: dict[tuple[str, str], str] = {}
        # By bucket or policy name. The policy of an access key or a session has the name of its caller.
        self.documents: dict[str, Document] = {}

    def condition(self) -> Document:
        pick = self.random.choice
        if self.random.random() < 0.25:
            operator, key, value = pick(OTHER_CONDITIONS)
            return {operator: {key: value}}
        key = pick(list(STRING_VALUES))
        if self.random.random() < 0.15:
            return {"Null": {key: pick(["true", "false"])}}
        has_several = key.endswith(("Keys", "groups"))
        quantifier = pick(["ForAnyValue:", "ForAllValues:", *[""] * (0 if has_several else 6)])
        return {quantifier + pick(STRING_OPERATORS): {key: [pick(STRING_VALUES[key])]}}

    def statement(self, effect: str, bucket: str | None) -> Document:
        """Of the policy of `bucket`, or of an identity."""
        pick, chance = self.random.choice, self.random.random
        name = bucket or pick([*self.buckets, f"{self.name}-*", "*-plain"])
        # Releases differ in whether the first matches the key `folder/` in a bucket policy.
        patterns = ["folder", *KEY_PATTERNS] if bucket is None else KEY_PATTERNS
        actions, paths = pick(
            [
                (self.random.sample(OBJECT_ACTIONS, 3), [f"{name}/{pick(patterns)}"]),
                (self.random.sample(OBJECT_ACTIONS, 1), [f"{name}/{pick(KEY_PATTERNS)}"]),
                (self.random.sample(BUCKET_ACTIONS, 2), [name if bucket else pick([name, f"{name}/*", "*"])]),
                (["*"], [name, f"{name}/{pick(KEY_PATTERNS)}"]),
            ]
        )
        is_negated = chance() < 0.12
        if bucket and effect == "Allow" and not is_negated and chance() < 0.05:
            actions = [action.lower() for action in actions]
        statement: Document = {
            "Effect": effect,
            "NotAction" if is_negated else "Action": [f"s3:{action}" for action in actions],
            "NotResource" if chance() < 0.08 else "Resource": [f"arn:aws:s3:::{path}" for path in paths],
        }
        if bucket:
            statement["Principal"] = {"AWS": [pick(["*", "*", "*", "*", self.one])]}
        if chance() < 0.45:
            statement["Condition"] = self.condition()
        return statement

    def policy(self, bucket: str | None) -> Document:
        effects = ["Allow"] * self.random.randint(1, 4) + ["Deny"] * self.random.randint(0, 2)
        statements = [self.statement(effect, bucket) for effect in effects]
        if self.random.random() < 0.4:
            name = bucket or f"{self.name}-*"
            everything = {"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::{name}{end}" for end in ["", "/*"]]}
            statements.append(everything | ({"Principal": {"AWS": ["*"]}} if bucket else {}))
        return {"Version": "2012-10-17", "Statement": statements}

    def accepted(self, name: str, bucket: str | None, store: Callable[[Document], object]) -> Document:
        """The first random policy that MinIO stores. It refuses many pairs of action and condition key."""
        for _ in range(200):
            self.documents[name] = self.policy(bucket)
            text = json.dumps(self.documents[name])
            if name in (self.key, f"{self.name}-session") and ("NotAction" in text or len(text) > SESSION_POLICY_BYTES):
                # MinIO cannot embed it in credentials.
                continue
            try:
                store(self.documents[name])
            except (RuntimeError, minio.error.MinioAdminException):
                continue
            return self.documents[name]
        raise RuntimeError(f"MinIO accepts no policy for {name}")

    def install(self, server: Server) -> None:
        for bucket in self.buckets:
            self.install_bucket(server.client(), bucket)
        admin, group = server.admin(), f"{self.name}-group"

        def create(name: str) -> Document:
            return self.accepted(name, None, lambda document: admin.policy_add(name, policy=document))

        for user in [self.one, self.two]:
            admin.user_add(user, SECRET)
            create(user)
            admin.policy_set(user, user=user)
        admin.group_add(group, [self.two])
        create(group)
        admin.policy_set(group, group=group)
        # Creating these as named policies finds valid ones without an encrypted call for each attempt.
        for name in [self.key, f"{self.name}-session"]:
            create(name)
            admin.policy_remove(name)
        key = {"access_key": self.key, "secret_key": SECRET, "policy": self.documents[self.key]}
        credentials = minio.credentials.StaticProvider(self.two, SECRET)
        as_user = minio.MinioAdmin(endpoint=server.address, credentials=credentials, http_client=server.pool)
        try:
            self.random.choice([admin, as_user]).add_service_account(**key)
        except minio.error.MinioAdminException:
            # The user's policies deny it.
            admin.add_service_account(**key)

    def install_bucket(self, root: Client, bucket: str) -> None:
        root.send("PUT", f"/{bucket}", {}, {"x-amz-bucket-object-lock-enabled": "true"} if bucket == self.locked else {}).ok()
        for key in self.keys:
            headers = {"x-amz-tagging": "=".join(TAGS[key])} if key in TAGS else {}
            written = root.send("PUT", f"/{bucket}/{key}", {}, headers, b"" if key.endswith("/") else b"content").ok()
            self.versions[bucket, key] = written.headers.get("x-amz-version-id", "null")
        self.accepted(
            bucket, bucket, lambda document: root.send("PUT", f"/{bucket}", {"policy": ""}, {}, json.dumps(document).encode()).ok()
        )

    def bucket_probe(self, rng: random.Random) -> Probe:
        listing = {
            name: rng.choice(values)
            for name, values in [("prefix", ["", "public/", f"home/{self.one}/"]), ("delimiter", ["/"]), ("max-keys", ["5", "50"])]
            if rng.random() < 0.5
        }
        subresource = rng.choice(["location", "uploads", "policy", "acl", "tagging", "versioning", "logging"])
        queries = [listing, listing | {"list-type": "2"}, listing | {"versions": ""}, {subresource: ""}]
        return rng.choice([Probe("HEAD"), *(Probe("GET", "", query) for query in queries)])

    def object_probe(self, rng: random.Random, bucket: str) -> Probe:
        key = rng.choice(self.keys)
        file = rng.choice([key for key in self.keys if not key.endswith("/")])
        untagged, absent = rng.choice(["top", self.keys[-1]]), rng.choice(["public/absent", "private/absent"])
        names_version = rng.random() < 0.5

        def version(key: str) -> Fields:
            return {"versionId": self.versions[bucket, key]} if names_version else {}

        choices = [("x-amz-tagging", rng.choice(["class=secret", "class=open&team=a"])), ("x-amz-storage-class", "STANDARD")]
        attributes = dict(choice for choice in choices if rng.random() < 0.3)
        source = f"/{bucket}/{file}" + "".join(f"?versionId={name}" for name in version(file).values())
        copying = {"x-amz-copy-source": source, "x-amz-copy-source-if-match": '"other"'}
        # A delete without a version would leave a marker in the bucket with versions.
        gone = {"versionId": NO_VERSION} if bucket == self.locked else {"versionId": "null"} if names_version else {}
        probes = [
            *[Probe(rng.choice(["GET", "HEAD"]), key, version(key))] * 3,
            Probe(rng.choice(["GET", "HEAD"]), absent),
            Probe("GET", file, {"tagging": ""} | version(file)),
            Probe("GET", file, {"acl": ""}),
            Probe("PUT", file, {"tagging": ""} | version(file), {}, tagging(file)),
            Probe("DELETE", untagged, {"tagging": ""} | version(untagged)),
            *[Probe("PUT", file, {}, attributes | {"x-amz-checksum-crc32": "AAAAAA=="}, "wrong checksum")] * 2,
            Probe("PUT", absent, {}, copying | rng.choice([{}, {"x-amz-metadata-directive": "REPLACE"}])),
            Probe(rng.choice(["GET", "DELETE"]), file, {"uploadId": "none"}),
            *[Probe("DELETE", absent, gone)] * 2,
        ]
        if bucket == self.locked:
            hold = "<LegalHold><Status>OFF</Status></LegalHold>"
            probes.append(Probe("PUT", file, {"legal-hold": ""} | version(file), {}, hold))
            probes.append(Probe("PUT", file, {"retention": ""} | version(file), {}, "<Retention></Retention>"))
        else:
            probes.append(Probe("POST", "", {"delete": ""}, {}, f"<Delete><Object><Key>{absent}</Key></Object></Delete>"))
        return rng.choice(probes)

    def survives_restart(self) -> bool:
        """After a restart, MinIO loads no identity if the policy of one has NotAction."""
        return not any("NotAction" in json.dumps(document) for name, document in self.documents.items() if name not in self.buckets)

    def callers(self, server: Server, with_users: bool) -> dict[str, tuple[Client, Fields]]:
        """Each with its headers, by the names of its policies. Each call begins a session."""
        callers: dict[str, tuple[Client, Fields]] = {"root": (server.client(), {}), "stranger": (server.client("", ""), {})}
        if not with_users:
            return callers
        session = minio.credentials.AssumeRoleProvider(
            sts_endpoint=server.url, access_key=self.one, secret_key=SECRET, policy=json.dumps(self.documents[f"{self.name}-session"]), region=REGION, http_client=server.pool
        ).retrieve()
        return callers | {
            self.one: (server.client(self.one, SECRET), {}),
            f"{self.two} {self.name}-group": (server.client(self.two, SECRET), {}),
            f"{self.key} {self.two} {self.name}-group": (server.client(self.key, SECRET), {}),
            f"{self.name}-session {self.one}": (
                server.client(session.access_key, session.secret_key),
                {"x-amz-security-token": session.session_token},
            ),
        }

    def record(self, server: Server, with_users: bool = True) -> Answers:
        rng, callers = random.Random(f"requests {self.seed}"), self.callers(server, with_users)
        answers: Answers = {}
        for name, (client, token) in callers.items():
            response = client.send("GET", "/", {}, token)
            listed = [bucket for bucket in self.buckets if f"<Name>{bucket}<".encode() in response.body]
            answers[f"ListBuckets as {name}"] = decision("GET", response) | {"buckets": " ".join(listed)}
        names = list(callers)
        for index in rng.choices(range(len(CALLER_WEIGHTS)), CALLER_WEIGHTS, k=REQUESTS):
            bucket = rng.choice(self.buckets)
            probe = self.bucket_probe(rng) if rng.random() < 0.3 else self.object_probe(rng, bucket)
            choices = [("referer", "https://example.test/"), ("user-agent", "agent"), ("x-forwarded-proto", "http")]
            headers = probe.headers | dict(choice for choice in choices if rng.random() < 0.3)
            if index >= len(names):
                continue
            name, path = names[index], f"/{bucket}/{probe.key}" if probe.key else f"/{bucket}"
            client, token = callers[name]
            response = client.send(probe.method, path, probe.query, headers | token, probe.body.encode())
            if response.status >= 300 and probe.key and (probe.body or probe.method == "GET"):
                # MinIO drops the connection without notice after it has refused an object's GET, or left a body unread.
                client.connection.close()
            question = f"{probe.method} {bucket} /{probe.key} {probe.query} {headers} {probe.body} as {name}"
            answers[question] = decision(probe.method, response)
        return answers
