"""The keys, sizes, metadata, encryption kinds and checksums that histories choose from, in each client's spelling."""

import hashlib
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from awscrt import checksums  # type: ignore[import-not-found]
from client import Fields, b64
from minio import sse  # type: ignore[import-not-found]

from server import MASTER_KEY

# No key is the directory of another, because MinIO does not list such keys. `.log` is compressed.
KEYS = [
    "a-b", "a.log", "a/b", "a/b.log", "a/c/d", "a/c/e.log", "a0", "A", "folder/", "folder/x", "empty/", "/a/b", "/slash.log",
    "sp ace/a+b=c&d.log", "straße/日本語", "%2F%41?#", "<'\">", "x/part.1", "x/xl.meta.log", "deep/1/2/3/4/5", "n" * 255,
]
KIB, MIB = 1 << 10, 1 << 20
SIZES = [0, 1, 100, 100, 5000, 5000, 16 * KIB, 64 * KIB, 64 * KIB + 1, 128 * KIB, 300_000, MIB, MIB + 1]
PART_SIZE_MIN = 5 * MIB
# From this size, boto3 uses a multipart upload, and a compressed object has an index.
THRESHOLD = 8 * MIB

CHECKSUMS: dict[str, Callable[[bytes], bytes]] = {
    "CRC32": lambda data: zlib.crc32(data).to_bytes(4, "big"),
    "CRC32C": lambda data: checksums.crc32c(data).to_bytes(4, "big"),
    "CRC64NVME": lambda data: checksums.crc64nvme(data).to_bytes(8, "big"),
    "SHA1": lambda data: hashlib.sha1(data).digest(),
    "SHA256": lambda data: hashlib.sha256(data).digest(),
}
HEADERS = {
    "content-type": ["application/x-compare", "text/x-log", "text/plain; charset=UTF-8"],
    "cache-control": ["max-age=60"],
    "content-disposition": ['attachment; filename="a b"', 'attachment; filename="Größe 日本.pdf"'],
    "content-encoding": ["identity", "br"],
    "content-language": ["de"],
    "expires": ["Thu, 01 Jan 2099 00:00:00 GMT", "2099-01-01T00:00:00Z", "0"],
    "x-amz-meta-note": ["a, b=c", "Größe 日本", "=?UTF-8?B?w6Q=?=", ""],
    "x-amz-meta-under_score.dot": ["1"],
    "x-minio-meta-note": ["other prefix", "é"],
    "x-amz-tagging": ["team=a%20b&sum=1%2B1", "empty="],
    "x-amz-storage-class": ["REDUCED_REDUNDANCY", "STANDARD"],
    "x-amz-website-redirect-location": ["/elsewhere"],
}
BOTO_ARGUMENTS: dict[str, Any] = {
    "ContentType": "image/png",
    "CacheControl": "no-cache",
    "Metadata": {"Mixed-Case": "Value", "empty": ""},
    "Tagging": "from=boto3",
    "StorageClass": "REDUCED_REDUNDANCY",
}


@dataclass(frozen=True)
class Encryption:
    headers: Fields
    boto: dict[str, Any]
    minio: Any


SSE = "x-amz-server-side-encryption"
KEY = bytes(range(32))
KMS_HEADERS = {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": MASTER_KEY}
KMS_ARGUMENTS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": MASTER_KEY}
CONTEXT = b64(b'{"team":"a"}')

PLAIN = Encryption({}, {}, None)
SSE_S3 = Encryption({SSE: "AES256"}, {"ServerSideEncryption": "AES256"}, sse.SseS3())
SSE_KMS = Encryption(KMS_HEADERS, KMS_ARGUMENTS, sse.SseKMS(MASTER_KEY, {}))
SSE_KMS_CONTEXT = Encryption(
    KMS_HEADERS | {f"{SSE}-context": CONTEXT},
    KMS_ARGUMENTS | {"SSEKMSEncryptionContext": CONTEXT},
    sse.SseKMS(MASTER_KEY, {"team": "a"}),
)
SSE_C = Encryption(
    {
        f"{SSE}-customer-algorithm": "AES256",
        f"{SSE}-customer-key": b64(KEY),
        f"{SSE}-customer-key-md5": b64(hashlib.md5(KEY).digest()),
    },
    {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": KEY},
    sse.SseCustomerKey(KEY),
)
ENCRYPTIONS = [PLAIN, PLAIN, PLAIN, PLAIN, SSE_S3, SSE_S3, SSE_KMS, SSE_KMS_CONTEXT, SSE_C]
