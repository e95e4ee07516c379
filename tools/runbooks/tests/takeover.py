"""Takeovers of MinIO's drives that are undone, or that lack a drive."""

import shutil

from lab import PASSWORD, USER, Lab, Node, await_log, await_state, wait_until
from procedure import Text, procedure

PAGE = "getting-started/migration.md"
MINIO_UNIT = """[Service]
User=minio-user
EnvironmentFile=/etc/default/minio
ExecStart=/usr/bin/minio server $MINIO_OPTS $MINIO_VOLUMES
"""
AS_MINIO = "runuser -u minio-user -- "


def start_minio(node: Node) -> None:
    node.run("systemctl start minio")
    wait_until("MinIO", lambda: node.attempt("mc ls store")[0])


def minio_with_objects(lab: Lab) -> Node:
    node = lab.node()
    node.install("minio", lab.programs.minio)
    node.mount_drives(4, owner="minio-user")
    variables = {
        "MINIO_VOLUMES": "/mnt/drive{1...4}",
        "MINIO_OPTS": f"--address 127.0.0.1:{node.port}",
        "MINIO_ROOT_USER": USER,
        "MINIO_ROOT_PASSWORD": PASSWORD,
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
        # MinIO refuses drives on the root file system otherwise.
        "MINIO_CI_CD": "on",
        "HOME": "/home/minio",
        "BASALT_CORES": "1",
        "BASALT_MEMORY": "512MiB",
    }
    node.write("etc/default/minio", "".join(f'{name}="{value}"\n' for name, value in variables.items()))
    node.write("lib/systemd/system/minio.service", MINIO_UNIT)
    node.write("etc/systemd/system/basalt.service.d/override.conf", "[Service]\nUser=minio-user\n")
    node.run("install -d -o minio-user /home/minio")
    start_minio(node)
    node.upload("store/photos")
    return node


def as_minio(command: str) -> str:
    """Runs the command as MinIO's user, with MinIO's variables."""
    return f"(set -a; . /etc/default/minio; {AS_MINIO}bash -e <<'END'\n{command}\nEND\n)"


def take_over(node: Node) -> None:
    node.write("etc/default/basalt", "BASALT_CONFIRM=minio\n")
    node.run("systemctl start basalt")
    wait_until("the import", lambda: node.attempt("curl --silent --fail $URL/minio/health/ready")[0])


def url(node: Node, placeholder: str = "http://node1:9000") -> dict[str, str]:
    return {placeholder: node.url}


def convert(node: Node) -> str:
    page = Text(f"{PAGE}#5-convert-the-point-of-no-return")
    node.run(as_minio(page("convert start http", url(node))))
    return node.run(as_minio(page("convert status URL", url(node, "URL")) + " --follow"))


@procedure(f"{PAGE}#2-stop-minio", f"{PAGE}#3-start-basalt", f"{PAGE}#going-back")
def interrupt_and_undo_a_takeover(lab: Lab, stop: Text, start: Text, back: Text) -> None:
    node = minio_with_objects(lab)
    node.run(stop("systemctl"))
    node.run(as_minio(start("basalt server") + " >/home/minio/log 2>&1 &\necho $! >/home/minio/pid"))
    wait_until("the fence", (node.drives[1] / "basalt.minio").exists)
    node.run("kill -9 $(cat /home/minio/pid)")
    take_over(node)
    node.verify("store/photos")

    node.run("echo new | mc pipe store/photos/new; mc rm store/photos/2024/700; cd /home/minio")
    changes = node.run(as_minio(back("--dry-run", url(node))))
    assert "new" in changes and "2024/700" in changes, changes
    node.run(as_minio(back("changes.txt", url(node))))
    assert "2024/700" in node.path("home/minio/changes.txt").read_text()
    wait_until("Basalt to stop", lambda: not node.attempt("systemctl is-active basalt")[0])
    start_minio(node)
    node.verify("store/photos")
    node.run("rm /mnt/drive?/basalt.reverted-*")

    node.run(stop("systemctl"))
    take_over(node)
    node.run("mc rm store/photos/2024/700; systemctl kill --signal=KILL basalt")
    node.run(as_minio(back("--offline")))
    start_minio(node)
    node.verify("store/photos")


@procedure("runbooks/degraded-set.md#unconverted-objects-from-minio")
def replace_a_drive_before_the_conversion(lab: Lab, page: Text) -> None:
    node = minio_with_objects(lab)
    node.run("systemctl stop minio")
    take_over(node)
    await_state(node, "healthy")
    assert node.run(page("basalt_admin")) == ""
    for original in [node.drives[2], None]:
        healed = node.journal().count("drive healed")
        node.unmount("/mnt/drive2")
        node.mount("/mnt/drive2", owner="minio-user")
        await_log(node, "drive healed", healed + 1)
        await_log(node, "4 of 4 drives online; reads and writes continue, but unconverted objects from MinIO lack")
        assert "/mnt/drive2" in node.run(page("basalt_admin"))
        assert node.run("basalt_state") == "degraded"
        assert "unconverted objects" in node.run("systemctl status basalt")
        if original:
            node.unmount("/mnt/drive2")
            node.mount("/mnt/drive2", original)
            await_state(node, "healthy")
    node.run(page("convert start"))
    node.run(page("basalt_wait"))
    for drive in [1, 3]:
        node.unmount(f"/mnt/drive{drive}")
    await_state(node, "read-only")
    node.verify("store/photos")


@procedure(f"{PAGE}#if-a-missing-drive-returns")
def recover_a_key_from_a_drive_that_returned(lab: Lab, page: Text) -> None:
    node, key = minio_with_objects(lab), "photos/2024/300000"
    node.run("systemctl stop minio")
    shutil.rmtree(node.drives[1] / key)
    for drive in [3, 4]:
        node.unmount(f"/mnt/drive{drive}")
        node.mount(f"/mnt/drive{drive}", owner="minio-user")
    take_over(node)
    node.run(as_minio(f"basalt minio convert start {node.url}"))
    status = as_minio(f"basalt minio convert status {node.url}")
    wait_until("the other keys", lambda: all(it in node.run(status) for it in ["4 of ", f"skipped {key}"]))

    node.run("install -d -o minio-user /rescue /rescue/d{1..4}")
    for drive in range(1, 5):
        source = f"/mnt/drive{drive}" if drive < 3 else f"/mnt/returned{drive}"
        if drive >= 3:
            node.mount(source, node.drives[drive])
        copy = page("cp -a", {"BUCKET/KEY": key, "dN": f"d{drive}"})
        assert node.attempt(as_minio(f"cd {source}; {copy}"))[0] == (drive != 1)
    node.run(as_minio(page("basalt server", {":9100": f":{node.port + 10}"})) + " >>/var/log/basalt.journal 2>&1 &")
    node.run(f"mc alias set rescue http://127.0.0.1:{node.port + 10} {USER} '{PASSWORD}' --api s3v4")
    wait_until("the copy", lambda: node.attempt(f"mc cp rescue/{key} /home/recovered")[0])
    node.run(f"mv /mnt/drive2/{key} /home/moved")
    node.run(f"""
        curl --silent --show-error --fail --aws-sigv4 aws:amz:us-east-1:s3 --user "$ACCESS_KEY:$SECRET_KEY" \\
          --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --header 'If-None-Match: *' \\
          --upload-file /home/recovered $URL/{key}
    """)
    assert "finished" in convert(node)
    node.verify("store/photos")


@procedure(
    "getting-started/copy-from-minio.md#5-copy-the-objects",
    "getting-started/copy-from-minio.md#6-switch-over",
    skips=["basalt mirror"],
)
def copy_the_last_changes_from_minio(lab: Lab, copy: Text, switch: Text) -> None:
    node = minio_with_objects(lab)
    node.alias("old", node)
    node.alias("new", lab.server(1))
    node.run(copy("basalt mirror"))
    node.run("""
        cd /home/objects/2024; head -c 700 /dev/urandom >700; echo longer >0; echo added >added; rm 90000
        mc cp 0 700 added old/photos/2024/; mc rm old/photos/2024/90000
    """)
    node.run(switch("basalt mirror"))
    differences = node.run(switch("basalt diff"))
    assert not differences, differences
    node.verify("new/photos")
