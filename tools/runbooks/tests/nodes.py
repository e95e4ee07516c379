"""Nodes that are replaced, restarted, upgraded and rolled back."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from lab import Lab, Node, await_log, await_state, on_all, wait_until
from procedure import Text, procedure


def verify_without(nodes: Sequence[Node], reader: Node) -> None:
    """Shows that the other half of the cluster has its shards."""
    on_all(nodes, "systemctl stop basalt")
    await_state(reader, "read-only")
    reader.verify("store/photos")


@contextmanager
def load(client: Node) -> Iterator[None]:
    """Writes and reads through this node meanwhile. No request may fail, and none is repeated."""
    client.run("""
        request() {
          curl --silent --show-error --fail --aws-sigv4 aws:amz:us-east-1:s3 --user "$ACCESS_KEY:$SECRET_KEY" \\
            --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@" "$URL/load/key"
        }
        mc mb --ignore-existing store/load; rm -f /home/stop
        (
          set -e -o pipefail
          until [ -e /home/stop ]; do
            head -c 100000 /dev/urandom >/home/body; request --upload-file /home/body; request | cmp - /home/body; sleep 0.1
          done
        ) >/home/load.log 2>&1 &
    """)
    yield
    client.run("touch /home/stop; wait $!; cat /home/load.log")


def restart(node: Node, page: Text, client: Node) -> None:
    with load(client):
        assert node.run(page("basalt_may_stop")).endswith("may be stopped")
        node.run(page("systemctl restart"))
        node.run(page("health/ready"))
        assert node.run(page("basalt_wait")) == "healthy"


@procedure("runbooks/replace-a-node.md")
def replace_a_node(lab: Lab, page: Text) -> None:
    *others, old = lab.cluster(4)
    first = others[0]
    first.upload("store/photos")
    for are_drives_lost in [False, True]:
        old.run("systemctl kill --signal=KILL basalt")
        wait_until("a degraded cluster", lambda: first.run(page("basalt_state")) == "degraded")
        first.upload("store/photos", f"meanwhile-{are_drives_lost}")
        new = lab.node(old.port)
        new.write(
            "etc/default/basalt",
            first.path("etc/default/basalt")
            .read_text()
            .replace(f"--address 127.0.0.1:{first.port}", f"--address 127.0.0.1:{new.port}"),
        )
        new.run(page("DRIVES=("))
        if are_drives_lost:
            new.mount_drives(4, owner="minio-user")
            assert len(new.run(page("basalt replace")).splitlines()) == 4
        else:
            new.drives = {number: new.mount(f"/mnt/drive{number}", disk) for number, disk in old.drives.items()}
        new.run(page("systemctl enable"))
        assert new.run(page("basalt_wait")).split().count("online") == 16
        old = new
    others[1].run("systemctl stop basalt")
    first.verify("store/photos")


@procedure("runbooks/rolling-restart.md")
def restart_node_by_node(lab: Lab, page: Text) -> None:
    nodes = lab.cluster(1)
    nodes[0].upload("store/photos")
    for node, client in zip(nodes, nodes[1:] + nodes[:1], strict=True):
        restart(node, page, client)
    starts = [node.journal().count(" serving") for node in nodes]
    nodes[0].run(page("basalt admin service restart") + " store --json")
    wait_until(
        "all restarts", lambda: all(it.journal().count(" serving") > n for it, n in zip(nodes, starts, strict=True))
    )
    nodes[0].run("basalt_wait")
    verify_without(nodes[2:], nodes[0])


@procedure(
    "operating/upgrades.md",
    "operating/upgrades.md#upgrade-node-by-node",
    "operating/upgrades.md#from-020",
    "runbooks/rolling-restart.md",
    skips=["basalt admin service restart"],
)
def interrupt_roll_back_and_finish_an_upgrade(lab: Lab, page: Text, steps: Text, notes: Text, runbook: Text) -> None:
    first, second, *_, last = nodes = lab.cluster(1, lab.programs.previous)
    last.upload("store/photos")
    previous = first.run(page("basalt --version"))

    def upgrade(node: Node) -> None:
        node.install("basalt", lab.programs.server)
        restart(node, runbook, first if node is last else last)

    upgrade(first)
    assert first.run(page("basalt --version")) != previous
    last.upload("store/photos", "mixed")
    second.install("basalt", lab.programs.server)
    on_all(nodes, "systemctl kill --signal=KILL basalt")
    on_all(nodes, steps("systemctl restart") + "; basalt_wait")
    last.verify("store/photos")

    for node in [first, second]:
        node.run(runbook("basalt_may_stop"))
        node.run(notes("fallocate", {"FILE": "/mnt/drive1/basalt.data"}))
        node.install("basalt", lab.programs.previous)
        restart(node, runbook, last)
    last.upload("store/photos", "rolled-back")
    last.verify("store/photos")

    for node in nodes:
        upgrade(node)
    verify_without([first, second], last)


@procedure("operating/upgrades.md#if-you-start-an-older-release-by-mistake")
def start_an_older_release_by_mistake(lab: Lab, _: Text) -> None:
    node = lab.server()
    node.upload("store/photos")
    drives = "cat /mnt/drive?/basalt.data | cksum"
    before = node.run(f"systemctl stop basalt; {drives}")
    node.install("basalt", lab.programs.previous)
    assert not node.attempt("systemctl start basalt")[0]
    assert "the drive was written by a later release" in node.journal()
    assert node.run(drives) == before
    node.install("basalt", lab.programs.server)
    node.run("systemctl start basalt; basalt_wait")
    node.verify("store/photos")


@procedure("operating/pools.md#move-a-drive-to-another-node")
def move_a_drive_to_another_node(lab: Lab, _: Text) -> None:
    one, other, *rest = lab.cluster(1)
    one.upload("store/photos")
    on_all([one, other], "basalt_wait; systemctl stop basalt")
    for node, disk in [(one, other.drives[1]), (other, one.drives[1])]:
        node.unmount("/mnt/drive1")
        node.mount("/mnt/drive1", disk)
    for node in [one, other]:
        node.run("systemctl start basalt")
    await_log(one, "drives have moved")
    one.run("basalt_wait")
    assert "healing a drive" not in one.journal() + other.journal()
    verify_without(rest, one)
