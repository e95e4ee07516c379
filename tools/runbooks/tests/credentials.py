"""Keys that have leaked. The process tests `secrets` and `vault` run the procedures for lost ones."""

import base64
import os

from lab import Lab, await_log
from procedure import Text, procedure


@procedure("operating/encryption.md#changing-the-master-key")
def change_the_master_key(lab: Lab, _: Text) -> None:
    old, new = (f"my-key:{base64.b64encode(os.urandom(32)).decode()}" for _ in range(2))
    node = lab.server(1, MINIO_KMS_SECRET_KEY=old)
    node.run("mc mb store/photos; mc encrypt set sse-s3 store/photos; mc admin user add store alice alice-secret")
    node.run("mc admin policy attach store readwrite --user alice")
    node.upload("store/photos")
    node.configure("/mnt/drive1", MINIO_KMS_SECRET_KEY=new, BASALT_KMS_SECRET_KEY_OLD=old)
    node.run("systemctl restart basalt")
    await_log(node, "key-encryption key rewrapped")
    await_log(node, "user secrets were re-encrypted")
    node.configure("/mnt/drive1", MINIO_KMS_SECRET_KEY=new)
    node.run("systemctl restart basalt; mc alias set alice $URL alice alice-secret")
    node.verify("alice/photos")
