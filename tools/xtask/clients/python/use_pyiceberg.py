"""pyiceberg: tables whose data and metadata are on the store, their catalogue in SQLite beside.

It works with temporary credentials that are limited to one table, as Iceberg catalogs give them to engines.
"""
import json

import pyarrow as pa
from botocore.exceptions import ClientError
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException, ValidationException
from pyiceberg.expressions import GreaterThanOrEqual
from pyiceberg.transforms import IdentityTransform

from checks import ACCESS, BUCKET, ENDPOINT, REGION, SECRET, SECURE, SHORT, aws_client, file_system, run

ROWS = 10_000 if SHORT else 200_000
# Over HTTPS s3fs does its I/O: the other one, pyarrow's, is not told an authority by pyiceberg.
FILES = "fsspec.FsspecFileIO" if SECURE else "pyarrow.PyArrowFileIO"
PROPERTIES = {
    "uri": "sqlite:///catalogue.db",
    "warehouse": f"s3://{BUCKET}/warehouse",
    "s3.endpoint": ENDPOINT,
    "s3.access-key-id": ACCESS,
    "s3.secret-access-key": SECRET,
    "s3.region": REGION,
    "py-io-impl": f"pyiceberg.io.{FILES}",
}
SCHEMA = pa.schema([("id", pa.int64()), ("group", pa.string())])
NAME = "space.table"
OTHER = "space.table2"
PREFIX = "warehouse/space/table/"
POLICY = {"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"],
     "Resource": f"arn:aws:s3:::{BUCKET}/{PREFIX}*"},
    {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": f"arn:aws:s3:::{BUCKET}",
     "Condition": {"StringLike": {"s3:prefix": f"{PREFIX}*"}}},
]}
TEMPORARY = aws_client("sts").assume_role(
    RoleArn="arn:aws:iam::123456789012:role/catalog", RoleSessionName="pyiceberg",
    Policy=json.dumps(POLICY))["Credentials"]
unlimited = SqlCatalog("catalogue", **PROPERTIES)
catalogue = SqlCatalog("catalogue", **{
    **PROPERTIES,
    "s3.access-key-id": TEMPORARY["AccessKeyId"],
    "s3.secret-access-key": TEMPORARY["SecretAccessKey"],
    "s3.session-token": TEMPORARY["SessionToken"],
})


def rows(start, count):
    ids = range(start, start + count)
    return pa.table({"id": list(ids), "group": [f"g{number % 3}" for number in ids]}, schema=SCHEMA)


def ids(table, **options):
    return sorted(table.scan(**options).to_arrow()["id"].to_pylist())


def a_partitioned_table_and_its_commits():
    catalogue.create_namespace("space")
    table = catalogue.create_table(NAME, SCHEMA)
    with table.update_spec() as update:
        update.add_field("group", IdentityTransform(), "group")
    table.append(rows(0, ROWS))
    table.append(rows(ROWS, ROWS))
    assert ids(catalogue.load_table(NAME)) == list(range(2 * ROWS))


def a_scan_with_a_filter():
    table = catalogue.load_table(NAME)
    assert ids(table, row_filter=GreaterThanOrEqual("id", 2 * ROWS - 5)) == list(range(2 * ROWS - 5, 2 * ROWS))
    assert ids(table, row_filter="group = 'g1'") == list(range(1, 2 * ROWS, 3))


def an_older_snapshot():
    table = catalogue.load_table(NAME)
    first = table.history()[0].snapshot_id
    assert ids(table, snapshot_id=first) == list(range(ROWS))


def a_commit_that_came_too_late():
    """It is refused, and succeeds once it has seen the other one."""
    late, early = catalogue.load_table(NAME), catalogue.load_table(NAME)
    early.append(rows(20_000_000, 10))
    try:
        late.overwrite(rows(30_000_000, 10), "id >= 20000000")
        raise AssertionError("it overwrote rows that it has not seen")
    except (CommitFailedException, ValidationException):
        pass
    late.refresh()
    late.overwrite(rows(30_000_000, 10), "id >= 20000000")
    found = ids(catalogue.load_table(NAME), row_filter=GreaterThanOrEqual("id", 10_000_000))
    assert found == list(range(30_000_000, 30_000_010)), found


def another_table_is_denied():
    """Its location begins with the location of the permitted table."""
    other = unlimited.create_table(OTHER, SCHEMA)
    other.append(rows(0, 10))
    for attempt in (lambda: catalogue.load_table(OTHER), lambda: catalogue.create_table("space.new", SCHEMA)):
        try:
            attempt()
            raise AssertionError("the credentials reach another table")
        except PermissionError:
            pass
        except OSError as error:
            assert "ACCESS_DENIED" in str(error), error
    s3 = aws_client("s3", aws_access_key_id=TEMPORARY["AccessKeyId"],
                    aws_secret_access_key=TEMPORARY["SecretAccessKey"], aws_session_token=TEMPORARY["SessionToken"])
    assert s3.list_objects_v2(Bucket=BUCKET, Prefix=PREFIX)["KeyCount"] > 0
    key = other.inspect.files()["file_path"][0].as_py().removeprefix(f"s3://{BUCKET}/")
    for call, arguments in [(s3.get_object, {"Key": key}), (s3.put_object, {"Key": key}),
                            (s3.delete_object, {"Key": key}), (s3.list_objects_v2, {"Prefix": "warehouse/space/"})]:
        try:
            call(Bucket=BUCKET, **arguments)
            raise AssertionError(f"{call.__name__} is allowed")
        except ClientError as error:
            assert error.response["Error"]["Code"] == "AccessDenied", error
    assert ids(unlimited.load_table(OTHER)) == list(range(10))
    unlimited.purge_table(OTHER)


def deletion():
    table = catalogue.load_table(NAME)
    table.delete("id >= 10000000")
    assert ids(catalogue.load_table(NAME)) == list(range(2 * ROWS))


def a_table_that_is_purged_leaves_none_of_its_files():
    """But those of the commit that failed: they never were the table's."""
    fs = file_system()
    files = catalogue.load_table(NAME).inspect.files()["file_path"].to_pylist()
    assert files and all(fs.exists(file) for file in files), files
    catalogue.purge_table(NAME)
    fs.invalidate_cache()
    assert not catalogue.list_tables("space") and not any(fs.exists(file) for file in files)


run(a_partitioned_table_and_its_commits, a_scan_with_a_filter, an_older_snapshot,
    a_commit_that_came_too_late, another_table_is_denied, deletion,
    a_table_that_is_purged_leaves_none_of_its_files)
