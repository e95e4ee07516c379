"""Runs Basalt, MinIO, SeaweedFS or Garage on the loopback interface, and knows which optional features each has."""

import contextlib
import http.client
import json
import os
import random
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from client import Client, Fields, b64

HOST = "127.0.0.1"
# Garage accepts only credentials of this form.
USER, SECRET = "GK" + "0c" * 12, "5e" * 32
MASTER_KEY = "compare-key"
PORTS_PER_STORE = 8
START_SECONDS = 120
ENVIRONMENT = {
    "MINIO_ROOT_USER": USER,
    "MINIO_ROOT_PASSWORD": SECRET,
    "MINIO_KMS_SECRET_KEY": f"{MASTER_KEY}:{b64(bytes(range(32)))}",
    "MINIO_BROWSER": "off",
    "MINIO_UPDATE": "off",
    "MINIO_CI_CD": "on",
    "BASALT_CORES": "1",
    "BASALT_MEMORY": "512MiB",
    # SeaweedFS would create seven volumes for each bucket.
    "WEED_MASTER_VOLUME_GROWTH_COPY_1": "1",
}


class PlainClient(Client):
    """Garage has no TLS."""

    def __init__(self, address: str) -> None:
        super().__init__(address, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), USER, SECRET)
        self.connection = http.client.HTTPConnection(address, timeout=120)  # type: ignore[assignment]


@dataclass(frozen=True)
class Kind:
    start: Callable[[Store], None]
    has_tags: bool = True
    has_locks: bool = True
    has_encryption: bool = True
    keeps_leading_slash: bool = True


def free_ports() -> range:
    while True:
        first = random.randrange(24_000, 25_000, PORTS_PER_STORE)
        ports = range(first, first + PORTS_PER_STORE)
        with contextlib.suppress(OSError):
            for port in ports:
                socket.create_server((HOST, port)).close()
            return ports


class Store:
    """One server, which runs until `cleanup` ends."""

    def __init__(self, kind: Kind, program: Path, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.kind, self.program, self.directory, self.cleanup = kind, program, directory, cleanup
        self.ports = free_ports()
        self.address = f"{HOST}:{self.ports[0]}"
        self.url = f"http://{USER}:{SECRET}@{self.address}"
        self.client = PlainClient(self.address)
        self.environment = ENVIRONMENT | {"PATH": os.environ["PATH"], "HOME": str(directory)}
        directory.mkdir(parents=True)
        kind.start(self)
        self.retry(lambda: self.client.send("GET", "/").ok())

    def spawn(self, arguments: list[str], variables: Fields | None = None) -> None:
        with (self.directory / "log").open("wb") as log:
            environment = self.environment | (variables or {})
            self.process = subprocess.Popen([self.program, *arguments], cwd=self.directory, env=environment, stdout=log, stderr=log)
        self.cleanup.callback(self.process.wait)
        self.cleanup.callback(self.process.kill)

    def administer(self, arguments: str) -> str:
        command = [str(self.program), *arguments.split()]
        return subprocess.check_output(command, cwd=self.directory, env=self.environment, text=True, stderr=subprocess.PIPE, timeout=60)

    def retry(self, action: Callable[[], object]) -> None:
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                action()
                return
            except (OSError, RuntimeError, http.client.HTTPException, subprocess.CalledProcessError) as error:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    log = (self.directory / "log").read_text(errors="replace")
                    raise RuntimeError(f"{self.program} did not start:\n{log[-2000:]}") from error
                time.sleep(0.1)


def start_basalt(store: Store) -> None:
    compatibility = {} if store.kind.keeps_leading_slash else {"BASALT_COMPAT_ON_FIRST_START": "on"}
    store.spawn(["server", "--address", store.address, "--console-address", f"{HOST}:{store.ports[1]}", "drive"], compatibility)


def start_minio(store: Store) -> None:
    store.spawn(["server", "--address", store.address, "--console-address", f"{HOST}:{store.ports[1]}", "drive"])


def start_seaweedfs(store: Store) -> None:
    identity = {"name": "compare", "credentials": [{"accessKey": USER, "secretKey": SECRET}], "actions": ["Admin"]}
    (store.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    services = [f"{service}.port{protocol}" for service in ["s3", "master", "volume", "filer"] for protocol in ["", ".grpc"]]
    arguments = (
        f"server -ip={HOST} -ip.bind={HOST} -dir=. -filer -filer.localSocket=filer.sock -s3 -s3.localSocket=s3.sock -s3.config=s3.json "
        "-s3.port.iceberg=0 -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=100 -volume.minFreeSpace=0"
    )
    ports = dict(zip(services, store.ports, strict=True))
    # No flag moves these sockets.
    for name in services[1::2]:
        store.cleanup.callback(Path(f"/tmp/seaweedfs-{name.partition('.')[0]}-grpc-{ports[name]}.sock").unlink, missing_ok=True)
    store.spawn([*arguments.split(), *(f"-{name}={port}" for name, port in ports.items())])
    # It lists buckets before it can store data.
    store.retry(lambda: store.client.send("PUT", "/ready").ok())
    store.retry(lambda: store.client.send("PUT", "/ready/key", body=b"data").ok())
    for path in ["/ready/key", "/ready"]:
        store.client.send("DELETE", path).ok()


def start_garage(store: Store) -> None:
    settings = f"""
        metadata_dir = "metadata"
        data_dir = "data"
        db_engine = "sqlite"
        replication_factor = 1
        rpc_bind_addr = "{HOST}:{store.ports[1]}"
        rpc_public_addr = "{HOST}:{store.ports[1]}"
        rpc_secret = "{SECRET}"
        s3_api = {{ s3_region = "us-east-1", api_bind_addr = "{store.address}" }}
    """
    (store.directory / "garage.toml").write_text(settings)
    store.environment["GARAGE_CONFIG_FILE"] = "garage.toml"
    store.spawn(["server"])
    store.retry(lambda: store.administer("status"))
    node = store.administer("node id --quiet").partition("@")[0]
    store.administer(f"layout assign --zone only --capacity 10G {node}")
    store.administer("layout apply --version 1")
    store.administer(f"key import --yes {USER} {SECRET}")
    store.administer(f"key allow --create-bucket {USER}")


KINDS = {
    "basalt": Kind(start_basalt),
    "minio": Kind(start_minio, keeps_leading_slash=False),
    "seaweedfs": Kind(start_seaweedfs, has_encryption=False, keeps_leading_slash=False),
    "garage": Kind(start_garage, has_tags=False, has_locks=False, has_encryption=False),
}


def counterpart(kind: Kind) -> Kind:
    """The other side of copies between stores: a Basalt that spells keys differently."""
    return Kind(start_basalt, keeps_leading_slash=not kind.keeps_leading_slash)
