"""Runs MinIO or Basalt as processes on this machine, with the same drives and environment."""

import http.client
import os
import random
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from client import Client, b64
from workload import MASTER_KEY

NODES = 4
USER, SECRET = "compare-root", "compare-secret"
# `basalt minio check` listens this far above each node's port.
CHECK_PORT_OFFSET = 100
TIMEOUT_SECONDS = 600


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out waiting for {what}")
        time.sleep(0.2)


def free_ports(host: str) -> range:
    # Fails if the address is not one of this machine.
    socket.create_server((host, 0)).close()
    while True:
        first = random.randrange(12_000, 19_000)
        ports = range(first, first + NODES)
        try:
            for port in [*ports, *(port + CHECK_PORT_OFFSET for port in ports)]:
                socket.create_server((host, port)).close()
        except OSError:
            continue
        return ports


def create_certificates(directory: Path, host: str) -> Path:
    """SSE-C needs HTTPS. Returns the certificate of the CA."""
    (directory / "CAs").mkdir(parents=True)
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 7"
    authority = "-subj /CN=authority -keyout ca.key -out CAs/ca.crt -addext keyUsage=keyCertSign"
    server = (
        "-subj /CN=node -keyout private.key -out public.crt -CA CAs/ca.crt -CAkey ca.key "
        f"-addext subjectAltName=IP:{host} -addext basicConstraints=CA:FALSE"
    )
    for arguments in [authority, server]:
        subprocess.run(f"{request} {arguments}".split(), cwd=directory, check=True, capture_output=True)
    return directory / "CAs/ca.crt"


class Cluster:
    def __init__(self, directory: Path, host: str, pools: int) -> None:
        self.directory, self.addresses = directory, [f"{host}:{port}" for port in free_ports(host)]
        self.tls = ssl.create_default_context(cafile=create_certificates(directory / ".minio/certs", host))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # A pool is one argument, and nodes on one host cannot share a path. So each of two pools has one node.
        self.nodes = list(range(NODES if pools == 1 else pools))
        self.urls = [f"https://{address}" for address in self.addresses]
        names = ["drive1", "drive2"] if pools == 1 else ["drive{1...4}"]
        self.paths = [(node, f"{directory}/node{node}/{name}") for name in names for node in self.nodes]
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "MINIO_ROOT_USER": USER,
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_KMS_SECRET_KEY": f"{MASTER_KEY}:{b64(bytes(range(1, 33)))}",
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            "MINIO_CI_CD": "on",
            "MINIO_ERASURE_SET_DRIVE_COUNT": "4",
            "MINIO_SCANNER_SPEED": "slowest",
            "MINIO_COMPRESSION_ENABLE": "on",
            "MINIO_COMPRESSION_ALLOW_ENCRYPTION": "on",
            "MINIO_COMPRESSION_EXTENSIONS": ".log",
            "MINIO_COMPRESSION_MIME_TYPES": "text/x-log",
            "BASALT_CORES": "1",
        }

    def client(self, node: int) -> Client:
        return Client(self.addresses[node], self.tls, USER, SECRET)

    def clients(self) -> list[Client]:
        return [self.client(node) for node in sorted(self.processes)]

    def spawn(self, command: list[str], node: int, log: str, alone: bool = False) -> subprocess.Popen[bytes]:
        drives = [path if alone else self.urls[owner] + path for owner, path in self.paths]
        arguments = [*command, "--address", self.addresses[node], *drives]
        with (self.directory / f"{log}{node}.log").open("ab") as output:
            return subprocess.Popen(arguments, env=self.environment, stdout=output, stderr=output)

    def start(self, command: list[str], alone: bool = False) -> None:
        """Starts the nodes that are not running, or one process `alone` on all drives, and waits until they serve."""
        nodes = [0] if alone else self.nodes
        for node in set(nodes) - set(self.processes):
            self.processes[node] = self.spawn(command, node, "node", alone)
        wait_for("the nodes", lambda: sum(map(self.is_ready, nodes)) == len(nodes))

    def is_ready(self, node: int) -> bool:
        if self.processes[node].poll() is not None:
            raise RuntimeError(f"node {node} exited; see {self.directory}/node{node}.log")
        try:
            return all(self.client(node).send("GET", path).status == 200 for path in ["/minio/health/cluster", "/"])
        except (OSError, http.client.HTTPException):
            return False

    def kill(self, nodes: list[int]) -> None:
        end([self.processes.pop(node) for node in nodes if node in self.processes])

    def await_exit(self) -> None:
        wait_for("the nodes to exit", lambda: all(process.poll() is not None for process in self.processes.values()))
        self.processes.clear()

    def run_on_all(self, command: list[str], log: str) -> str:
        """Runs a command with each node's arguments at once, and returns the first node's output."""
        processes = [self.spawn(command, node, log) for node in self.nodes]
        try:
            for process in processes:
                process.wait(TIMEOUT_SECONDS)
        finally:
            end(processes)
        return (self.directory / f"{log}0.log").read_text()

    def administer(self, command: list[str]) -> str:
        """Runs a command with the first node's URL."""
        return subprocess.check_output([*command, self.urls[0]], env=self.environment, text=True, timeout=TIMEOUT_SECONDS)


def end(processes: list[subprocess.Popen[bytes]]) -> None:
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()
