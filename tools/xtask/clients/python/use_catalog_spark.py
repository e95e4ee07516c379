"""Spark on the Iceberg catalog, with the settings from the manual: OAuth2 and vended credentials."""

import os
import re
import sys
from pathlib import Path

from checks import ACCESS, BUCKET, ENDPOINT, SECRET, java_trust, run
from manual import catalog_example
from pyspark.sql import SparkSession

example = catalog_example("Spark", "sh", (ENDPOINT, BUCKET), (ACCESS, SECRET))
del os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"], os.environ["AWS_REGION"]
os.environ.update(SPARK_LOCAL_IP="127.0.0.1", PYSPARK_PYTHON=sys.executable)
spark = SparkSession.builder.master("local[2]").config(map=dict(re.findall(r"--conf (\S+?)=(\S+)", example)) | {
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
    "spark.log.level": "ERROR",
    "spark.local.dir": str(Path("scratch").resolve()),
    "spark.sql.shuffle.partitions": "2",
    # The example's packages are installed beside this Python environment.
    "spark.driver.extraClassPath": f"{Path(sys.prefix).parent}/maven-iceberg-spark/*",
    "spark.driver.extraJavaOptions": java_trust(),
}).getOrCreate()


def column(query):
    return [row[0] for row in spark.sql(query).collect()]


def the_query_of_the_page():
    spark.sql("CREATE NAMESPACE lake.demo")
    spark.sql("CREATE TABLE lake.demo.numbers AS SELECT id AS n FROM range(5)")
    assert column(re.search(r'-e "(.*)"', example)[1]) == [10]


def rows_are_merged_and_deleted_in_format_3():
    spark.sql("CREATE TABLE lake.demo.t (id BIGINT, v STRING) PARTITIONED BY (bucket(2, id)) "
              "TBLPROPERTIES ('format-version' = '3', 'write.delete.mode' = 'merge-on-read')")
    spark.sql("INSERT INTO lake.demo.t VALUES (1, 'a'), (2, 'b'), (3, 'c')")
    spark.sql("MERGE INTO lake.demo.t USING (SELECT 3L AS id, 'd' AS v) s ON t.id = s.id WHEN MATCHED THEN UPDATE SET *")
    spark.sql("DELETE FROM lake.demo.t WHERE id = 1")
    assert column("SELECT v FROM lake.demo.t ORDER BY id") == ["b", "d"]


def a_tag_outlives_compaction_and_expiry():
    spark.sql("ALTER TABLE lake.demo.t CREATE TAG before")
    spark.sql("INSERT INTO lake.demo.t VALUES (4, 'e')")
    spark.sql("CALL lake.system.rewrite_data_files(table => 'demo.t', options => map('rewrite-all', 'true'))")
    spark.sql("CALL lake.system.expire_snapshots('demo.t', TIMESTAMP '2999-01-01 00:00:00')")
    spark.sql("CALL lake.system.compute_table_stats('demo.t')")
    assert column("SELECT count(*) FROM lake.demo.t.snapshots") == [2]
    assert column("SELECT v FROM lake.demo.t VERSION AS OF 'before' ORDER BY id") == ["b", "d"]


def a_view_follows_a_replaced_table():
    spark.sql("CREATE VIEW lake.demo.total AS SELECT sum(n) AS n FROM lake.demo.numbers")
    spark.sql("REPLACE TABLE lake.demo.numbers AS SELECT 7L AS n")
    assert column("SELECT n FROM lake.demo.total") == [7]


def everything_is_renamed_and_dropped():
    spark.sql("ALTER TABLE lake.demo.t RENAME TO demo.u")
    for statement in ("VIEW lake.demo.total", "TABLE lake.demo.u", "TABLE lake.demo.numbers", "NAMESPACE lake.demo"):
        spark.sql(f"DROP {statement}")
    assert column("SHOW NAMESPACES IN lake") == []


run(the_query_of_the_page, rows_are_merged_and_deleted_in_format_3, a_tag_outlives_compaction_and_expiry,
    a_view_follows_a_replaced_table, everything_is_renamed_and_dropped)
