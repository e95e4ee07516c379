"""Runs Trino on one node, from the archives that are installed beside this Python environment."""

import os
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile
from pathlib import Path

import urllib3
from checks import java_trust

ARCHIVES = Path(sys.prefix).parent / "maven-trino"
JAVA = Path(sys.prefix).parents[1] / "toolchains/openjdk-25/bin/java"
# Optimising the code would take longer than running it.
JAVA_OPTIONS = ["-Xmx2g", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:ReservedCodeCacheSize=256m"]
START_SECONDS = 180

pool = urllib3.PoolManager(timeout=120, retries=False, headers={"X-Trino-User": "test"})


def unpacked():
    """The folder with the server's `lib` and the Iceberg plugin. It is unpacked once, and appears only when it is complete."""
    home = ARCHIVES / "unpacked"
    if not home.exists():
        with tempfile.TemporaryDirectory(dir=ARCHIVES) as scratch:
            with tarfile.open(next(ARCHIVES.glob("*.tar.gz"))) as server:
                server.extractall(scratch)
            [new] = Path(scratch).iterdir()
            with zipfile.ZipFile(next(ARCHIVES.glob("*.zip"))) as plugin:
                plugin.extractall(new / "iceberg-only")
            new.rename(home)
    return home


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


class Trino:
    """A server with the catalog `lake`, in the current folder. It listens on `TRINO_PORT`, or else on any free port."""

    def __init__(self, catalog):
        home, port = unpacked(), os.environ.get("TRINO_PORT") or free_port()
        self.url = f"http://127.0.0.1:{port}"
        Path("etc/catalog").mkdir(parents=True)
        Path("etc/catalog/lake.properties").write_text(catalog)
        settings = {
            "node.environment": "test",
            "node.bind-ip": "127.0.0.1",
            "node.internal-address": "127.0.0.1",
            "http-server.http.port": port,
            "discovery.uri": self.url,
            "plugin.dir": home / "iceberg-only",
        }
        Path("etc/config.properties").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        self.command = [JAVA, *JAVA_OPTIONS, *java_trust().split(), f"-Djava.io.tmpdir={Path.cwd()}",
                        "-Dconfig=etc/config.properties", "-cp", home / "lib/*", "io.trino.server.TrinoServer"]

    def __enter__(self):
        log = Path("trino.log")
        with log.open("w") as output:
            self.process = subprocess.Popen(self.command, stdout=output, stderr=output)
        deadline = time.monotonic() + START_SECONDS
        while "SERVER STARTED" not in log.read_text():
            if self.process.poll() is not None or time.monotonic() > deadline:
                self.__exit__()
                sys.exit(f"Trino did not start:\n{log.read_text()[-4000:]}")
            time.sleep(0.5)
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def query(self, statement, session=""):
        """Returns the rows. `session` has session properties, as `name=value`."""
        headers = pool.headers | {"X-Trino-Catalog": "lake", "X-Trino-Schema": "sales", "X-Trino-Session": session}
        page, rows = pool.request("POST", f"{self.url}/v1/statement", body=statement, headers=headers).json(), []
        while "nextUri" in page:
            page = pool.request("GET", page["nextUri"]).json()
            rows += page.get("data", [])
        if "error" in page:
            # The catalog's response is the innermost cause.
            messages, cause = [], page["error"]["failureInfo"]
            while cause:
                messages.insert(0, cause.get("message", cause["type"]))
                cause = cause.get("cause")
            raise RuntimeError(f"{statement[:60]}: {'; '.join(messages)}")
        return rows
