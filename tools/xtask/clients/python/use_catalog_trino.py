"""Trino on the Iceberg catalog, with the settings and the team policy from the manual."""

import time

from checks import run
from manual import block, substitute
from team import assert_refused, await_purge, example, folder_of, keys, put
from trino_server import Trino

trino = Trino(example("Trino", "properties"))
sql = trino.query


def column(query):
    return [row[0] for row in sql(query)]


def expire_snapshots(table):
    sql(f"ALTER TABLE {table} EXECUTE expire_snapshots(retention_threshold => '0s')", "lake.expire_snapshots_min_retention=0s")
    assert column(f'SELECT count(*) FROM "{table}$snapshots"') == [1]


def the_query_of_the_page():
    sql("CREATE SCHEMA sales")
    sql("CREATE TABLE numbers (n BIGINT)")
    sql("INSERT INTO numbers VALUES 1, 2, 3, 4")
    query = substitute(block("getting-started/iceberg.md", "Trino", "sql"), {".demo.": ".sales.", ";": ""})
    assert column(query) == [10]


def a_table_is_created_from_a_query():
    sql("CREATE TABLE orders WITH (partitioning = ARRAY['region']) AS "
        "SELECT n AS id, if(n < 3, 'eu', 'us') AS region, 10 * n AS price FROM numbers")
    assert column("SELECT sum(price) FROM orders WHERE region = 'us'") == [70]


def a_table_is_created_or_replaced():
    for n in (6, 7):
        sql(f"CREATE OR REPLACE TABLE latest AS SELECT {n} AS n{n}")
        assert column(f"SELECT n{n} FROM latest") == [n]


def rows_are_updated_deleted_and_merged():
    sql("UPDATE orders SET price = 11 WHERE id = 1")
    sql("DELETE FROM orders WHERE id = 2")
    sql("MERGE INTO orders USING (VALUES (3, 33), (5, 55)) AS s (id, price) ON orders.id = s.id "
        "WHEN MATCHED THEN UPDATE SET price = s.price WHEN NOT MATCHED THEN INSERT VALUES (s.id, 'eu', s.price)")
    assert column("SELECT price FROM orders ORDER BY id") == [11, 33, 40, 55]


def an_earlier_snapshot_is_read():
    [first] = column('SELECT snapshot_id FROM "orders$snapshots" WHERE parent_id IS NULL')
    assert column(f"SELECT price FROM orders FOR VERSION AS OF {first} ORDER BY id") == [10, 20, 30, 40]


def columns_and_properties_and_the_name_are_altered():
    for change in ("ADD COLUMN a INTEGER", "ADD COLUMN b VARCHAR", "RENAME COLUMN a TO items", "DROP COLUMN b",
                   "ALTER COLUMN items SET DATA TYPE BIGINT", "SET PROPERTIES format = 'ORC', partitioning = ARRAY['bucket(n, 2)']",
                   "RENAME TO counts"):
        sql(f"ALTER TABLE numbers {change}")
    sql("INSERT INTO counts VALUES (5, 3000000000)")
    assert sql("SELECT * FROM counts WHERE n > 3 ORDER BY n") == [[4, None], [5, 3000000000]]
    assert column('SELECT DISTINCT file_format FROM "counts$files" ORDER BY 1') == ["ORC", "PARQUET"]


def statistics_are_collected():
    sql("ANALYZE orders")
    distinct = {row[0]: row[2] for row in sql("SHOW STATS FOR orders")}
    assert (distinct["id"], distinct["region"]) == (4, 2), distinct


def files_are_compacted_and_snapshots_expire():
    data = folder_of("orders") + "data/"
    rewritten = set(keys(data))
    sql("ALTER TABLE orders EXECUTE optimize")
    # Files are deleted when the snapshot that replaced them expires, so another must follow it.
    sql("INSERT INTO orders VALUES (6, 'us', 0)")
    expire_snapshots("orders")
    assert rewritten - set(keys(data))
    assert column("SELECT price FROM orders ORDER BY id") == [11, 33, 40, 55, 0]


def orphan_files_are_removed():
    orphan = folder_of("orders") + "data/orphan.parquet"
    put(orphan)
    time.sleep(1)
    sql("ALTER TABLE orders EXECUTE remove_orphan_files(retention_threshold => '0s')", "lake.remove_orphan_files_min_retention=0s")
    assert keys(orphan) == []
    assert column("SELECT sum(price) FROM orders") == [139]


def a_view_is_replaced_many_times():
    sql("CREATE VIEW total AS SELECT sum(price) AS n FROM orders")
    assert column("SELECT n FROM total") == [139]
    # Trino gives the view a new location each time.
    for extra in range(1, 13):
        sql(f"CREATE OR REPLACE VIEW total AS SELECT sum(price) + {extra} AS n FROM orders")
    assert column("SELECT n FROM total") == [151]


def a_view_is_renamed():
    sql("ALTER VIEW total RENAME TO revenue")
    sql("COMMENT ON VIEW revenue IS 'All orders'")
    assert "All orders" in column("SHOW CREATE VIEW revenue")[0]


def schemas_and_tables_and_columns_are_listed():
    assert {"hr", "sales"} <= set(column("SHOW SCHEMAS"))
    assert column("SHOW TABLES") == ["counts", "latest", "orders", "revenue"]
    assert column("SELECT table_name FROM information_schema.views") == ["revenue"]
    assert column("SELECT table_name || '.' || column_name FROM information_schema.columns WHERE table_schema = 'sales' ORDER BY 1") == [
        "counts.items", "counts.n", "latest.n7", "orders.id", "orders.price", "orders.region", "revenue.n"]


def another_namespace_allows_only_what_the_policy_grants():
    assert column("SELECT count(*) FROM hr.rooms") == [0]
    assert_refused(sql, "SELECT * FROM hr.salaries", "GetTable")
    assert_refused(sql, "CREATE TABLE hr.mine (n BIGINT)", "GetTable")
    assert_refused(sql, "ALTER TABLE hr.rooms ADD COLUMN mine BIGINT", "UpdateTable")
    assert_refused(sql, "DROP TABLE hr.rooms", "DeleteTable|PutTableData")


def a_drop_deletes_only_the_files_of_the_table():
    put("sales/notes.txt")
    # This leaves data files and a statistics file that the remaining snapshot does not use.
    sql("ALTER TABLE counts EXECUTE optimize")
    sql("ANALYZE counts")
    expire_snapshots("counts")
    for table in ("orders", "counts", "latest"):
        folder = folder_of(table)
        sql(f"DROP TABLE {table}")
        await_purge(folder)
    assert keys("sales/notes") == ["sales/notes.txt"]


def the_view_and_the_schema_are_dropped():
    sql("DROP VIEW revenue")
    sql("DROP SCHEMA sales")
    assert "sales" not in column("SHOW SCHEMAS")


with trino:
    run(the_query_of_the_page, a_table_is_created_from_a_query, a_table_is_created_or_replaced, rows_are_updated_deleted_and_merged,
        an_earlier_snapshot_is_read, columns_and_properties_and_the_name_are_altered, statistics_are_collected,
        files_are_compacted_and_snapshots_expire, orphan_files_are_removed, a_view_is_replaced_many_times, a_view_is_renamed,
        schemas_and_tables_and_columns_are_listed, another_namespace_allows_only_what_the_policy_grants,
        a_drop_deletes_only_the_files_of_the_table, the_view_and_the_schema_are_dropped)
