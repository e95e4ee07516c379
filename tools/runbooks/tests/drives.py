"""Drives that fail, are damaged, run out of space or are lost."""

import os
from collections.abc import Callable
from pathlib import Path

from lab import Lab, Node, await_log, await_state, wait_until
from machine import host
from procedure import Text, procedure

BLOCK = 4096
GIB = 1 << 30
NEW_DEVICE = "/dev/nvme2n1"
READ_ONLY = "set 1: erasure set is read-only: write quorum lost (2 of 4 drives online, 3 needed). Bring"


def verify_without(node: Node, *drives: int) -> None:
    """Shows that the other drives have their shards."""
    for drive in drives:
        node.unmount(f"/mnt/drive{drive}")
    await_state(node, "read-only")
    node.verify("store/photos")


def corrupt_blocks(disk: Path, is_chosen: Callable[[bytes], bool]) -> None:
    """Spares the superblocks in the first MiB."""
    with (disk / "basalt.data").open("r+b") as data:
        offset, corrupted = 1 << 20, 0
        while block := os.pread(data.fileno(), BLOCK, offset):
            if block != bytes(BLOCK) and is_chosen(block):
                corrupted += os.pwrite(data.fileno(), os.urandom(BLOCK), offset)
            offset += BLOCK
    assert corrupted, f"{disk} has no such block"


def repeats(block: bytes) -> bool:
    """Finds the data and parity shards of an object that repeats 64 bytes."""
    return block[:64] * 64 == block


def swap(node: Node, drive: int, disk: Path | None = None) -> None:
    node.unmount(f"/mnt/drive{drive}")
    node.mount(f"/mnt/drive{drive}", disk)


@procedure(
    "runbooks/README.md#prepare-a-shell",
    "runbooks/replace-a-drive.md",
    "operating/troubleshooting.md",
    "operating/troubleshooting.md#check-a-device",
)
def replace_a_drive(lab: Lab, shell: Text, page: Text, messages: Text, device: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    node.run(shell("URL=", {"http://localhost:9000": node.url}))
    assert "/mnt/drive1" in node.run(device("findmnt"))
    assert "Remedy:" in node.run(messages("grep"))
    node.run(page("DRIVE="))
    for is_restarted in [False, True]:
        assert node.run(page("basalt_state")).split().count("online") == 4
        node.run(page("umount"))
        node.upload("store/photos", f"offline-{is_restarted}")
        if is_restarted:
            node.run("systemctl stop basalt")
        node.attach(NEW_DEVICE, 2 * GIB)
        node.run(page("mkfs"))
        if is_restarted:
            node.run("systemctl start basalt")
            node.run(page("basalt replace"))
        node.run(page("healing|online"))
        state, healed = node.run(page("basalt_wait")).splitlines()
        assert state == "healthy" and "/mnt/drive2" in healed
    verify_without(node, 1, 3)


@procedure("runbooks/replace-a-drive.md#repair-or-reseat-a-drive")
def repair_a_drive(lab: Lab, page: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    names = {"ALIAS": "store", "$DRIVE": "/mnt/drive2"}
    node.attach(NEW_DEVICE, 2 * GIB)
    for make in ["mkfs.xfs -fq", "mkfs.ext4 -Fq"]:
        node.run(page("offline", names))
        await_state(node, "degraded")
        node.upload("store/photos", make.split()[0])
        node.run(f"{make} {NEW_DEVICE} && mount {NEW_DEVICE} /mnt/drive2")
        node.run(page("chown", {"$DRIVE": "/mnt/drive2"}))
        node.run(page("online", names))
        await_state(node, "healthy")
    verify_without(node, 1, 3)


@procedure("runbooks/replace-a-drive.md#replace-a-block-device", "operating/deployment.md#block-devices")
def replace_a_block_device(lab: Lab, _: Text, devices: Text) -> None:
    node, name = lab.node(), "/dev/disk/by-partlabel/basalt"
    for number in range(1, 5):
        node.attach(f"{name}{number}", GIB // 2)
    node.configure("")
    credentials = {"USER=…": 'USER="$ACCESS_KEY"', "PASSWORD=…": 'PASSWORD="$SECRET_KEY"'}
    start = devices("basalt server", credentials)
    node.run("set -a; . /etc/default/basalt; set +a; unset BASALT_VOLUMES")
    node.run(f"{start} $BASALT_OPTS >/var/log/basalt.journal 2>&1 &")
    await_state(node, "healthy")
    node.upload("store/photos")
    node.attach(f"{name}2", GIB // 2)
    await_log(node, "drive healed")
    node.run("basalt_wait; kill $!; wait")

    device = {"DEVICE": f"{name}3"}
    node.run(devices("basalt inspect", device))
    node.run(devices("wipefs", device))
    node.run(devices("basalt replace", device))
    node.configure(f"{name}{{1...4}}")
    node.run("systemctl start basalt")
    await_log(node, "drive healed", 2)
    node.run(f"basalt_wait; rm {name}1 {name}4")
    await_state(node, "read-only")
    node.verify("store/photos")


@procedure("runbooks/degraded-set.md", "operating/drives.md#missing-drives", skips=["basalt replace"])
def a_degraded_set(lab: Lab, _: Text, missing: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    node.unmount("/mnt/drive3")
    await_state(node, "degraded")
    assert "offline\t/mnt/drive3" in node.run("basalt_drives")
    node.upload("store/photos", "unmounted")
    node.mount("/mnt/drive3", node.drives[3])
    node.run("basalt_wait; systemctl stop basalt")

    swap(node, 3)
    node.run("systemctl start basalt")
    await_log(node, "drive stays offline")
    node.run(missing("basalt replace"))
    await_log(node, "drive healed")
    node.run("basalt_wait")
    verify_without(node, 1, 2)


@procedure(
    "runbooks/read-only-set.md",
    skips=[f'ERROR {READ_ONLY} … set=0 … missing="…"'],
)
def a_read_only_set(lab: Lab, page: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    for are_lost in [False, True]:
        for drive in [2, 3]:
            node.unmount(f"/mnt/drive{drive}")
        await_state(node, "read-only")
        await_log(node, READ_ONLY)
        assert node.run(page("basalt_state")) == "read-only\noffline\t/mnt/drive2\noffline\t/mnt/drive3"
        reasons = node.run(page("journalctl"))
        assert "/mnt/drive2" in reasons and "/mnt/drive3" in reasons
        node.run("systemctl stop basalt")
        for drive in [2, 3]:
            node.mount(f"/mnt/drive{drive}", None if are_lost else node.drives[drive])
        node.run(page("systemctl start"))
        if are_lost:
            node.run(page("DRIVES=("))
            node.run(page("basalt replace"))
        assert node.run(page("basalt_wait")) == "healthy"
        node.upload("store/photos", f"after-{are_lost}")
    verify_without(node, 1, 4)


@procedure(
    "runbooks/unrecoverable-object.md",
    skips=["unrecoverable\tphotos\t2024/a.jpg\tnull"],
)
def an_unrecoverable_object(lab: Lab, page: Text) -> None:
    node = lab.server()
    node.alias("backup", lab.server(1))
    node.upload("store/photos")
    node.path("home/objects/2024/a.jpg").write_bytes(os.urandom(64) * 16384)
    node.run(
        "mc cp /home/objects/2024/a.jpg store/photos/2024/; mc mb backup/photos; mc mirror store/photos backup/photos"
    )
    node.run("basalt_wait; systemctl stop basalt")
    for disk in list(node.drives.values())[:3]:
        corrupt_blocks(disk, repeats)
    node.run("systemctl start basalt")
    node.attempt(page("basalt admin heal", {"BUCKET": "photos"}))

    assert node.run(page("grep -v")) == "unrecoverable\tphotos\t2024/a.jpg\tnull"
    node.run(page("BUCKET=photos"))
    assert node.run(page("basalt_admin")).count("/mnt/drive") == 3
    assert not node.attempt(page("basalt cat"))[1].endswith("\nreadable")
    node.run(page("basalt rm"))
    node.run(page("basalt cp"))
    assert node.run(page("basalt_wait")) == "healthy"
    node.verify("store/photos")


@procedure("runbooks/replace-a-drive.md#put-a-replaced-drive-back")
def put_a_replaced_drive_back(lab: Lab, _: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    node.run("basalt_wait")
    swap(node, 2)
    await_log(node, "drive healed")
    node.upload("store/photos", "later")
    swap(node, 2, node.drives[2])
    await_log(node, "drive healed", 2)
    node.run("basalt_wait")
    verify_without(node, 1, 3)


@procedure("operating/drives.md#truncated-or-missing-data-files")
def a_truncated_drive(lab: Lab, _: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    node.run("basalt_wait; systemctl stop basalt")
    file = node.drives[2] / "basalt.data"
    content = file.read_bytes()
    os.truncate(file, len(content.rstrip(b"\0")) - (1 << 20))
    node.run("systemctl start basalt")
    await_log(node, "drive is shorter than it was")
    wait_until("the shards to be healed", lambda: node.run("basalt_wait; basalt_degraded") == "healthy")
    verify_without(node, 1, 3)


@procedure("operating/drives.md#an-unreadable-journal-or-manifest")
def replace_a_damaged_drive(lab: Lab, _: Text) -> None:
    node, page = lab.server(), Text("runbooks/replace-a-drive.md")
    node.upload("store/photos")
    node.run("basalt_wait; systemctl stop basalt")
    corrupt_blocks(node.drives[2], lambda _: True)
    node.run("systemctl start basalt")
    wait_until("a damaged drive", lambda: "damaged\t/mnt/drive2" in node.run(page("basalt_state")))
    node.verify("store/photos")
    node.attach(NEW_DEVICE, 2 * GIB)
    for step in ["DRIVE=", "umount", "mkfs", "healing|online", "basalt_wait"]:
        node.run(page(step))
    verify_without(node, 1, 3)


# A loop device cannot be deleted, so a thaw ends the blocked I/O instead.
@procedure("operating/drives.md#a-drive-that-hangs", skips=["echo 1 > /sys/block/sdX/device/delete"])
def a_drive_that_hangs(lab: Lab, _: Text) -> None:
    node = lab.node()
    node.mount_drives(4)
    node.attach(NEW_DEVICE, 2 * GIB)
    node.configure("/mnt/drive{1...4}")
    node.run(f"umount /mnt/drive2; mkfs.xfs -q {NEW_DEVICE}; mount {NEW_DEVICE} /mnt/drive2; chown basalt: /mnt/drive2")
    node.run("systemctl start basalt; basalt_wait; fsfreeze --freeze /mnt/drive2")
    try:
        node.upload("store/photos")
        await_log(node, "drive fenced")
        threads = [line.split() for line in node.run("top -H -b -n 1 -w 200").splitlines()]
        assert any(it[-1].startswith(("io-drive2", "iou-wrk-")) for it in threads if "D" in it), threads
    finally:
        host("fsfreeze", "--unfreeze", node.path("mnt/drive2"))
    await_log(node, "drive is back online")
    node.run("basalt_wait")
    verify_without(node, 1, 3)


@procedure("operating/messages/startup.md#drive-layout")
def end_copy_on_write_of_a_data_file(lab: Lab, page: Text) -> None:
    node, warning = lab.node(), "data file uses copy-on-write"
    node.attach(NEW_DEVICE, 2 * GIB)
    node.configure("/mnt/drive1")
    node.run(f"mkdir /mnt/drive1; mkfs.btrfs -q {NEW_DEVICE}; mount {NEW_DEVICE} /mnt/drive1; cd /mnt/drive1")
    node.run("chown basalt: .; systemctl start basalt")
    node.upload("store/photos")
    # Earlier releases created the file without the attribute.
    node.run("systemctl stop basalt; cp -p --reflink=never basalt.data old; mv old basalt.data; systemctl start basalt")
    await_log(node, warning)
    warnings = node.journal().count(warning)
    node.run(f"systemctl stop basalt; runuser -u basalt -- bash -c '{page('chattr')}'; systemctl start basalt")
    node.verify("store/photos")
    assert node.journal().count(warning) == warnings


@procedure("operating/drives.md#automatic-healing")
def limit_healing(lab: Lab, page: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    node.run(page("drive_workers", {"ALIAS": "store"}))
    assert "drive_workers=4" in node.run("mc admin config get store heal")
    swap(node, 2)
    await_log(node, "drive healed")
    verify_without(node, 1, 3)


@procedure("operating/drives.md#healing-on-demand")
def heal_on_demand(lab: Lab, page: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    node.path("home/objects/2024/a.jpg").write_bytes(os.urandom(64) * 16384)
    node.run("mc cp /home/objects/2024/a.jpg store/photos/2024/; basalt_wait; systemctl stop basalt")
    corrupt_blocks(node.drives[2], repeats)
    node.run("systemctl start basalt")
    node.run(page("basalt admin heal", {"ALIAS/bucket/prefix": "--scan deep store/photos/2024"}))
    verify_without(node, 1, 3)


@procedure("operating/drives.md#full-drives")
def a_full_drive(lab: Lab, _: Text) -> None:
    node = lab.node()
    node.path("mnt/drive1").mkdir()
    host("mount", "-t", "tmpfs", "-o", "size=500m", "none", node.path("mnt/drive1"))
    node.configure("/mnt/drive1")
    node.run(
        "chown basalt: /mnt/drive1; systemctl start basalt; mc mb store/fill; head -c 15M /dev/urandom >/home/file"
    )
    node.upload("store/photos")

    def put(key: object) -> str:
        signed = '--aws-sigv4 aws:amz:us-east-1:s3 --user "$ACCESS_KEY:$SECRET_KEY"'
        body = "--header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --upload-file /home/file"
        return node.attempt(f"curl --silent --write-out '%{{http_code}}' {signed} {body} $URL/fill/{key}")[1]

    for remedy in ["mc rm store/fill/0 store/fill/1 store/fill/2", "mount -o remount,size=1g /mnt/drive1"]:
        refusal = next(response for response in map(put, range(100)) if response != "200")
        assert "XMinioStorageFull" in refusal and refusal.endswith("507"), refusal
        node.verify("store/photos")
        node.run(remedy)
        wait_until("a PUT to succeed", lambda: put("new") == "200")


@procedure(
    "operating/lost-set.md",
    "operating/lost-set.md#steps",
    "operating/lost-set.md#if-old-drives-return",
    skips=["basalt give-up-set"],
)
def give_up_a_lost_set(lab: Lab, _: Text, steps: Text, __: Text) -> None:
    node = lab.server(12, BASALT_ERASURE_SET_DRIVE_COUNT="4")
    node.alias("backup", lab.server(1))
    for prefix in "abcde":
        node.upload("store/photos", prefix)
    node.run("mc admin user add store alice alice-secret; mc mb backup/photos; mc mirror store/photos backup/photos")
    for drive in [9, 10, 11]:
        node.unmount(f"/mnt/drive{drive}")
    await_log(node, "erasure set is unavailable")
    node.unmount("/mnt/drive12")
    for drive in range(9, 13):
        node.mount(f"/mnt/drive{drive}")
    node.run(steps("give-up-set"))
    await_log(node, "erasure set was replaced")
    node.run("basalt_wait")
    assert "< " in node.run(steps("basalt diff"))
    node.verify("store/photos")
    node.run("mc admin user info store alice")

    node.unmount("/mnt/drive9")
    new = node.folder / "disk13"
    node.mount("/mnt/drive9", node.drives[9])
    await_log(node, "it is from before its erasure set was given up")
    swap(node, 9, new)
    node.run("basalt_wait")
    node.verify("store/photos")
