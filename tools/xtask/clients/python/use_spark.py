"""Spark with Hadoop's S3A on a bucket with default encryption. S3A is not told about the encryption."""
import os
import sys
from pathlib import Path

from pyspark.sql import SparkSession, functions

from checks import ACCESS, BUCKET, ENDPOINT, REGION, SECRET, SHORT, aws_client, java_trust, run

ROWS = 10_000 if SHORT else 200_000
# Of 128 hexadecimal digits each: three parts of 5 MiB.
LARGE_ROWS = 100_000
ROOT = f"s3a://{BUCKET}"
# Installed beside this Python environment.
JARS = Path(sys.prefix).parent / "maven-s3a"
s3 = aws_client("s3")


os.environ.update(SPARK_LOCAL_IP="127.0.0.1", PYSPARK_PYTHON=sys.executable)
spark = SparkSession.builder.master("local[2]").config(map={
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
    "spark.log.level": "ERROR",
    "spark.local.dir": str(Path("scratch").resolve()),
    "spark.sql.shuffle.partitions": "2",
    "spark.driver.extraClassPath": f"{JARS}/*",
    "spark.driver.extraJavaOptions": java_trust(),
    "spark.hadoop.fs.s3a.endpoint": ENDPOINT,
    "spark.hadoop.fs.s3a.endpoint.region": REGION,
    "spark.hadoop.fs.s3a.path.style.access": "true",
    "spark.hadoop.fs.s3a.aws.credentials.provider": "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider",
    "spark.hadoop.fs.s3a.access.key": ACCESS,
    "spark.hadoop.fs.s3a.secret.key": SECRET,
    "spark.hadoop.fs.s3a.multipart.size": "5M",
    "spark.hadoop.fs.s3a.multipart.threshold": "5M",
}).getOrCreate()


def rows(start, count):
    return spark.range(start, start + count, numPartitions=2).withColumn("group", functions.col("id") % 3)


def ids(frame):
    return sorted(row.id for row in frame.select("id").collect())


def objects(prefix=""):
    return s3.list_objects_v2(Bucket=BUCKET, Prefix=prefix).get("Contents", [])


def the_bucket_gets_default_encryption():
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    s3.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [rule]})


def partitioned_parquet_is_committed_and_appended_to():
    for start in (0, ROWS):
        rows(start, ROWS).write.mode("append").partitionBy("group").parquet(f"{ROOT}/table")
    assert ids(spark.read.parquet(f"{ROOT}/table")) == list(range(2 * ROWS))
    keys = [one["Key"] for one in objects("table/")]
    assert "table/_SUCCESS" in keys and not any("_temporary" in key for key in keys), keys


def a_scan_with_filters():
    found = ids(spark.read.parquet(f"{ROOT}/table").where(f"group = 1 and id >= {ROWS}"))
    assert found == [number for number in range(ROWS, 2 * ROWS) if number % 3 == 1]


def a_large_file_is_uploaded_and_renamed_in_parts():
    digest = functions.sha2(functions.col("id").cast("string"), 512)
    written = rows(0, LARGE_ROWS).withColumn("digest", digest).coalesce(1)
    written.write.option("compression", "none").parquet(f"{ROOT}/large")
    read = spark.read.parquet(f"{ROOT}/large")
    assert ids(read.where(functions.col("digest") == digest)) == list(range(LARGE_ROWS))
    [file] = [one for one in objects("large/") if one["Key"].endswith(".parquet")]
    assert file["ETag"].endswith('-3"'), file


def an_overwrite_removes_the_former_files():
    rows(0, 10).write.mode("overwrite").parquet(f"{ROOT}/table")
    assert ids(spark.read.parquet(f"{ROOT}/table")) == list(range(10))
    assert not objects("table/group=")


def every_object_is_encrypted():
    found = {one["Key"]: s3.head_object(Bucket=BUCKET, Key=one["Key"]).get("ServerSideEncryption")
             for one in objects()}
    assert set(found.values()) == {"AES256"}, found


run(the_bucket_gets_default_encryption, partitioned_parquet_is_committed_and_appended_to, a_scan_with_filters,
    a_large_file_is_uploaded_and_renamed_in_parts, an_overwrite_removes_the_former_files,
    every_object_is_encrypted)
spark.stop()
