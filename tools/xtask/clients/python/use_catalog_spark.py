"""Spark on the Iceberg catalog, with the settings from the manual: OAuth2 and vended credentials."""

import json
import os
import re
import ssl
import sys
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from checks import ACCESS, AUTHORITY, BUCKET, ENDPOINT, SECRET, java_trust, run
from manual import catalog_example
from pyspark.sql import SparkSession

example = catalog_example("Spark", "sh", (ENDPOINT, BUCKET), (ACCESS, SECRET))
del os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"], os.environ["AWS_REGION"]
os.environ.update(SPARK_LOCAL_IP="127.0.0.1", PYSPARK_PYTHON=sys.executable)
# install.sh provides this Java, because compute_table_stats refuses a later one.
if (java := Path(sys.prefix).parents[1] / "toolchains/openjdk-21/lib/jvm").is_dir():
    os.environ["JAVA_HOME"] = str(java)
settings = dict(re.findall(r"--conf (\S+?)=(\S+)", example))
spark = SparkSession.builder.master("local[2]").config(map=settings | {
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
    "spark.log.level": "ERROR",
    "spark.local.dir": str(Path("scratch").resolve()),
    "spark.sql.shuffle.partitions": "2",
    # The example's packages are installed beside this Python environment.
    "spark.driver.extraClassPath": f"{Path(sys.prefix).parent}/maven-iceberg-spark/*",
    "spark.driver.extraJavaOptions": f"{settings["spark.driver.extraJavaOptions"]} {java_trust()}",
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


def maintain(table):
    def post(path, body, **headers):
        request = Request(f"{ENDPOINT}/_iceberg/v1/{path}", body.encode(), headers)
        with urlopen(request, context=ssl.create_default_context(cafile=AUTHORITY or None)) as response:
            return json.load(response)

    form = urlencode({"grant_type": "client_credentials", "client_id": ACCESS, "client_secret": SECRET})
    token = post("oauth/tokens", form)["access_token"]
    path = f"{BUCKET}/namespaces/demo/tables/{table}/maintenance"
    return post(path, '{"dry-run": false}', Authorization=f"Bearer {token}")["last-run"]["freed"]


def stored_files(table):
    """Every object in the table's location, and the statistics files among them that Java can open."""
    jvm = spark._jvm
    loaded = jvm.org.apache.iceberg.spark.Spark3Util.loadIcebergTable(spark._jsparkSession, table)
    for file in loaded.statisticsFiles():
        reader = jvm.org.apache.iceberg.puffin.Puffin.read(loaded.io().newInputFile(file.path())).build()
        assert reader.fileMetadata().blobs()
    files = loaded.io().listPrefix(loaded.location() + "/").iterator()
    return {file.location() for file in files}, {file.path() for file in loaded.statisticsFiles()}


def every_retained_snapshot_reads_after_table_maintenance():
    for version, codec in ((2, "gzip"), (3, "zstd")):
        name = f"lake.demo.m{version}"
        spark.sql(f"CREATE TABLE {name} (id BIGINT, `größe` STRING) PARTITIONED BY (`größe`) TBLPROPERTIES ("
                  f"'format-version' = '{version}', 'write.delete.mode' = 'merge-on-read', "
                  f"'write.manifest.compression-codec' = '{codec}', 'write.avro.compression-codec' = '{codec}', "
                  "'write.metadata.compression-codec' = 'gzip', 'history.expire.max-snapshot-age-ms' = '1', "
                  "'history.expire.min-snapshots-to-keep' = '2', 'basalt.maintenance.grace-period-ms' = '0')")
        for statement in (
            "INSERT INTO {0} VALUES (0, 'gone')", "CALL lake.system.compute_table_stats('{0}')",
            "INSERT OVERWRITE {0} VALUES (1, 'a/b c'), (2, 'a/b c'), (3, 'a/b c')", "DELETE FROM {0} WHERE id = 1",
            "CALL lake.system.compute_table_stats('{0}')", "ALTER TABLE {0} CREATE TAG deleted",
            "ALTER TABLE {0} CREATE BRANCH side", "INSERT INTO {0}.branch_side VALUES (4, 'd')",
            "INSERT OVERWRITE {0} VALUES (5, 'gone')", "INSERT OVERWRITE {0} VALUES (6, 'f'), (7, 'f')",
            "DELETE FROM {0} WHERE id = 6",
        ):
            spark.sql(statement.format(name))

        def contents(name=name):
            spark.sql(f"REFRESH TABLE {name}")
            snapshots = column(f"SELECT snapshot_id FROM {name}.snapshots")
            return {one: sorted(column(f"SELECT id FROM {name} VERSION AS OF {one}")) for one in snapshots}

        before = contents()
        assert maintain(f"m{version}")["snapshots"] == 3
        after = contents()
        assert after.items() < before.items() and sorted(after.values()) == [[2, 3], [2, 3, 4], [6, 7], [7]], after
        assert column(f"SELECT file_path FROM {name}.all_delete_files")
        stored, statistics = stored_files(name)
        needed = statistics.union(*(column(f"SELECT {field} FROM {name}.{table}") for field, table in (
            ("file_path", "all_files"), ("path", "all_manifests"), ("manifest_list", "snapshots"),
            ("file", "metadata_log_entries"))))
        assert len(statistics) == 1 and stored == needed, stored ^ needed
        spark.sql(f"DROP TABLE {name}")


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
    every_retained_snapshot_reads_after_table_maintenance, a_view_follows_a_replaced_table,
    everything_is_renamed_and_dropped)
