"""Backups of objects, drives and Iceberg tables, and their restoration."""

import base64
import json
import time

from lab import Lab, Node, await_log, await_state, on_all
from procedure import Text, procedure

PAGE = "runbooks/backup-and-restore.md"


def copy_drives(nodes: list[Node], page: Text) -> None:
    on_all(nodes, page("DRIVES=(") + '\nmkdir -p "$BACKUP"')
    on_all(nodes, page("basalt_wait"))
    on_all(nodes, page("systemctl stop"))
    assert all(output.count(" copied") == 4 for output in on_all(nodes, page("tar --create")))
    on_all(nodes, page("systemctl start"))


def restore_drives(nodes: list[Node], page: Text) -> None:
    on_all(nodes, page("systemctl stop"))
    assert all(output.count(" restored") == 4 for output in on_all(nodes, page("tar --extract")))
    on_all(nodes, page("systemctl start"))
    assert set(on_all(nodes, page("basalt_degraded"))) == {"healthy"}
    assert "Activated" in nodes[0].run(page("admin activate"))


@procedure(f"{PAGE}#copy-objects", skips=["mc mirror", "mc diff"])
def copy_and_restore_objects(lab: Lab, page: Text) -> None:
    node = lab.server()
    node.alias("backup", lab.server(1))
    node.upload("store/photos")
    node.run(page("--ignore-existing backup/photos"))
    for accident in ["mc rb --force store/photos", "head -c 700 /dev/zero | mc pipe store/photos/2024/700"]:
        node.run(accident)
        node.run(page("--ignore-existing store/photos"))
        assert node.run("mc diff backup/photos store/photos") == ""
        node.verify("store/photos")


@procedure(
    f"{PAGE}#back-up-one-node",
    f"{PAGE}#verify-a-backup",
    f"{PAGE}#restore-one-node",
    f"{PAGE}#restore-by-hand",
    skips=["basalt backup"],
)
def back_up_and_restore_one_node(lab: Lab, backup: Text, verify: Text, restore: Text, by_hand: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    node.run("mc admin user add store alice alice-secret")
    node.run(backup("--to /backup/monday"))
    node.run(backup("--to -"))
    assert "Every file matches" in node.run(verify("--verify") + " 2>&1")
    unpack_and_copy = "\n".join(["rm -r /backup/monday", by_hand("tar --extract"), by_hand("cp --sparse")])
    for command in [restore("restore /backup/monday"), restore("restore - "), unpack_and_copy]:
        node.run("mc rm --recursive --force store/photos; mc admin user remove store alice")
        node.run("echo later | mc pipe store/photos/later")
        node.run(restore("systemctl stop"))
        node.run(command)
        assert node.run(restore("basalt_wait")).endswith("healthy")
        node.run(restore("admin activate"))
        node.verify("store/photos")
        node.run("mc admin user info store alice")


@procedure(f"{PAGE}#test-a-backup")
def test_a_backup(lab: Lab, page: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    node.run(Text(f"{PAGE}#back-up-one-node")("--to /backup/monday"))
    node.run(f"({page('basalt restore')}) >/backup/test.log 2>&1 &")
    health = "curl --silent --head http://127.0.0.1:9100/minio/health/cluster"
    assert "basalt admin activate" in node.run(f"until {health} --fail; do sleep 1; done")
    node.run('mc alias set test http://127.0.0.1:9100 "$ACCESS_KEY" "$SECRET_KEY"')
    node.verify("test/photos")
    node.run(page("admin activate", {"ALIAS": "test"}))
    assert "x-basalt-copy" not in node.run(health)
    node.run("mc admin service stop test")


@procedure(f"{PAGE}#copy-drives", f"{PAGE}#restore-drives")
def copy_and_restore_drives(lab: Lab, copy: Text, restore: Text) -> None:
    nodes = lab.cluster(4)
    first = nodes[0]
    first.upload("store/photos")
    first.run("mc admin user add store alice alice-secret")
    copy_drives(nodes, copy)
    first.run("basalt_wait; mc rm --recursive --force store/photos; mc admin user remove store alice")
    first.run("echo later | mc pipe store/photos/later")
    restore_drives(nodes, restore)
    first.verify("store/photos")
    first.run("mc admin user info store alice")


@procedure(f"{PAGE}#if-only-some-drives-are-restored")
def restore_only_some_drives(lab: Lab, page: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    copy_drives([node], Text(f"{PAGE}#copy-drives"))
    node.run("basalt_wait")
    node.upload("store/photos", "later")

    def restore(*drives: int) -> None:
        paths = " ".join(f"/mnt/drive{drive}" for drive in drives)
        node.run(f"basalt_wait; systemctl stop basalt; DRIVES=({paths})")
        node.run(Text(f"{PAGE}#restore-drives")("tar --extract"))
        node.run("systemctl start basalt >/dev/null 2>&1 &")

    restore(1, 2)
    await_log(node, "drive is out of date: it was restored from a snapshot or lost writes", 2)
    await_log(node, "drive healed", 2)
    node.verify("store/photos")

    restore(1, 2, 3)
    await_log(node, "drive is out of date", 5)
    await_state(node, "unavailable")
    node.run("systemctl stop basalt; rm /mnt/drive4/*")
    node.run(f"runuser -u basalt -- {page('basalt replace')} /mnt/drive4")
    node.run("systemctl start basalt; basalt_wait; rm -r /home/objects/later")
    assert "Activated" in node.run(page("admin activate", {"ALIAS": "store"}))
    node.verify("store/photos")


@procedure("operating/iceberg.md#restore-from-a-replica-or-backup")
def restore_iceberg_tables(lab: Lab, page: Text) -> None:
    node, copy = lab.server(1), lab.server(1)
    node.alias("backup", copy)
    node.run(f"SOURCE={node.url} TARGET={copy.url}; mc mb store/lake backup/lake")

    def catalog(server: str, path: str, body: object = None) -> str:
        signed = '--aws-sigv4 aws:amz:us-east-1:s3 --user "$ACCESS_KEY:$SECRET_KEY"'
        data = f"--json '{json.dumps(body)}'" if body else ""
        return node.run(f"curl --silent --fail-with-body {signed} {data} ${server}/_iceberg/v1/lake/{path}")

    schema = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "long", "required": True}]}
    catalog("SOURCE", "namespaces", {"namespace": ["shop"]})
    table = json.loads(catalog("SOURCE", "namespaces/shop/tables", {"name": "orders", "schema": schema}))
    node.run(page("/export"))
    node.run(f"{page.inline('mc mirror')} store/lake backup/lake")
    for _ in range(2):
        node.run(page("/import"))
        restored = json.loads(catalog("TARGET", "namespaces/shop/tables/orders"))
        assert restored["metadata"]["table-uuid"] == table["metadata"]["table-uuid"]


def empty_manifest_list() -> bytes:
    """An Avro file without records. Lengths below 64 take one byte, and those below 8192 two."""
    fields = [{"name": "manifest_path", "type": "string", "field-id": 500}]
    schema = json.dumps({"type": "record", "name": "manifest_file", "fields": fields}).encode()
    length = bytes([2 * len(schema) % 128 + 128, 2 * len(schema) // 128])
    return b"Obj\x01\x02\x16avro.schema" + length + schema + b"\x00" + bytes(16)


@procedure("operating/table-maintenance.md#restore-an-expired-snapshot")
def restore_an_expired_snapshot(lab: Lab, page: Text) -> None:
    node, expired = lab.server(1), 4815162342
    signed = '--aws-sigv4 aws:amz:us-east-1:s3 --user "$ACCESS_KEY:$SECRET_KEY"'
    node.run(f'mc mb store/lake; catalog() {{ curl -s --fail-with-body {signed} "{node.url}/_iceberg/v1/lake/$@"; }}')

    def post(path: str, body: object) -> str:
        return node.run(f"catalog {path} --json '{json.dumps(body)}'")

    schema = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "long", "required": True}]}
    properties = {"history.expire.max-snapshot-age-ms": "1"}
    post("namespaces", {"namespace": ["demo"]})
    created = post("namespaces/demo/tables", {"name": "numbers", "schema": schema, "properties": properties})
    location, table = json.loads(created)["metadata"]["location"], "namespaces/demo/tables/numbers"
    for sequence, snapshot_id in enumerate([expired, 2], 1):
        manifests = f"{location}/metadata/snap-{snapshot_id}.avro"
        content = base64.b64encode(empty_manifest_list()).decode()
        node.run(f"echo {content} | base64 -d | mc pipe {manifests.replace('s3://', 'store/')}")
        snapshot = {
            "snapshot-id": snapshot_id,
            "sequence-number": sequence,
            "timestamp-ms": int(time.time() * 1000),
            "manifest-list": manifests,
            "summary": {"operation": "append"},
        }
        branch = {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": snapshot_id}
        post(table, {"requirements": [], "updates": [{"action": "add-snapshot", "snapshot": snapshot}, branch]})
    post(f"{table}/maintenance", {"dry-run": False})
    assert len(json.loads(node.run(f"catalog {table}"))["metadata"]["snapshots"]) == 1
    assert str(expired) in node.run(page("maintenance/expired"))
    assert json.loads(node.run(f"catalog {table}"))["metadata"]["current-snapshot-id"] == expired
