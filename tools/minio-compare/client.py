"""A small S3 client that returns responses as they are, errors included."""

import base64
import hashlib
import hmac
import http.client
import ssl
import time
import xml.etree.ElementTree as ET
from dataclasses import dataclass
from urllib.parse import quote

Fields = dict[str, str]


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


@dataclass
class Response:
    status: int
    headers: Fields
    body: bytes

    def xml(self) -> ET.Element:
        """The body, without namespaces."""
        root = ET.fromstring(self.body or b"<Empty/>")
        for element in root.iter():
            element.tag = element.tag.rpartition("}")[2]
        return root

    def ok(self) -> Response:
        if self.status >= 300:
            raise RuntimeError(f"status {self.status}: {self.body[:500]!r}")
        return self


class Client:
    """One connection to one node. Without a user, requests are not signed."""

    def __init__(self, address: str, tls: ssl.SSLContext, user: str, secret: str) -> None:
        self.host, self.user, self.secret = address, user, secret
        self.connection = http.client.HTTPSConnection(self.host, timeout=120, context=tls)
        self.last_used = 0.0

    def send(
        self, method: str, path: str, query: Fields | None = None, headers: Fields | None = None, body: bytes = b""
    ) -> Response:
        """Never retries, so that a failed request is noticed."""
        path = quote(path)
        encoded = "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted((query or {}).items()))
        # http.client sends each character of a header as one byte.
        signed = {name: value.encode().decode("latin-1") for name, value in (headers or {}).items()}
        if body:
            signed["content-md5"] = b64(hashlib.md5(body).digest())
        if self.user:
            signed = self.sign(f"{method}\n{path}\n{encoded}", signed, body)
        # Servers close idle connections.
        if time.monotonic() - self.last_used > 2:
            self.connection.close()
        self.last_used = 0.0
        self.connection.request(method, f"{path}?{encoded}".rstrip("?"), body, signed)
        reply = self.connection.getresponse()
        received = {name.lower(): ",".join(reply.headers.get_all(name, [])) for name in reply.headers}
        response = Response(reply.status, received, reply.read())
        self.last_used = time.monotonic()
        return response

    def sign(self, request: str, headers: Fields, body: bytes) -> Fields:
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), sha256(body)
        headers = headers | {"host": self.host, "x-amz-date": now, "x-amz-content-sha256": digest}
        names, scope = ";".join(sorted(headers)), f"{now[:8]}/us-east-1/s3/aws4_request"
        lines = "".join(f"{name}:{value}\n" for name, value in sorted(headers.items()))
        canonical = sha256(f"{request}\n{lines}\n{names}\n{digest}".encode("latin-1"))
        key = f"AWS4{self.secret}".encode()
        for text in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{canonical}"]:
            key = hmac.digest(key, text.encode(), "sha256")
        fields = f"Credential={self.user}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
        return headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}"}
