"""Runs MinIO set-ups on Basalt's image, and tests both images under Podman's default seccomp profile.

usage: use_containers.py FOLDER TOOLS [--with-minio] [--only CHECK]...

container_images.py has built the images in FOLDER. TOOLS holds docker-compose, helm, etcd and kube-apiserver.
This process is the first of a private process, mount and network namespace, which has no route to any other host.
"""

import argparse
import io
import os
import random
import re
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import chart
import podman
import requests
from container_images import COMPATIBLE, MINIMAL, MINIO, REPOSITORY
from minio import Minio
from podman import attempt, run, wait_until

BODY = random.Random(1).randbytes(2 << 20)
USER, PASSWORD = "operator", "operator-secret"
ROOT = ["--env", f"MINIO_ROOT_USER={USER}", "--env", f"MINIO_ROOT_PASSWORD={PASSWORD}"]


@dataclass
class Setup:
    """A file in tools/container/setups."""

    name: str
    # Created by the set-up. None: the application creates its own.
    bucket: str | None
    console_port: int = 9001
    has_volume: bool = True


SETUPS = [
    Setup("milvus", None),
    Setup("langfuse", "langfuse"),
    Setup("mlflow", "mlflow"),
    Setup("loki", "chunks"),
    Setup("iceberg", "warehouse", has_volume=False),
    Setup("supabase", "stub"),
    Setup("sail", None, console_port=8900),
    Setup("ragflow", None),
    Setup("bitnami", "assets"),
]


class Server:
    """A running container whose server has answered `/minio/health/live`."""

    def __init__(self, name: str, port: int = 9000) -> None:
        self.name = name
        wait_until(f"{name} starts", self.is_running)
        details = podman.inspect(name)
        (network,) = details["NetworkSettings"]["Networks"].values()
        self.host, self.port, self.pid = network["IPAddress"], port, details["State"]["Pid"]
        self.variables = dict(variable.split("=", 1) for variable in details["Config"]["Env"])
        wait_until(f"{name} serves", self.is_live)

    def is_running(self) -> bool:
        status = podman.inspect(self.name)["State"]["Status"]
        assert status not in ("exited", "stopped"), f"{self.name} has ended"
        return status == "running"

    def is_live(self) -> bool:
        try:
            return self.get("/minio/health/live").status_code == 200
        except requests.ConnectionError:
            assert self.is_running()
            return False

    def get(self, path: str, port: int | None = None) -> requests.Response:
        return requests.get(f"http://{self.host}:{port or self.port}{path}", timeout=podman.HANG_SECONDS)

    def client(self) -> Minio:
        def variable(*names: str) -> str:
            return next(self.variables[name] for name in names if name in self.variables)

        user = variable("BASALT_ROOT_USER", "MINIO_ROOT_USER", "MINIO_ACCESS_KEY")
        password = variable("BASALT_ROOT_PASSWORD", "MINIO_ROOT_PASSWORD", "MINIO_SECRET_KEY")
        return Minio(f"{self.host}:{self.port}", access_key=user, secret_key=password, secure=False)

    def read_generated_credentials(self) -> None:
        """Follows the advice in the log."""
        advice = re.search(r"docker cp CONTAINER:(\S+) \.", podman.logs(self.name))
        assert advice, "the log does not say how to get the credentials"
        run("podman", "cp", f"{self.name}:{advice[1]}", ".")
        self.variables.update(re.findall(r"(\w+)=(.*)", Path(Path(advice[1]).name).read_text()))

    def shell(self, script: str) -> subprocess.CompletedProcess[str]:
        return attempt("podman", "exec", self.name, "sh", "-c", script)

    def stop(self) -> None:
        run("podman", "stop", f"--time={podman.HANG_SECONDS}", self.name)
        code = podman.inspect(self.name)["State"]["ExitCode"]
        assert code == 0, f"SIGTERM ended the container with exit code {code}"


def start(*arguments: str, port: int = 9000) -> Server:
    """Replaces the previous container and its anonymous volumes."""
    run("podman", "rm", "--force", "--ignore", "--time=0", "--volumes", "server")
    run("podman", "run", "--detach", "--name=server", *arguments)
    return Server("server", port)


def refusal(*arguments: str) -> str:
    result = attempt("podman", "run", "--rm", f"--timeout={podman.HANG_SECONDS}", *arguments)
    assert result.returncode in (1, 2) and "remedy: " in result.stdout, result.stdout
    return result.stdout


def put(client: Minio, bucket: str | None = None) -> None:
    if bucket is None:
        client.make_bucket("bucket")
    client.put_object(bucket or "bucket", "object", io.BytesIO(BODY), len(BODY))
    get(client, bucket)


def get(client: Minio, bucket: str | None = None) -> None:
    assert client.get_object(bucket or "bucket", "object").data == BODY


def compose_up(command: list[str], name: str) -> Server:
    up = subprocess.Popen([*command, "up", "--detach", "--no-build"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    wait_until("Compose creates the server", lambda: up.poll() is not None or name in podman.containers())
    assert up.poll() in (None, 0), up.communicate()[0].decode()
    server = Server(name)
    if "Healthcheck" in podman.inspect(name)["Config"]:
        wait_until("the health check passes", lambda: attempt("podman", "healthcheck", "run", name).returncode == 0)
    output = up.communicate(timeout=podman.HANG_SECONDS)[0]
    assert up.returncode == 0, output.decode()
    return server


def run_setup(setup: Setup, image: str) -> None:
    """Stores an object, and reads it again from a new container."""
    os.environ.update(IMAGE=image, FOLDER=os.getcwd())
    file = REPOSITORY / f"tools/container/setups/{setup.name}.yaml"
    compose = ["docker-compose", "--file", str(file), "--project-name", setup.name]
    server = compose_up(compose, f"{setup.name}-minio-1")
    for job in set(podman.containers()) - {server.name}:
        assert run("podman", "wait", job).strip() == "0", "the set-up commands failed"
    put(server.client(), setup.bucket)
    assert server.get("/", setup.console_port).status_code == 200
    server.stop()
    run(*compose, "down")
    if setup.has_volume:
        get(compose_up(compose, server.name).client(), setup.bucket)


def run_testcontainers(image: str) -> None:
    # The reaper would need an image from a registry.
    os.environ.update(TESTCONTAINERS_RYUK_DISABLED="true", TESTCONTAINERS_CONNECTION_MODE="docker_host", TC_HOST="127.0.0.1")
    from testcontainers.community.minio import MinioContainer

    with MinioContainer(image) as container:
        put(container.get_client())
        # The Rust library waits for this, and the .NET library for the endpoint. The others wait as Python's does.
        wait_until("the log has `API:`", lambda: b"API:" in container.get_logs()[1])
        assert requests.get(f"http://{container.get_config()['endpoint']}/minio/health/ready").status_code == 200


def no_arguments() -> None:
    server = start("--volume=objects:/data", COMPATIBLE)
    assert "Seccomp:\t2" in Path(f"/proc/{server.pid}/status").read_text()
    server.read_generated_credentials()
    put(server.client())
    assert server.get("/", 9001).status_code == 200
    log = podman.logs(server.name)
    assert "the I/O backend is epoll" in log and "warning: " not in log and "can lose its data" not in log, log
    server.stop()
    again = start("--volume=objects:/data", COMPATIBLE)
    again.variables = server.variables
    get(again.client())


def any_user_and_read_only_root() -> None:
    # Podman would otherwise add a passwd entry and writable temporary directories, which Docker does not.
    options = ["--user=123456:654321", "--passwd=false", "--env=HOME=/", "--read-only", "--read-only-tmpfs=false"]
    server = start(*options, "--cap-drop=ALL", COMPATIBLE)
    server.read_generated_credentials()
    put(server.client())
    assert "anonymous volume" in podman.logs(server.name)
    log_in = 'mc alias set own http://localhost:9000 "$BASALT_ROOT_USER" "$BASALT_ROOT_PASSWORD"'
    checked = server.shell(f". /data/.basalt-root && {log_in} && mc ready own && mc mb own/made")
    assert checked.returncode == 0, checked.stdout
    server.stop()


def health_checks() -> None:
    server = start(*ROOT, "--env=MINIO_API_PORT_NUMBER=9100", COMPATIBLE, port=9100)
    passing = [
        "mc ready local | grep \"The cluster 'local' is ready\"",
        "mc --json ready --cluster-read local/ | grep '\"healthy\":true'",
        "mc config host add a http://127.0.0.1:9100 user password --api S3v4 && mc -q ready a",
        "MC_HOST_b=http://user:pass@word@localhost:9100 mc ready b",
        "for path in live ready cluster; do curl -f http://localhost:9100/minio/health/$path || exit; done",
        ": >/dev/tcp/127.0.0.1/9100",
    ]
    for script in passing:
        result = server.shell(script)
        assert result.returncode == 0, f"{script}: {result.stdout}"
    for script in ["mc mb local/bucket", "mc ready unknown", "mc", "mc alias set down http://127.0.0.1:9000 a b"]:
        result = server.shell(script)
        assert result.returncode == 1 and "remedy: " in result.stdout, f"{script}: {result.stdout}"


def health_check_finds_the_address_flag() -> None:
    server = start(*ROOT, COMPATIBLE, "server", "--address", ":9200", "/data", port=9200)
    assert server.shell("timeout 100 mc ready local").returncode == 0


def volume_left_by_minio() -> None:
    arguments = [*ROOT, "--volume=objects:/data"]
    minio = start(*arguments, MINIO, "server", "/data")
    wait_until("MinIO is ready", lambda: minio.get("/minio/health/cluster").status_code == 200)
    put(minio.client())
    minio.stop()
    assert "BASALT_CONFIRM=minio" in refusal(*arguments, COMPATIBLE, "server", "/data")
    run("podman", "run", "--rm", *arguments, COMPATIBLE, "minio", "check", "/data")
    server = start(*arguments, "--env=BASALT_CONFIRM=minio", COMPATIBLE, "server", "/data")
    assert server.shell("timeout 100 mc ready local").returncode == 0
    get(server.client())
    server.stop()


def entry_point() -> None:
    assert "MINIO_DISTRIBUTED_NODES" in refusal("--env=MINIO_DISTRIBUTED_MODE_ENABLED=yes", COMPATIBLE)
    assert "SCHEME" in refusal("--env=MINIO_SCHEME=https", COMPATIBLE)
    for name, text in [("data/file", ""), ("secrets/access_key", USER), ("secrets/secret_key", PASSWORD)]:
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    assert "ambiguous" in refusal("--volume=./data:/data", "--volume=objects:/bitnami", COMPATIBLE)

    names = ["--env=MINIO_USERNAME=minio", "--env=MINIO_GROUPNAME=minio"]
    server = start(*names, "--volume=./secrets:/run/secrets", "--volume=objects:/export", COMPATIBLE)
    assert "not on the volume at /export" in podman.logs(server.name)
    assert "Uid:\t1000\t1000" in Path(f"/proc/{server.pid}/status").read_text()
    server.variables.update(MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=PASSWORD)
    put(server.client())


def minimal_image() -> None:
    server = start(MINIMAL)
    assert "Uid:\t65532" in Path(f"/proc/{server.pid}/status").read_text()
    assert not Path(f"/proc/{server.pid}/root/bin/sh").exists()
    server.read_generated_credentials()
    put(server.client())
    server.stop()


def example_compose_file() -> None:
    os.environ.update(BASALT_ROOT_USER=USER, BASALT_ROOT_PASSWORD=PASSWORD)
    server = compose_up(["docker-compose", "--file", str(REPOSITORY / "tools/container/compose.yaml")], "basalt-basalt-1")
    put(server.client())
    server.stop()


def checks(with_minio: bool) -> dict[str, Callable[[], None]]:
    found: dict[str, Callable[[], None]] = {}
    for image, suffix in [(COMPATIBLE, ""), (MINIO, "-on-minio")][: 1 + with_minio]:
        # Only Bitnami's image has Bitnami's scripts.
        setups = [setup for setup in SETUPS if (image, setup.name) != (MINIO, "bitnami")]
        found |= {setup.name + suffix: partial(run_setup, setup, image) for setup in setups}
        found["testcontainers" + suffix] = partial(run_testcontainers, image)
    others = [no_arguments, any_user_and_read_only_root, health_checks, health_check_finds_the_address_flag]
    others += [volume_left_by_minio, entry_point, minimal_image, example_compose_file]
    others += [chart.pod_security, chart.tls_without_a_ca, chart.pools_and_contents]
    return found | {check.__name__.replace("_", "-"): check for check in others}


def report_failure(name: str, error: BaseException) -> None:
    line = error.__traceback__ and traceback.extract_tb(error.__traceback__)[-1].line
    print(f"FAIL {name}: {' '.join(repr(error).split())[:1500]} at `{line}`")


def main() -> None:
    # The summary of a test run repeats only the lines that begin with FAIL.
    sys.excepthook = lambda _kind, error, _trace: report_failure("set-up", error)
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=Path)
    parser.add_argument("tools")
    parser.add_argument("--with-minio", action="store_true")
    parser.add_argument("--only", action="append")
    options = parser.parse_args()
    known = checks(options.with_minio)
    if not set(options.only or []) <= set(known):
        parser.error(f"the checks are: {', '.join(known)}")
    os.environ["PATH"] = f"{options.tools}:{os.environ['PATH']}"
    run("ip", "link", "set", "lo", "up")
    podman.configure(options.folder / "storage")
    podman.serve_api()
    for name in options.only or known:
        with tempfile.TemporaryDirectory(dir=options.folder) as scratch:
            os.chdir(scratch)
            os.environ["HOME"], begun = scratch, time.monotonic()
            try:
                known[name]()
                print(f"PASS {name} ({time.monotonic() - begun:.0f} s)")
            except Exception as error:  # noqa: BLE001 - one failed check does not stop the others
                report_failure(name, error)
                for container in podman.containers():
                    print(f"log of {container}:\n{podman.logs(container)[-3000:]}")
            podman.remove_all()
            os.chdir(options.folder)


if __name__ == "__main__":
    main()
