"""HDF5's read-only S3 driver, which looks for `Content-Length` in exactly that spelling."""
import subprocess
from pathlib import Path

from checks import ACCESS, AUTHORITY, BUCKET, ENDPOINT, REGION, SECRET, aws_client, run

VALUES = 200_000
# HDF5 trusts only the system's certificates, so its process sees the test's in their place.
TRUSTING = ["unshare", "--map-root-user", "--mount", "sh", "-c",
            'mount --bind "$0" /etc/ssl/certs/ca-certificates.crt && exec "$@"', AUTHORITY] if AUTHORITY else []


def dump(*arguments: str) -> list[bytes]:
    """The output without its first line, which names the file."""
    done = subprocess.run([*TRUSTING, "h5dump", *arguments], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.splitlines()[1:]


def a_dataset_is_read_by_ranges() -> None:
    Path("values.txt").write_text(" ".join(map(str, range(VALUES))))
    subprocess.run(["h5import", "values.txt", "-dims", str(VALUES), "-type", "TEXTIN", "-size", "32", "-o", "data.h5"],
                   check=True)
    aws_client("s3").put_object(Bucket=BUCKET, Key="data.h5", Body=Path("data.h5").read_bytes())
    remote = dump("--filedriver=ros3", f"--s3-cred=({REGION},{ACCESS},{SECRET})", f"{ENDPOINT}/{BUCKET}/data.h5")
    assert remote == dump("data.h5") and str(VALUES - 1).encode() in b"".join(remote)


run(a_dataset_is_read_by_ranges)
