"""HDF5's read-only S3 driver, which looks for `Content-Length` in exactly that spelling."""
import json
import subprocess
from pathlib import Path

from checks import BUCKET, ENDPOINT, aws_client, run, with_system_trust

VALUES = 200_000


def dump(*arguments: str) -> list[bytes]:
    """The output without its first line, which names the file."""
    done = subprocess.run(with_system_trust("h5dump", *arguments), capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.splitlines()[1:]


def a_dataset_is_read_by_ranges() -> None:
    Path("values.txt").write_text(" ".join(map(str, range(VALUES))))
    subprocess.run(["h5import", "values.txt", "-dims", str(VALUES), "-type", "TEXTIN", "-size", "32", "-o", "data.h5"],
                   check=True)
    aws_client("s3").put_object(Bucket=BUCKET, Key="data.h5", Body=Path("data.h5").read_bytes())
    # h5dump 1.10.8 cannot parse any value of --s3-cred.
    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{BUCKET}/*"}
    aws_client("s3").put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Statement": [public]}))
    remote = dump("--filedriver=ros3", f"{ENDPOINT}/{BUCKET}/data.h5")
    assert remote == dump("data.h5") and str(VALUES - 1).encode() in b"".join(remote)


run(a_dataset_is_read_by_ranges)
