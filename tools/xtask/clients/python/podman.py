"""A private Podman for the tests of the images: its own storage, configuration, networks and API socket."""

import json
import os
import resource
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

SOCKET = Path("/run/podman.sock")
HANG_SECONDS = 120
# Podman's defaults may exceed this process's hard limits.
FILES_MAX, PROCESSES_MAX = (resource.getrlimit(limit)[1] for limit in (resource.RLIMIT_NOFILE, resource.RLIMIT_NPROC))
ULIMITS = [f"nofile={FILES_MAX}:{FILES_MAX}", f"nproc={PROCESSES_MAX}:{PROCESSES_MAX}"]


def attempt(*command: object) -> subprocess.CompletedProcess[str]:
    """Runs a command, and captures both of its streams in `stdout`."""
    words = [str(word) for word in command]
    return subprocess.run(
        words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=10 * HANG_SECONDS, check=False
    )


def run(*command: object) -> str:
    result = attempt(*command)
    assert result.returncode == 0, f"{' '.join(result.args)}: exit code {result.returncode}\n{result.stdout}"
    return result.stdout


def run_with_retries(*command: object) -> str:
    """For set-up and clean-up, which depend on a package mirror or on processes that are still ending."""
    for _ in range(3):
        result = attempt(*command)
        if result.returncode == 0:
            return result.stdout
        print(f"retrying {' '.join(result.args)}: {result.stdout[-2000:]}")
        time.sleep(5)
    return run(*command)


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + HANG_SECONDS
    while not holds():
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(0.1)


def configure(storage: Path) -> None:
    """Needs private mount and process namespaces, so that no mount or container outlives the run."""
    assert os.getpid() == 1, "run this with `cargo xtask containers`"
    # The resolver's file may be a link into /run.
    resolver = Path("/etc/resolv.conf").resolve()
    name_servers = resolver.read_bytes()
    run("mount", "-t", "tmpfs", "none", "/run")
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.write_bytes(name_servers)
    # The containers stay in this process's control groups, but crun refuses a machine with both versions mounted.
    if not Path("/sys/fs/cgroup/cgroup.controllers").exists():
        run("mount", "-t", "cgroup2", "none", "/sys/fs/cgroup")
    Path("/run/containers.conf").write_text(f"""
        [containers]
        cgroups = "disabled"
        default_ulimits = {json.dumps(ULIMITS)}
        log_driver = "k8s-file"
        [network]
        network_backend = "netavark"
        network_config_dir = "/run/networks"
        [engine]
        cgroup_manager = "cgroupfs"
        events_logger = "file"
        lock_type = "file"
        runtime = "crun"
    """)
    Path("/run/storage.conf").write_text(f"""
        [storage]
        driver = "overlay"
        graphroot = "{storage}"
        runroot = "/run/storage"
    """)
    os.environ.update(
        CONTAINERS_CONF="/run/containers.conf",
        CONTAINERS_STORAGE_CONF="/run/storage.conf",
        DOCKER_HOST=f"unix://{SOCKET}",
        # Podman schedules health checks with systemd. The tests run them instead.
        DISABLE_HC_SYSTEMD="true",
    )


def serve_api() -> None:
    subprocess.Popen(["podman", "system", "service", "--time=0", f"unix://{SOCKET}"], stderr=subprocess.DEVNULL)
    wait_until("Podman listens", SOCKET.exists)


def inspect(container: str) -> Any:
    return json.loads(run("podman", "container", "inspect", container))[0]


def logs(container: str) -> str:
    return attempt("podman", "logs", container).stdout


def containers() -> list[str]:
    return run("podman", "ps", "--all", "--format={{.Names}}").split()


def remove_all() -> None:
    run_with_retries("podman", "rm", "--all", "--force", "--time=0", "--volumes")
    run_with_retries("podman", "volume", "prune", "--force")
