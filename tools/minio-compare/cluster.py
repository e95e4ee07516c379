"""Runs MinIO or Basalt as processes on this machine, with the same drives and environment."""

import http.client
import os
import random
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from client import b64

from server import MASTER_KEY, SECRET, USER, Server

NODES = 4
# The number of nodes and the drives of each. A pool is one argument, and nodes on one host cannot share a path.
# So each of two pools has one node.
LAYOUTS = {"single": (1, ["drive{1...4}"]), "nodes": (NODES, ["drive1", "drive2"]), "pools": (2, ["drive{1...4}"])}
# `basalt minio check` listens this far above each node's port.
CHECK_PORT_OFFSET = 100
TIMEOUT_SECONDS = 300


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
    def __init__(self, directory: Path, host: str = "127.0.0.1", layout: str = "single", certificates: Path | None = None) -> None:
        """Clusters with the same `certificates` trust each other."""
        self.directory, self.layout, self.certificates = directory, layout, directory / ".minio/certs"
        if certificates:
            shutil.copytree(certificates, self.certificates)
        else:
            create_certificates(self.certificates, host)
        count, names = LAYOUTS[layout]
        self.nodes = list(range(count))
        self.endpoints = [Server(f"{host}:{port}", self.certificates / "CAs/ca.crt") for port in free_ports(host)]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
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

    def servers(self) -> list[Server]:
        """The nodes that run."""
        return [self.endpoints[node] for node in sorted(self.processes)]

    def spawn(self, command: list[str], node: int, log: str, alone: bool = False) -> subprocess.Popen[bytes]:
        is_local = alone or self.layout == "single"
        drives = [path if is_local else self.endpoints[owner].url + path for owner, path in self.paths]
        arguments = [*command, "--address", self.endpoints[node].address, *drives]
        name = self.directory / f"{log}{node}"
        with name.with_suffix(".out").open("wb") as output, name.with_suffix(".log").open("ab") as errors:
            return subprocess.Popen(arguments, env=self.environment, stdout=output, stderr=errors)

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
            server = self.endpoints[node]
            is_healthy = server.client("", "").send("GET", "/minio/health/cluster").status == 200
            return is_healthy and server.client().send("GET", "/").status == 200
        except (OSError, http.client.HTTPException):
            return False

    def kill(self, nodes: list[int]) -> None:
        end([self.processes.pop(node) for node in nodes if node in self.processes])
        for node in nodes:
            self.endpoints[node].disconnect()

    def stop(self) -> None:
        self.kill(self.nodes)

    def await_exit(self) -> None:
        wait_for("the nodes to exit", lambda: all(process.poll() is not None for process in self.processes.values()))
        self.stop()

    def run_on_all(self, command: list[str], log: str) -> tuple[int, str]:
        """Runs a command with each node's arguments at once, and returns the first node's exit code and output."""
        processes = [self.spawn(command, node, log) for node in self.nodes]
        try:
            for process in processes:
                process.wait(TIMEOUT_SECONDS)
        finally:
            end(processes)
        return processes[0].returncode, (self.directory / f"{log}0.out").read_text()

    def administer(self, command: list[str]) -> str:
        """Runs a command with the first node's URL."""
        arguments = [*command, self.endpoints[0].url]
        return subprocess.check_output(arguments, env=self.environment, text=True, timeout=TIMEOUT_SECONDS)


def end(processes: list[subprocess.Popen[bytes]]) -> None:
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()
