"""The deployments of one test, the objects that it stores, and the ways to wait for them."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from random import Random

from machine import TIMEOUT, Machine
from procedure import Text

# The credentials of the manual's examples.
USER, PASSWORD = "admin", "a long secret of your own"
FIRST_PORT = 24300
# These are inline, in one stripe and in several.
SIZES = [0, 700, 90_000, 300_000, 2_500_000]


@dataclass
class Programs:
    server: Path
    previous: Path
    mc: Path
    minio: Path


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def await_log(node: Machine, message: str, count: int = 1) -> None:
    wait_until(f"{message!r} in the log of {node.folder.name}", lambda: node.journal().count(message) >= count)


def await_state(node: Machine, state: str) -> None:
    wait_until(f"the state {state}", lambda: node.attempt("basalt_state")[1] == state)


def on_all(nodes: Sequence[Machine], commands: str) -> list[str]:
    """Runs the commands on all nodes at once, since a start waits for the other nodes."""
    with ThreadPoolExecutor(len(nodes)) as threads:
        return list(threads.map(lambda node: node.run(commands), nodes))


class Node(Machine):
    def __init__(self, folder: Path, port: int) -> None:
        super().__init__(folder, port)
        self.drives: dict[int, Path] = {}
        # Nodes on one address must name different paths, so a cluster reaches /mnt through this link.
        self.path(str(port)).symlink_to("/")

    def mount_drives(self, count: int, owner: str = "basalt") -> None:
        self.drives = {number: self.mount(f"/mnt/drive{number}", owner=owner) for number in range(1, count + 1)}

    def configure(self, volumes: str, **variables: str) -> None:
        variables = {
            "BASALT_VOLUMES": volumes,
            "BASALT_ROOT_USER": USER,
            "BASALT_ROOT_PASSWORD": PASSWORD,
            "BASALT_OPTS": f"--address 127.0.0.1:{self.port}",
            "BASALT_BROWSER": "off",
            "BASALT_CORES": "1",
            "BASALT_MEMORY": "512MiB",
        } | variables
        self.write("etc/default/basalt", "".join(f'{name}="{value}"\n' for name, value in variables.items()))

    def alias(self, name: str, node: Machine) -> None:
        self.run(f"mc alias set {name} {node.url} {USER} '{PASSWORD}' --api s3v4")

    def upload(self, target: str, prefix: str = "2024") -> None:
        """Stores objects under a prefix of ALIAS/BUCKET, and keeps them in /home/objects."""
        for size in SIZES:
            file = self.path(f"home/objects/{prefix}/{size}")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(Random(f"{prefix}{size}").randbytes(size))
        self.run(f"mc mb --ignore-existing {target}; mc cp --quiet --recursive /home/objects/{prefix} {target}/")

    def verify(self, target: str) -> None:
        """ALIAS/BUCKET must have exactly the objects in /home/objects."""
        self.run(f"rm -rf /home/copy; mc mirror --quiet {target} /home/copy; diff --recursive /home/objects /home/copy")


class Lab:
    def __init__(self, folder: Path, programs: Programs) -> None:
        self.folder, self.programs = folder, programs
        self.nodes: list[Node] = []

    def node(self, port: int | None = None) -> Node:
        """A new machine with a prepared shell, in which the alias `store` names its own server."""
        node = Node(self.folder / f"node{len(self.nodes) + 1}", port or FIRST_PORT + len(self.nodes))
        self.nodes.append(node)
        node.install("basalt", self.programs.server)
        node.install("mc", self.programs.mc)
        node.run(Text("runbooks/README.md#prepare-a-shell")("URL=", {"http://localhost:9000": node.url}))
        node.alias("store", node)
        return node

    def server(self, drives: int = 4, port: int | None = None, **variables: str) -> Node:
        """A healthy deployment of one node."""
        node = self.node(port)
        node.mount_drives(drives)
        node.configure(f"/mnt/drive{{1...{drives}}}" if drives > 1 else "/mnt/drive1", **variables)
        node.run("systemctl start basalt")
        await_state(node, "healthy")
        return node

    def cluster(self, drives: int, program: Path | None = None) -> list[Node]:
        """A healthy deployment of four nodes with one erasure set."""
        nodes = [self.node() for _ in range(4)]
        for node in nodes:
            node.install("basalt", program or self.programs.server)
            node.mount_drives(drives)
            node.configure(" ".join(f"{it.url}/{it.port}/mnt/drive{drive}" for drive in node.drives for it in nodes))
        on_all(nodes, "systemctl start basalt; basalt_wait")
        return nodes
