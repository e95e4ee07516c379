"""Sites and replicated buckets that go down, are restored or are lost."""

import json
import re

from lab import Lab, Node, wait_until
from procedure import Text, procedure
from tests.backups import copy_drives, restore_drives

PAGE = "runbooks/failover.md"


def two_deployments(lab: Lab, functions: Text) -> tuple[Node, Node, Node]:
    """Returns Berlin, Paris and the operator's machine."""
    berlin, paris, operator = lab.server(), lab.server(1), lab.node()
    operator.alias("berlin", berlin)
    operator.alias("paris", paris)
    operator.run(functions("caught_up()"))
    return berlin, paris, operator


def two_sites(lab: Lab, functions: Text) -> tuple[Node, Node, Node]:
    berlin, paris, operator = two_deployments(lab, functions)
    operator.run("mc mb --with-versioning berlin/photos")
    operator.upload("berlin/photos")
    operator.run("mc admin replicate add berlin paris")
    await_same(operator)
    return berlin, paris, operator


def await_same(operator: Node) -> None:
    wait_until("the same versions", lambda: operator.attempt("compare berlin/photos paris/photos")[1] == "same")


def crash(node: Node) -> None:
    node.run("systemctl kill --signal=KILL basalt")


def in_terminal(commands: str) -> str:
    return f"script --quiet --return --command 'stty rows 50 cols 200; set -e; {commands}' /dev/null"


@procedure(PAGE, f"{PAGE}#a-site-is-down-for-a-while")
def a_site_is_down(lab: Lab, functions: Text, page: Text) -> None:
    berlin, _, operator = two_sites(lab, functions)
    operator.upload("berlin/photos", "queued")
    crash(berlin)
    wait_until("an offline link", lambda: "offline" in operator.run(page("mc ready")))
    operator.upload("paris/photos", "meanwhile")
    berlin.port += 10
    berlin.url = f"http://127.0.0.1:{berlin.port}"
    berlin.configure("/mnt/drive{1...4}")
    berlin.run("systemctl start basalt")
    operator.alias("berlin", berlin)
    operator.run(page("replicate update"))
    assert operator.run(page("caught_up berlin")) == "same"
    operator.verify("berlin/photos")


@procedure(f"{PAGE}#a-site-was-restored-from-a-backup")
def a_site_was_restored(lab: Lab, page: Text) -> None:
    berlin, _, operator = two_sites(lab, Text(PAGE))
    version = json.loads(operator.run("mc stat --json paris/photos/2024/700"))["versionID"]
    copy_drives([berlin], Text("runbooks/backup-and-restore.md#copy-drives"))
    operator.upload("paris/photos", "later")
    operator.run(f"mc rm --version-id {version} paris/photos/2024/700; rm /home/objects/2024/700")
    operator.run("mc admin user add paris alice alice-secret")
    await_same(operator)
    restore_drives([berlin], Text("runbooks/backup-and-restore.md#restore-drives"))

    status = operator.run(in_terminal(page("resync start")))
    status = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", status)
    assert "Completed" in status and set(re.findall(r"FailedObjects:\s*(\d+)", status)) == {"0"}, status
    assert version in operator.attempt(page("caught_up"))[1]
    operator.run(f"{page('mc rm')} {version} berlin/photos/2024/700")
    assert operator.run(page("caught_up")) == "same"
    operator.verify("berlin/photos")
    operator.run("mc admin user info berlin alice")


@procedure(f"{PAGE}#a-site-is-lost")
def a_site_is_lost(lab: Lab, page: Text) -> None:
    berlin, _, operator = two_sites(lab, Text(PAGE))
    crash(berlin)
    operator.upload("paris/photos", "meanwhile")
    operator.run("mc admin user add paris alice alice-secret")
    operator.run(page("replicate rm"))
    lab.server(port=berlin.port)
    operator.run(page("replicate add"))
    assert operator.run(page("caught_up")) == "same"
    operator.verify("berlin/photos")
    operator.run("mc admin user info berlin alice")


@procedure(f"{PAGE}#the-source-of-a-replicated-bucket-is-down", f"{PAGE}#the-source-of-a-replicated-bucket-is-lost")
def a_source_bucket_is_down_and_then_lost(lab: Lab, down: Text, lost: Text) -> None:
    berlin, paris, operator = two_deployments(lab, Text(PAGE))
    for node in [berlin, paris]:
        node.run("mc mb --with-versioning store/photos; mc admin user add store replicator replicator-secret")
        node.run("mc admin policy attach store consoleAdmin --user replicator")
    urls = {
        f"https://USER:SECRET@{name}.example.com": node.url.replace("//", "//replicator:replicator-secret@")
        for name, node in [("berlin", berlin), ("paris", paris)]
    }
    operator.run(down("BERLIN=", urls))
    operator.run(lost("replicate add"))
    operator.run(down("replicate add"))
    operator.upload("berlin/photos")
    crash(berlin)
    operator.upload("paris/photos", "meanwhile")
    berlin.run("systemctl start basalt")
    assert operator.run(down("healthy berlin")) == "same"
    operator.verify("berlin/photos")

    crash(berlin)
    operator.upload("paris/photos", "after-the-loss")
    lab.server(port=berlin.port).run("""
        mc admin user add store replicator replicator-secret
        mc admin policy attach store consoleAdmin --user replicator
    """)
    operator.run(lost("mc mb"))
    assert operator.run(lost("resync start")).endswith("Completed\nsame")
    operator.run(lost("replicate add"))
    operator.upload("berlin/photos", "returned")
    await_same(operator)
    operator.verify("paris/photos")


@procedure("operating/replication.md#resynchronising-a-target")
def resynchronise_a_target(lab: Lab, page: Text) -> None:
    source, target = lab.server(1), lab.server(1)
    source.alias("backup", target)
    source.run("mc admin user add backup replicator replicator-secret")
    source.run("mc admin policy attach backup consoleAdmin --user replicator")
    remote = target.url.replace("//", "//replicator:replicator-secret@")
    source.run(
        f"mc mb --with-versioning store/lake backup/lake; mc replicate add store/lake --remote-bucket {remote}/lake"
    )
    source.upload("store/lake")
    source.run(Text(PAGE)("compare()"))
    is_same = "compare store/lake backup/lake"
    wait_until("the replicas", lambda: source.attempt(is_same)[0])
    source.run("mc rm --recursive --versions --force backup/lake")
    source.run(page("resync start", {"ARN": "$(mc replicate ls store/lake --json | jq -r .rule.Destination.Bucket)"}))
    wait_until("the resync", lambda: source.attempt(is_same)[0])
    source.verify("backup/lake")


@procedure("operating/sites.md#resynchronising-a-site", "operating/sites.md#removing-a-site")
def resynchronise_and_remove_an_unreachable_site(lab: Lab, resync: Text, removal: Text) -> None:
    _, paris, operator = two_sites(lab, Text(PAGE))
    operator.run(resync("resync start"))
    operator.run("caught_up berlin")
    operator.alias("rome", paris)
    crash(paris)
    operator.run(removal("rm berlin rome", {"rome": "paris"}))
    paris.run("systemctl start basalt")
    operator.run(removal("rm rome rome", {"rome --force": "paris --force"}))
    for site in ["berlin", "rome"]:
        assert not json.loads(operator.run(f"mc admin replicate info --json {site}"))["enabled"]
        operator.verify(f"{site}/photos")
