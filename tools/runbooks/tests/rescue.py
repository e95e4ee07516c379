"""Getting objects back from drives on which no server can serve them."""

from lab import Lab, Node, wait_until
from procedure import Text, procedure

PAGE = "operating/rescue.md"


def torn_copy(lab: Lab) -> Node:
    """A stopped node. Two of its drives are older than the others, one is empty, and all are mounted read-only."""
    node = lab.server()
    node.upload("store/photos")
    node.run("systemctl stop basalt; mkdir /home/old; cp -a /mnt/drive{1,2} /home/old; systemctl start basalt")
    node.run("basalt_wait; echo later | mc pipe store/photos/later; mc rm store/photos/later; systemctl stop basalt")
    node.run("for n in 1 2; do cp -a /home/old/drive$n/. /mnt/drive$n; done; rm /mnt/drive4/*")
    node.run("for n in 1 2 3 4; do mount -o remount,bind,ro /mnt/drive$n; done")
    return node


@procedure(f"{PAGE}#prepare-the-drives", f"{PAGE}#export-to-a-directory")
def export_to_a_directory(lab: Lab, _preparation: Text, page: Text) -> None:
    node = torn_copy(lab)
    node.run("mkdir -p /backup")
    for _ in ["the first run", "a resumption"]:
        _, output = node.attempt(page("basalt export"))
        assert "objects with" in output, output
        node.run("diff --recursive /home/objects /backup/rescued/photos")
        assert node.run("tail -n 1 /backup/rescued/_basalt/report.txt").startswith("finished")
        node.run("rm /backup/rescued/photos/2024/700")


@procedure(f"{PAGE}#serve-over-s3")
def serve_over_s3(lab: Lab, page: Text) -> None:
    node = torn_copy(lab)
    node.alias("store", lab.server(1))
    node.run("mc mb store/photos; cd /home")
    node.run(f"( {page('--rescue')}\n) 2> /home/rescue.log &")
    wait_until("the report", lambda: node.attempt("grep -q 'the report is complete' /home/rescue.log")[0])
    node.run(page("mc mirror"))
    node.verify("store/photos")
