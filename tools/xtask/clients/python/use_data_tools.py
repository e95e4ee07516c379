"""Runs the examples that docs/clients/data-tools.md marks for the full test run, one per process."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path

import duckdb
import duckdb_extension_httpfs
from checks import ACCESS, AUTHORITY, BUCKET, ENDPOINT, SECRET, aws_client, run
from manual import DOCS, block, substitute

PAGE = "clients/data-tools.md"
# A row of the page's table: the heading, the package if its name differs, and the version.
TESTED = re.compile(r"^\| \[(.+)\]\S+ \| (?:(\w+) )?([\d.]+) \| In the full test run", re.MULTILINE)


def execute(heading: str) -> str:
    """Runs an example with only the variables that the page names, and returns its output."""
    values = {"https://s3.example.com": ENDPOINT, "your-access-key": ACCESS, "your-secret-key": SECRET}
    exports = substitute(block(PAGE, "Prepare", "sh"), {old: shlex.quote(new) for old, new in values.items()})
    program = block(PAGE, "Prepare", "python") + substitute(block(PAGE, heading, "python"), {"lake/": f"{BUCKET}/"})
    environment = {"HOME": os.environ["HOME"]} | ({"SSL_CERT_FILE": AUTHORITY} if AUTHORITY else {})
    script = exports + shlex.join([sys.executable, "-c", program])
    result = subprocess.run(["sh", "-ec", script], env=environment, stdout=subprocess.PIPE, text=True, check=False)
    assert result.returncode == 0, f"exit status {result.returncode}"
    return result.stdout


def example(heading: str, package: str, documented: str) -> Callable[[], None]:
    def check() -> None:
        installed = version(package or heading)
        assert installed == documented, f"the page names version {documented}, but {installed} is installed"
        output = execute(heading)
        assert output == "6\n", output
        prefix = f"{heading.split()[0].lower()}/"
        stored = aws_client("s3").list_objects_v2(Bucket=BUCKET, Prefix=prefix)["Contents"]
        assert any(entry["Key"].endswith(".parquet") for entry in stored), stored

    check.__name__ = heading
    return check


# With the pinned extension in HOME, the example's INSTALL downloads nothing.
extensions = Path(duckdb_extension_httpfs.__file__).parent / f"extensions/v{duckdb.__version__}"
duckdb.install_extension(str(extensions / "httpfs.duckdb_extension"))

page = (DOCS / PAGE).read_text()
rows = TESTED.findall(page)
assert rows and len(rows) == page.count("| In the full test run"), f"cannot read the table of {PAGE}"
run(*(example(*row) for row in rows))
