"""The Iceberg catalog: its page in the manual as written, and PyIceberg and DuckDB on each other's tables."""

import importlib
import json
import os
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from checks import (
    ACCESS,
    AUTHORITY,
    BUCKET,
    ENDPOINT,
    HOST,
    REGION,
    SECRET,
    SECURE,
    aws_client,
    run,
)
from manual import DOCS, catalog_example
from pyiceberg.catalog import load_catalog
from pyiceberg.exceptions import CommitFailedException

URI = f"{ENDPOINT}/_iceberg"
SCHEMA = pa.schema([("id", pa.int64()), ("kind", pa.string())])
s3 = aws_client("s3")

# From here on, a client can reach a table's files only with vended credentials.
del os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
if AUTHORITY:
    os.environ["REQUESTS_CA_BUNDLE"] = os.environ["CURL_CA_BUNDLE"] = AUTHORITY
# With the pinned extensions in HOME, INSTALL downloads nothing.
for extension in ("avro", "httpfs", "iceberg"):
    package = Path(importlib.import_module(f"duckdb_extension_{extension}").__file__).parent
    duckdb.install_extension(str(package / f"extensions/v{duckdb.__version__}/{extension}.duckdb_extension"))

catalog = load_catalog(uri=URI, warehouse=BUCKET, **{
    "rest.sigv4-enabled": "true",
    "rest.signing-region": REGION,
    "client.region": REGION,
    "client.access-key-id": ACCESS,
    "client.secret-access-key": SECRET,
})


def connect():
    db = duckdb.connect()
    if AUTHORITY:
        db.execute(f"LOAD httpfs; SET GLOBAL ca_cert_file = '{AUTHORITY}'")
    return db


def attach(signs=False):
    db = connect()
    options = f"CLIENT_ID '{ACCESS}', CLIENT_SECRET '{SECRET}'"
    if signs:
        db.execute(f"CREATE SECRET signer (TYPE s3, KEY_ID '{ACCESS}', SECRET '{SECRET}', REGION '{REGION}', "
                   f"ENDPOINT '{HOST}', URL_STYLE 'path', USE_SSL {SECURE})")
        options = f"AUTHORIZATION_TYPE 'sigv4', SIGV4_SERVICE 's3tables', SIGV4_REGION '{REGION}', SECRET signer"
    db.execute(f"ATTACH '{BUCKET}' AS lake (TYPE iceberg, ENDPOINT '{URI}', {options})")
    return db


def rows(*ids):
    return pa.table({"id": ids, "kind": [f"k{number % 2}" for number in ids]}, schema=SCHEMA)


def ids(name):
    return sorted(catalog.load_table(name).scan().to_arrow()["id"].to_pylist())


def column(db, query):
    return [value for value, in db.execute(query).fetchall()]


def the_page_runs_as_written():
    def example(heading, language, quote=lambda text: text):
        return catalog_example(heading, language, (ENDPOINT, f"{BUCKET}-page"), (quote(ACCESS), quote(SECRET)))

    subprocess.run(["sh", "-ec", example("Create a bucket", "sh", shlex.quote)], check=True)
    assert connect().execute(example("DuckDB", "sql")).fetchall() == [(6,)]
    printed = []
    exec(example("PyIceberg", "python"), {"print": printed.append})  # noqa: S102
    assert printed == [10], printed


def table_maintenance_is_turned_on_as_its_page_says():
    page = (DOCS / "operating/table-maintenance.md").read_text()
    *steps, restore = re.findall(r"```sh\n(.*?)```", page.replace("/v1/lake/", f"/v1/{BUCKET}-page/"), re.DOTALL)
    variables = os.environ | {"URL": ENDPOINT, "ACCESS_KEY": ACCESS, "SECRET_KEY": SECRET}

    def run(*lines):
        script = "\n".join([steps[0].splitlines()[0], *lines])
        output = subprocess.run(["sh", "-ec", script], env=variables, check=True, capture_output=True, text=True).stdout
        return json.loads("[" + output.replace("}{", "},{") + "]")

    table, mode, bucket = run(*steps)
    assert table.keys() == json.loads(re.search(r"```json\n(.*?)```", page, re.DOTALL)[1]).keys()
    assert table["last-run"]["dry-run"] and mode["mode"] == bucket["mode"] == "on" and not bucket["warnings"]

    load = "catalog namespaces/demo/tables/numbers"
    current = run(load)[0]["metadata"]["current-snapshot-id"]
    updates = [{"action": "remove-snapshot-ref", "ref-name": "main"},
               {"action": "set-properties", "updates": {"history.expire.max-snapshot-age-ms": "0"}}]
    run(f"{load} --json '{json.dumps({'updates': updates})}'", f"""{load}/maintenance --json '{{"dry-run": false}}'""")
    expired, _, restored = run(restore.replace("4815162342", str(current)), load)
    assert current in [snapshot["snapshot-id"] for snapshot in expired["snapshots"]]
    assert restored["metadata"]["current-snapshot-id"] == current


def duckdb_reads_and_changes_a_table_of_pyiceberg():
    catalog.create_namespace("shared data")
    with catalog.create_table_transaction("shared data.python", SCHEMA) as table:
        with table.update_spec() as spec:
            spec.add_identity("kind")
        table.append(rows(1, 2, 3))
    db, name = attach(), 'lake."shared data".python'
    assert column(db, f"SELECT id FROM {name} WHERE kind = 'k1' ORDER BY id") == [1, 3]
    db.execute(f"INSERT INTO {name} VALUES (4, 'k0'); DELETE FROM {name} WHERE id = 1")
    assert ids("shared data.python") == [2, 3, 4]


def pyiceberg_reads_and_changes_a_table_of_duckdb():
    db = attach()
    db.execute("CREATE SCHEMA lake.sql; CREATE TABLE lake.sql.t AS SELECT range AS id, 'k' AS kind FROM range(3)")
    table = catalog.load_table("sql.t")
    table.append(rows(7))
    with table.update_schema() as schema:
        schema.rename_column("kind", "label")
    catalog.rename_table("sql.t", "sql.renamed")
    assert column(attach(), "SELECT label FROM lake.sql.renamed ORDER BY id") == ["k", "k", "k", "k1"]


def duckdb_commits_two_tables_at_once_with_a_signature():
    for name in ("sql.a", "sql.b"):
        catalog.create_table(name, SCHEMA)
    db = attach(signs=True)
    db.execute("BEGIN; INSERT INTO lake.sql.a VALUES (1, 'x'); INSERT INTO lake.sql.b VALUES (2, 'y'); COMMIT")
    assert (ids("sql.a"), ids("sql.b")) == ([1], [2])


def every_format_is_read_by_both():
    for version in (1, 2):
        catalog.create_table(f"sql.v{version}", SCHEMA, properties={"format-version": version}).append(rows(version))
    db = attach()
    db.execute("CREATE TABLE lake.sql.v3 (id BIGINT) WITH ('format-version' = '3'); INSERT INTO lake.sql.v3 VALUES (3)")
    for version in (1, 2, 3):
        assert catalog.load_table(f"sql.v{version}").format_version == version
        assert column(db, f"SELECT id FROM lake.sql.v{version}") == ids(f"sql.v{version}") == [version]


def racing_appends_are_kept_exactly_if_acknowledged():
    def append(number):
        try:
            catalog.load_table("sql.raced").append(rows(number))
        except CommitFailedException:
            return []
        return [number]

    catalog.create_table("sql.raced", SCHEMA)
    with ThreadPoolExecutor(4) as pool:
        acknowledged = [number for kept in pool.map(append, range(12)) for number in kept]
    assert acknowledged and ids("sql.raced") == acknowledged


def added_files_are_read_and_outlive_a_purge():
    file = pa.BufferOutputStream()
    pq.write_table(rows(8, 9), file)
    s3.put_object(Bucket=BUCKET, Key="raw/a.parquet", Body=file.getvalue().to_pybytes())
    own_keys = {"s3.endpoint": ENDPOINT, "s3.region": REGION, "s3.access-key-id": ACCESS, "s3.secret-access-key": SECRET,
                "header.X-Iceberg-Access-Delegation": "none"}
    adopter = load_catalog(uri=URI, warehouse=BUCKET, credential=f"{ACCESS}:{SECRET}", **own_keys)
    adopter.create_table("sql.added", SCHEMA).add_files([f"s3://{BUCKET}/raw/a.parquet"])
    assert ids("sql.added") == column(attach(), "SELECT id FROM lake.sql.added ORDER BY id") == [8, 9]
    catalog.purge_table("sql.added")
    assert s3.list_objects_v2(Bucket=BUCKET, Prefix="raw/")["KeyCount"] == 1


def a_purge_deletes_all_files():
    prefix = catalog.load_table("sql.raced").location().removeprefix(f"s3://{BUCKET}/")
    assert s3.list_objects_v2(Bucket=BUCKET, Prefix=prefix)["KeyCount"] > 3
    catalog.purge_table("sql.raced")
    assert s3.list_objects_v2(Bucket=BUCKET, Prefix=prefix)["KeyCount"] == 0
    assert not catalog.table_exists("sql.raced")


run(the_page_runs_as_written, table_maintenance_is_turned_on_as_its_page_says, duckdb_reads_and_changes_a_table_of_pyiceberg,
    pyiceberg_reads_and_changes_a_table_of_duckdb, duckdb_commits_two_tables_at_once_with_a_signature,
    every_format_is_read_by_both, racing_appends_are_kept_exactly_if_acknowledged,
    added_files_are_read_and_outlive_a_purge, a_purge_deletes_all_files)
