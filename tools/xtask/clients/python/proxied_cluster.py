"""Runs four nodes and a proxy on loopback, configured from docs/operating/load-balancer.md."""

import grp
import http.client
import os
import pwd
import random
import re
import signal
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from manual import block, substitute

PAGE = "operating/load-balancer.md"
LOOPBACK = "127.0.0.1"
DOMAIN = "basalt.localhost"
ACCESS, SECRET = "basaltadmin", "basaltsecret"
NODES = range(1, 5)
TIMEOUT = 60


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while True:
        with suppress(OSError):
            if condition():
                return
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


def free_ports(count: int) -> list[int]:
    """Picks ports that no outgoing connection and no other test suite takes from a stopped node."""
    ports: set[int] = set()
    while len(ports) < count:
        port = random.randrange(10_000, 11_000)
        with suppress(OSError), socket.create_server((LOOPBACK, port)):
            ports.add(port)
    return list(ports)


def create_certificate(certificate: Path, key: Path, *options: str | Path) -> None:
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    files = ["-subj", f"/CN={certificate.stem}", "-out", str(certificate), "-keyout", str(key)]
    subprocess.run([*command.split(), *files, *options], check=True, capture_output=True)


class Cluster:
    """The nodes. Closing `cleanup` ends every process."""

    def __init__(self, program: Path, folder: Path, cleanup: ExitStack) -> None:
        self.program, self.folder, self.cleanup = program, folder, cleanup
        self.public_port, *ports = free_ports(1 + 2 * len(NODES))
        self.s3_ports = {node: ports.pop() for node in NODES}
        self.console_ports = {node: ports.pop() for node in NODES}
        self.s3_url = f"https://s3.{DOMAIN}:{self.public_port}"
        self.console_url = f"https://console.{DOMAIN}:{self.public_port}"
        self.ca = folder / "nodes-ca.crt"
        self.create_certificates()
        self.tls = ssl.create_default_context(cafile=self.ca)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        for node in NODES:
            self.start(node)
        self.wait_until_healthy()

    def create_certificates(self) -> None:
        ca_key = self.folder / "ca.key"
        create_certificate(self.ca, ca_key, "-addext", "keyUsage=keyCertSign")
        (self.folder / "certs/CAs").mkdir(parents=True)
        (self.folder / "certs/CAs/ca.crt").symlink_to(self.ca)
        for certificate, key, name in [
            ("certs/public.crt", "certs/private.key", f"IP:{LOOPBACK}"),
            ("proxy.crt", "proxy.crt.key", f"DNS:console.{DOMAIN}"),
        ]:
            issuer = ["-CA", str(self.ca), "-CAkey", str(ca_key), "-addext", "basicConstraints=CA:FALSE"]
            names = ["-addext", f"subjectAltName=DNS:s3.{DOMAIN},{name}"]
            create_certificate(self.folder / certificate, self.folder / key, *issuer, *names)

    def spawn(self, name: str, command: list[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, env=environment, cwd=self.folder, stdout=log, stderr=log)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.terminate)
        return process

    def start(self, node: int) -> None:
        replacements = {
            ":9001": f"{LOOPBACK}:{self.console_ports[node]}",
            "https://s3.example.com": self.s3_url,
            "https://console.example.com": self.console_url,
            "192.0.2.10": LOOPBACK,
        }
        settings = substitute(block(PAGE, "Prepare the nodes", "ini"), replacements)
        environment = dict(line.split("=", 1) for line in settings.splitlines())
        environment |= {"BASALT_ROOT_USER": ACCESS, "BASALT_ROOT_PASSWORD": SECRET}
        environment |= {"BASALT_CORES": "1", "BASALT_PROMETHEUS_AUTH_TYPE": "public"}
        drives = [f"https://{self.address(peer)}{self.folder}/drive{peer}" for peer in NODES]
        command = [str(self.program), "server", "--address", self.address(node), "--certs-dir", "certs", *drives]
        self.nodes[node] = self.spawn(f"node{node}", command, environment)

    def kill(self, node: int) -> None:
        """Also waits for the node's sockets to close, which io_uring does after the process has ended."""
        self.nodes[node].kill()
        self.nodes[node].wait()
        ports = f"sport = :{self.s3_ports[node]} or sport = :{self.console_ports[node]}"
        command = ["ss", "-Htn", "state", "established", "state", "listening", ports]
        wait_until("the node's sockets are closed", lambda: not subprocess.check_output(command))

    def address(self, node: int) -> str:
        return f"{LOOPBACK}:{self.s3_ports[node]}"

    def state(self, address: str) -> str | None:
        with closing(http.client.HTTPSConnection(address, context=self.tls, timeout=TIMEOUT)) as connection:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().getheader("x-basalt-state")

    def wait_until_healthy(self) -> None:
        wait_until("all nodes are healthy", lambda: all(self.state(self.address(n)) == "healthy" for n in NODES))


class Proxy:
    """A running proxy. Subclasses supply what differs between the programs."""

    name: str
    check_flag: str
    reload_signal: signal.Signals
    out_of_service: str

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.file = cluster.folder / "proxy.conf"
        self.configure(without=None)
        self.process = cluster.spawn(self.name, self.command(), {})
        wait_until("the proxy serves", lambda: cluster.state(f"s3.{DOMAIN}:{cluster.public_port}"))

    def command(self) -> list[str]:
        raise NotImplementedError

    def adapt(self, text: str) -> str:
        raise NotImplementedError

    def configure(self, without: int | None) -> None:
        addresses = {}
        for node in NODES:
            flag = f" {self.out_of_service}" if node == without else ""
            addresses[f"node{node}.example.com:9000"] = f"{self.cluster.address(node)}{flag}"
            addresses[f"node{node}.example.com:9001"] = f"{LOOPBACK}:{self.cluster.console_ports[node]}{flag}"
        replacements = addresses | {"example.com": DOMAIN, "/etc/ssl/basalt": str(self.cluster.folder)}
        self.file.write_text(self.adapt(substitute(block(PAGE, self.name, self.name.lower()), replacements)))
        check = subprocess.run([*self.command(), self.check_flag], capture_output=True, text=True, check=False)
        assert check.returncode == 0 and not re.search("(?i)warn", check.stderr), check.stderr

    def reload(self, without: int | None) -> None:
        self.configure(without)
        self.process.send_signal(self.reload_signal)


class Nginx(Proxy):
    name, check_flag, reload_signal, out_of_service = "nginx", "-t", signal.SIGHUP, "down"

    def command(self) -> list[str]:
        return ["/usr/sbin/nginx", "-e", "stderr", "-p", str(self.cluster.folder), "-c", str(self.file)]

    def adapt(self, text: str) -> str:
        text = substitute(text, {"listen 443": f"listen {LOOPBACK}:{self.cluster.public_port}"})
        paths = "".join(f"{kind}_temp_path temp;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        # Debian's nginx.conf enables gzip and runs several workers.
        main = "daemon off; pid nginx.pid; error_log stderr; worker_processes 2; events {}"
        return f"{main} http {{ access_log off; gzip on; {paths}\n{text}}}"


class HAProxy(Proxy):
    name, check_flag, reload_signal, out_of_service = "HAProxy", "-c", signal.SIGUSR2, "disabled"

    def command(self) -> list[str]:
        return ["/usr/sbin/haproxy", "-W", "-f", str(self.file)]

    def adapt(self, text: str) -> str:
        replacements = {
            "bind :443": f"bind {LOOPBACK}:{self.cluster.public_port}",
            "user haproxy": f"user {pwd.getpwuid(os.getuid()).pw_name}",
            "group haproxy": f"group {grp.getgrgid(os.getgid()).gr_name}",
        }
        return substitute(text, replacements)
