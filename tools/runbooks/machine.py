"""A machine with the package installed, and a root shell on it.

Its root is an overlay of the host's, and its /dev has only the devices that a test attaches. The manual's commands
therefore run unchanged, and can alter no file or device of the host.
"""

import os
import select
import shutil
import stat
import subprocess
import sys
import time
from pathlib import Path

from pages import DOCS, REPOSITORY

TIMEOUT = 180
USERS = {"basalt": 60901, "minio-user": 60902}
END = "\0end of command "


def host(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


class Machine:
    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.port, self.root = folder, port, folder / "root"
        self.url = f"http://127.0.0.1:{port}"
        self.disks = 0
        self.mount_root()
        self.install_package()
        environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/home/operator"}
        self.shell = subprocess.Popen(
            [str(shutil.which("chroot")), self.root, "bash", "--norc"],
            env=environment | {"TERM": "xterm", "MC_UPDATE": "off"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def path(self, name: str) -> Path:
        return self.root / name.lstrip("/")

    def write(self, name: str, text: str, mode: int = 0o644) -> None:
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).unlink(missing_ok=True)
        self.path(name).write_text(text)
        self.path(name).chmod(mode)

    def mount_root(self) -> None:
        layers = self.folder / "layers"
        for directory in [layers, self.root]:
            directory.mkdir(parents=True)
        host("mount", "-t", "tmpfs", "none", layers)
        for name in ["upper", "work"]:
            (layers / name).mkdir()
        host(
            "mount", "-t", "overlay", "-o", f"lowerdir=/,upperdir={layers}/upper,workdir={layers}/work", "-", self.root
        )
        for name in ["dev", "run", "mnt", "home", "var/log"]:
            host("mount", "-t", "tmpfs", "-o", "mode=755", "none", self.path(name))
        host("mount", "-t", "proc", "proc", self.path("proc"))
        host("mount", "-t", "sysfs", "-o", "ro", "sysfs", self.path("sys"))
        for name in ["null", "zero", "random", "urandom", "tty", "ptmx"]:
            os.mknod(self.path(f"dev/{name}"), stat.S_IFCHR, Path("/dev", name).stat().st_rdev)
            self.path(f"dev/{name}").chmod(0o666)
        self.path("dev/pts").mkdir()
        host("mount", "-t", "devpts", "devpts", self.path("dev/pts"))
        self.path("dev/fd").symlink_to("/proc/self/fd")
        self.path("home/operator").mkdir()
        self.write("etc/fstab", "")

    def install_package(self) -> None:
        for name, entry in [("etc/passwd", "{0}:x:{1}:{1}::/:/bin/sh"), ("etc/group", "{0}:x:{1}:")]:
            others = [line for line in self.path(name).read_text().splitlines() if line.split(":")[0] not in USERS]
            self.write(name, "\n".join(others + [entry.format(*user) for user in USERS.items()]) + "\n")
        for name in ["etc/default/minio", "etc/default/basalt"]:
            self.path(name).unlink(missing_ok=True)
        self.write("lib/systemd/system/basalt.service", (REPOSITORY / "tools/package/basalt.service").read_text())
        shutil.copytree(DOCS, self.path("usr/share/doc/basalt/docs"), dirs_exist_ok=True)
        systemctl = Path(__file__).with_name("systemctl.py").read_text()
        self.write("usr/local/bin/systemctl", f"#!{Path(sys.executable).resolve()} -IS\n{systemctl}", 0o755)
        self.write("usr/local/bin/journalctl", '#!/bin/sh\n[ "$1" = -u ] && cat "/var/log/$2.journal"\n', 0o755)

    def install(self, name: str, program: Path) -> None:
        """Replaces /usr/bin/NAME. As with a package, a running process keeps its program."""
        target = self.path(f"usr/bin/{name}")
        self.path(f"usr/local/bin/{name}").unlink(missing_ok=True)
        if not target.exists():
            target.touch()
        host("mount", "--bind", "-o", "ro", program, target)

    def new_disk(self) -> Path:
        self.disks += 1
        return self.folder / f"disk{self.disks}"

    def mount(self, path: str, disk: Path | None = None, owner: str = "basalt") -> Path:
        """Mounts a disk, by default an empty one. A disk is a directory of the host."""
        if disk is None:
            disk = self.new_disk()
            disk.mkdir()
            os.chown(disk, USERS[owner], USERS[owner])
        self.path(path).mkdir(parents=True, exist_ok=True)
        host("mount", "--bind", disk, self.path(path))
        return disk

    def unmount(self, path: str) -> None:
        host("umount", "--lazy", self.path(path))

    def attach(self, name: str, size: int) -> Path:
        """Makes an empty block device appear under this name, and returns its file."""
        image = self.new_disk()
        host("truncate", "--size", str(size), image)
        device = host("losetup", "--find", "--show", image)
        # A device that is detached while it is open remains until this process ends.
        number = os.fstat(os.open(device, os.O_RDONLY)).st_rdev
        host("losetup", "--detach", device)
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).unlink(missing_ok=True)
        os.mknod(self.path(name), stat.S_IFBLK | 0o600, number)
        os.chown(self.path(name), USERS["basalt"], USERS["basalt"])
        return image

    def attempt(self, commands: str) -> tuple[bool, str]:
        """Runs commands in the shell, which keeps its variables. Returns whether all succeeded, and their output."""
        assert self.shell.stdin and self.shell.stdout
        self.write("run/commands", commands + "\n")
        line = "failed=0; trap 'failed=1' ERR; source /run/commands </dev/null; trap - ERR"
        self.shell.stdin.write(f"{line}; printf '\\0{END[1:]}%s\\0' $failed\n".encode())
        self.shell.stdin.flush()
        output, deadline = b"", time.monotonic() + TIMEOUT
        while not (END.encode() in output and output.endswith(b"\0")):
            is_ready = select.select([self.shell.stdout], [], [], max(0, deadline - time.monotonic()))[0]
            more = os.read(self.shell.stdout.fileno(), 1 << 16) if is_ready else b""
            assert more, f"this did not end on {self.folder.name}:\n{commands}\n{output.decode(errors='replace')}"
            output += more
        text, _, failed = output.decode(errors="replace").rpartition(END)
        return failed == "0\0", text.strip()

    def run(self, commands: str) -> str:
        has_succeeded, output = self.attempt(commands)
        assert has_succeeded, f"this failed on {self.folder.name}:\n{commands}\n{output}"
        return output

    def journal(self) -> str:
        file = self.path("var/log/basalt.journal")
        return file.read_text() if file.exists() else ""
