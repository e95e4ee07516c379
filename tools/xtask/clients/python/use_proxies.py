"""Tests S3, the admin API and the console through the manual's nginx and HAProxy configurations.

usage: use_proxies.py BASALT_PROGRAM

Creates its clusters below the current directory. Prints a PASS or FAIL line for each check.
"""

import http.client
import io
import json
import random
import re
import secrets
import socket
import sys
import tempfile
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch
from urllib.parse import urlencode, urlsplit

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from proxied_cluster import (
    ACCESS,
    LOOPBACK,
    NODES,
    SECRET,
    TIMEOUT,
    Cluster,
    HAProxy,
    Nginx,
    Proxy,
    wait_until,
)

BUCKET, REGION = "proxied", "us-east-1"
# Neither is the proxy's address, which the nodes trust.
CLIENT, OTHER_CLIENT = "127.0.0.7", "127.0.0.8"
MIB = 1 << 20
LARGE = random.Random(1).randbytes(64 * MIB + 1)
Headers = dict[str, str]


class Client:
    """Sends requests through the proxy. It never retries, so every error of the proxy fails a check."""

    def __init__(self, proxy: Proxy) -> None:
        self.proxy, self.cluster = proxy, proxy.cluster
        self.url = self.cluster.s3_url
        config = Config(
            signature_version="s3v4", s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}, proxies={}
        )
        session = boto3.Session(ACCESS, SECRET, region_name=REGION)
        self.s3 = session.client("s3", endpoint_url=self.url, verify=str(self.cluster.ca), config=config)
        self.s3.create_bucket(Bucket=BUCKET)

    @contextmanager
    def open(
        self, method: str, url: str, headers: Headers, body: bytes | None = None, source: str = CLIENT
    ) -> Iterator[http.client.HTTPResponse]:
        host = urlsplit(url).netloc
        tls = self.cluster.tls
        with closing(http.client.HTTPSConnection(host, context=tls, timeout=TIMEOUT, source_address=(source, 0))) as c:
            c.request(method, url.removeprefix(f"https://{host}"), body, headers)
            yield c.getresponse()

    def send(
        self, method: str, url: str, headers: Headers, body: bytes | None = None, source: str = CLIENT
    ) -> tuple[int, bytes]:
        with self.open(method, url, headers, body, source) as response:
            return response.status, response.read()

    def presign(self, operation: str, key: str) -> str:
        return str(self.s3.generate_presigned_url(operation, {"Bucket": BUCKET, "Key": key}))

    def get(self, key: str, **options: object) -> bytes:
        return bytes(self.s3.get_object(Bucket=BUCKET, Key=key, **options)["Body"].read())

    def round_trip(self, key: str, body: bytes, **options: object) -> None:
        self.s3.put_object(Bucket=BUCKET, Key=key, Body=body, **options)
        assert self.get(key, **options) == body, key

    def sign_in(self) -> Headers:
        headers = {"x-console-token": secrets.token_hex(32)}
        body = json.dumps({"name": ACCESS, "secret": SECRET}).encode()
        with self.open("POST", f"{self.cluster.console_url}/api/session", headers, body) as response:
            cookies = response.headers.get_all("set-cookie", [])
            assert cookies and all("; Secure" in cookie for cookie in cookies), response.read()
        return headers | {"cookie": "; ".join(cookie.partition(";")[0] for cookie in cookies)}

    def relay(self, path: str) -> str:
        return f"{self.cluster.console_url}/api/relay?{urlencode({'to': path})}"

    def serving_node(self) -> str:
        metrics = self.send("GET", f"{self.url}/minio/v2/metrics/node", {})[1].decode()
        return str(re.findall('server="(.+?)"', metrics)[0])

    def wait_until_served_by(self, *nodes: int) -> None:
        expected = {self.cluster.address(node) for node in nodes}
        wait_until(f"nodes {nodes} serve", lambda: {self.serving_node() for _ in range(12)} == expected)


def sign(url: str) -> Headers:
    request = AWSRequest("GET", url)
    S3SigV4Auth(Credentials(ACCESS, SECRET), "s3", REGION).add_auth(request)
    return dict(request.headers)


def line_with(word: str, stream: http.client.HTTPResponse) -> bytes:
    """An idle stream sends spaces, so `readline` would never time out."""
    received = bytearray()

    def arrived() -> bool:
        received.extend(stream.read1())
        return word.encode() in received.rpartition(b"\n")[0]

    wait_until("the entry arrives", arrived)
    return next(line for line in bytes(received).splitlines() if word.encode() in line)


def unusual_keys(client: Client) -> None:
    keys = ["a//b", "/leading", "a/./b", "a/../b", "../a", "dir/", "a b+c", "%2F%", "?#&=;\\", "ü/日本", "é" * 512]
    if isinstance(client.proxy, Nginx):
        assert client.send("PUT", client.presign("put_object", "../../a"), {}, b"")[0] == 400
    else:
        keys.append("../../a")
    for key in keys:
        client.round_trip(key, key.encode())
    assert {entry["Key"] for entry in client.s3.list_objects_v2(Bucket=BUCKET)["Contents"]} >= set(keys)


def presigned_urls(client: Client) -> None:
    key = "shared//a b+ü"
    assert client.send("PUT", client.presign("put_object", key), {}, b"shared")[0] == 200
    assert client.send("GET", client.presign("get_object", key), {}) == (200, b"shared")


def many_headers_and_long_urls(client: Client) -> None:
    metadata = {f"a_b.{number}": "value" for number in range(80)}
    client.s3.put_object(Bucket=BUCKET, Key="metadata", Metadata=metadata)
    with patch("http.client._MAXHEADERS", 1000):
        found = client.s3.get_object(Bucket=BUCKET, Key="metadata", ResponseContentDisposition=";" * 5300)
    assert found["Metadata"] == metadata


def responses_are_not_compressed(client: Client) -> None:
    body = b"<p>text</p>" * 100
    etag = client.s3.put_object(Bucket=BUCKET, Key="page", Body=body, ContentType="text/html")["ETag"]
    with client.open("GET", client.presign("get_object", "page"), {"accept-encoding": "gzip"}) as response:
        assert (response.headers["etag"], response.read()) == (etag, body)


def conditional_writes(client: Client) -> None:
    url = client.presign("put_object", "once")
    assert [client.send("PUT", url, {"if-none-match": "*"}, b"once")[0] for _ in range(2)] == [200, 412]


def large_uploads(client: Client) -> None:
    client.round_trip("single", LARGE)
    client.s3.upload_fileobj(io.BytesIO(LARGE), BUCKET, "multipart")
    assert client.get("multipart", Range="bytes=5-") == LARGE[5:]


def customer_keys(client: Client) -> None:
    client.round_trip("encrypted", b"text", SSECustomerAlgorithm="AES256", SSECustomerKey=secrets.token_bytes(32))


def uploads_are_not_buffered(client: Client) -> None:
    """The node can only reject this upload of 5 GiB if the proxy forwards it before the body is complete."""
    status, body = client.send("PUT", f"{client.url}/{BUCKET}/denied", {"content-length": str(5 << 30)}, b"start")
    assert status == 403 and b"AccessDenied" in body, (status, body)


def traces_are_streamed(client: Client) -> None:
    """One entry does not fill a proxy's buffer, so it only arrives if responses are not buffered."""
    path = "/minio/admin/v3/trace?s3=true"
    for url, headers in [(client.url + path, sign(client.url + path)), (client.relay(path), client.sign_in())]:
        with client.open("GET", url, headers) as stream:
            assert stream.status == 200, stream.read()
            key = secrets.token_hex(8)
            client.send("GET", f"{client.url}/{BUCKET}/{key}", {})
            entry = json.loads(line_with(key, stream))
            assert entry["http"]["request"]["client"] == CLIENT, entry


def policies_see_the_client(client: Client) -> None:
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{BUCKET}/office",
        "Condition": {"IpAddress": {"aws:SourceIp": f"{CLIENT}/32"}, "Bool": {"aws:SecureTransport": "true"}},
    }
    client.s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    client.round_trip("office", b"text")
    url = f"{client.url}/{BUCKET}/office"
    assert client.send("GET", url, {"x-forwarded-proto": "http"}) == (200, b"text")
    assert client.send("GET", url, {"x-forwarded-for": CLIENT}, source=OTHER_CLIENT)[0] == 403


def console(client: Client) -> None:
    url = client.cluster.console_url
    browser = {"user-agent": "Mozilla/5.0", "accept": "text/html", "accept-encoding": "gzip, br"}
    with client.open("GET", f"{client.url}/", browser) as response:
        assert response.headers["location"].rstrip("/") == url
    with client.open("GET", f"{url}/", browser) as response:
        assert (response.status, response.headers.get_content_type()) == (200, "text/html")
    session = client.sign_in()
    for _ in NODES:
        assert json.loads(client.send("GET", f"{url}/api/session", session)[1])["session"]["endpoint"] == client.url
    assert client.send("PUT", client.relay(f"/{BUCKET}/console"), session, LARGE[: 8 * MIB])[0] == 200
    assert client.get("console") == LARGE[: 8 * MIB]


def a_node_goes_down_and_returns(client: Client) -> None:
    cluster, session = client.cluster, client.sign_in()
    client.wait_until_served_by(*NODES)
    cluster.kill(1)
    for number in range(12):
        client.round_trip(f"outage/{number}", b"text")
        assert client.send("GET", client.relay(f"/{BUCKET}/outage/{number}"), session) == (200, b"text")
    if isinstance(client.proxy, HAProxy):
        log = cluster.folder / "HAProxy.log"
        wait_until("the health check fails", lambda: "console/node1 is DOWN" in log.read_text())
    cluster.start(1)
    cluster.wait_until_healthy()
    client.wait_until_served_by(*NODES)


def a_node_is_taken_out(client: Client) -> None:
    client.proxy.reload(without=2)
    client.wait_until_served_by(1, 3, 4)


CHECKS = [
    unusual_keys,
    presigned_urls,
    many_headers_and_long_urls,
    responses_are_not_compressed,
    conditional_writes,
    large_uploads,
    customer_keys,
    uploads_are_not_buffered,
    traces_are_streamed,
    policies_see_the_client,
    console,
    a_node_goes_down_and_returns,
    a_node_is_taken_out,
]


def run(kind: type[Proxy], program: Path, folder: Path) -> None:
    with ExitStack() as cleanup, reported(f"{kind.name} runs with the configuration", folder):
        client = Client(kind(Cluster(program, folder, cleanup)))
        for check in CHECKS:
            with reported(f"{kind.name} {check.__name__.replace('_', ' ')}", folder):
                check(client)


@contextmanager
def reported(name: str, folder: Path) -> Iterator[None]:
    try:
        yield
        print(f"PASS {name}")
    except Exception as error:  # noqa: BLE001 - a failed check must not stop the others
        print(f"FAIL {name}: {error!r:.300}")
        traceback.print_exc(limit=3)
        for log in sorted(folder.glob("*.log")):
            print(f"{log.name}:", *log.read_text().splitlines()[-3:], sep="\n  ", file=sys.stderr)


def resolve_to_loopback(_host: str, port: int, *_: object) -> list[Any]:
    """Not every system resolves the subdomains of localhost."""
    return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (LOOPBACK, port))]


if __name__ == "__main__":
    for proxy_kind in (Nginx, HAProxy):
        with tempfile.TemporaryDirectory(dir=Path.cwd()) as scratch, patch("socket.getaddrinfo", resolve_to_loopback):
            run(proxy_kind, Path(sys.argv[1]).resolve(), Path(scratch))
