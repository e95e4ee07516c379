"""`systemctl` on a test machine. It runs a unit's commands as its user, with its environment files.

It does not restart or sandbox a service. `cargo xtask package --test` runs the unit under systemd.
"""

import fcntl
import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path


class Unit:
    def __init__(self, name: str) -> None:
        self.name = name
        files = [Path(f"/lib/systemd/system/{name}.service"), *Path(f"/etc/systemd/system/{name}.service.d").glob("*")]
        self.lines = [line for file in files for line in file.read_text().splitlines()]
        # The supervisor holds the lock while the service runs.
        self.lock = Path(f"/run/{name}.lock").open("a")  # noqa: SIM115
        self.pid, self.status, self.ready = (Path(f"/run/{name}.{kind}") for kind in ["pid", "status", "ready"])

    def values(self, key: str) -> list[str]:
        return [line.removeprefix(f"{key}=") for line in self.lines if line.startswith(f"{key}=")]

    def is_active(self) -> bool:
        with Path(self.lock.name).open() as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def environment(self) -> dict[str, str]:
        files = (Path(name.lstrip("-")) for name in self.values("EnvironmentFile"))
        lines = self.values("Environment") + [
            line for it in files if it.exists() for line in it.read_text().split("\n")
        ]
        return dict(word.split("=", 1) for line in lines for word in shlex.split(line, comments=True))

    def start(self) -> None:
        if not self.is_active():
            fcntl.flock(self.lock, fcntl.LOCK_EX)
            self.ready.unlink(missing_ok=True)
            if os.fork() == 0:
                self.supervise()
                return
            self.lock.close()
        while not self.ready.exists():
            if not self.is_active():
                sys.exit(f"Job for {self.name}.service failed")
            time.sleep(0.05)

    def supervise(self) -> None:
        os.setsid()
        journal = os.open(f"/var/log/{self.name}.journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        os.dup2(journal, 1)
        os.dup2(journal, 2)
        messages = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        address = Path(f"/run/{self.name}.notify")
        address.unlink(missing_ok=True)
        messages.bind(str(address))
        address.chmod(0o777)
        messages.settimeout(0.05)
        environment = self.environment() | {"NOTIFY_SOCKET": str(address)}

        def words(command: str) -> list[str]:
            expanded = (environment.get(it[1:], "") if it[0] == "$" else it for it in command.lstrip("+").split())
            return " ".join(expanded).split()

        for command in self.values("ExecStartPre"):
            subprocess.run(words(command), env=environment, check=True)
        user, command = self.values("User")[-1], self.values("ExecStart")[-1]
        service = subprocess.Popen(words(command), env=environment, user=user, group=user, extra_groups=[], umask=0o77)
        self.pid.write_text(str(service.pid))
        if self.values("Type") != ["notify"]:
            self.ready.touch()
        while service.poll() is None:
            try:
                states = messages.recv(4096).decode().splitlines()
            except TimeoutError:
                continue
            for state in states:
                if state.startswith("STATUS="):
                    self.status.write_text(state.removeprefix("STATUS="))
            if "READY=1" in states:
                self.ready.touch()

    def stop(self, number: signal.Signals) -> None:
        if self.is_active():
            os.kill(int(self.pid.read_text()), number)
        while self.is_active():
            time.sleep(0.05)


def main() -> None:
    *verb, name = sys.argv[1:]
    unit = Unit(name)
    match verb:
        case ["start"] | ["enable", "--now"]:
            unit.start()
        case ["stop"] | ["disable", "--now"]:
            unit.stop(signal.SIGTERM)
        case ["kill", "--signal=KILL"]:
            unit.stop(signal.SIGKILL)
        case ["restart"]:
            unit.stop(signal.SIGTERM)
            unit.start()
        case ["is-active"]:
            sys.exit(0 if unit.is_active() else 3)
        case ["status"]:
            print(f'Status: "{unit.status.read_text()}"')
        case _:
            sys.exit(f"the test machine's systemctl lacks {verb}")


if __name__ == "__main__":
    main()
