"""The clients of one node: the raw client for any identity, and the SDKs for root."""

import base64
import functools
import hashlib
import ssl
from pathlib import Path
from typing import Any

import boto3  # type: ignore[import-not-found]
import botocore.config  # type: ignore[import-not-found]
import minio  # type: ignore[import-not-found]
import urllib3  # type: ignore[import-not-found]
from client import Client

USER, SECRET = "compare-root", "compare-secret"
MASTER_KEY = "compare-key"
REGION = "us-east-1"


def add_content_md5(request: Any, **_: object) -> None:
    """MinIO's releases before 2025 refuse a DeleteObjects that has only boto3's default checksum."""
    request.headers["Content-MD5"] = base64.b64encode(hashlib.md5(request.body).digest()).decode()


class Server:
    """The SDKs have their defaults, except for `add_content_md5` and that they do not retry."""

    def __init__(self, address: str, ca: Path) -> None:
        self.address, self.url, self.ca = address, f"https://{address}", ca
        self.tls = ssl.create_default_context(cafile=ca)
        self.clients: dict[tuple[str, str], Client] = {}
        self.pool = urllib3.PoolManager(ca_certs=str(ca), retries=False, maxsize=4, timeout=120)

    def client(self, user: str = USER, secret: str = SECRET) -> Client:
        if (user, secret) not in self.clients:
            self.clients[user, secret] = Client(self.address, self.tls, user, secret)
        return self.clients[user, secret]

    @functools.cached_property
    def boto_client(self) -> Any:
        config = botocore.config.Config(retries={"total_max_attempts": 1}, proxies={}, read_timeout=120)
        session = boto3.Session(USER, SECRET, region_name=REGION)
        session.events.register("before-sign.s3.DeleteObjects", add_content_md5)
        return session.client("s3", endpoint_url=self.url, verify=str(self.ca), config=config)

    def boto(self) -> Any:
        return self.boto_client

    def minio(self) -> Any:
        return minio.Minio(self.address, USER, SECRET, region=REGION, http_client=self.pool)

    def admin(self) -> Any:
        credentials = minio.credentials.StaticProvider(USER, SECRET)
        return minio.MinioAdmin(endpoint=self.address, credentials=credentials, http_client=self.pool)

    def disconnect(self) -> None:
        """Drops the connections to a process that has ended."""
        for client in self.clients.values():
            client.connection.close()
        self.pool.clear()
        if "boto_client" in vars(self):
            self.boto_client.close()
