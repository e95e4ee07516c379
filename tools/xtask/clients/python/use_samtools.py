"""samtools, whose htslib looks for `ETag` in exactly that spelling and exits with 0 if it stores nothing."""
import os
import random
import subprocess
from pathlib import Path

from checks import BUCKET, HOST, MIB, SECURE, aws_client, run, with_system_trust

READS, READ_LENGTH = 100_000, 100
BASE = f"{'s3' if SECURE else 's3+http'}://{BUCKET}"
ENVIRONMENT = {**os.environ, "HTS_S3_HOST": HOST, "HTS_S3_ADDRESS_STYLE": "path"}


def samtools(*arguments: str) -> bytes:
    done = subprocess.run(with_system_trust("samtools", *arguments), env=ENVIRONMENT, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def write_reads() -> None:
    source = random.Random(1)
    lines = ["@HD\tVN:1.6\tSO:coordinate", f"@SQ\tSN:chr1\tLN:{READS + READ_LENGTH}"]
    for position in range(1, READS + 1):
        bases = "".join(source.choices("ACGT", k=READ_LENGTH))
        lines.append(f"r{position}\t0\tchr1\t{position}\t60\t{READ_LENGTH}M\t*\t0\t0\t{bases}\t*")
    Path("reads.sam").write_text("\n".join(lines) + "\n")


def a_file_of_several_parts_is_stored_whole() -> None:
    for output in ("reads.bam", f"{BASE}/reads.bam"):
        samtools("view", "--no-PG", "--uncompressed", "--output", output, "reads.sam")
    stored = aws_client("s3").get_object(Bucket=BUCKET, Key="reads.bam")["Body"].read()
    assert stored == Path("reads.bam").read_bytes() and len(stored) > 10 * MIB


def a_region_is_read_through_a_stored_index() -> None:
    samtools("index", "reads.bam")
    samtools("index", f"{BASE}/reads.bam")
    region = "chr1:90000-90100"
    expected = samtools("view", "reads.bam", region)
    Path("reads.bam.bai").unlink()
    assert expected and samtools("view", f"{BASE}/reads.bam", region) == expected


write_reads()
run(a_file_of_several_parts_is_stored_whole, a_region_is_read_through_a_stored_index)
