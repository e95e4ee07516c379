"""ClickHouse on the Iceberg catalog, with the settings and the team policy from the manual."""

from chdb.session import Session
from checks import run
from manual import substitute
from team import assert_refused, await_purge, catalog, example, folder_of, keys, put

ATTACH, QUERY, _ = substitute(example("ClickHouse", "sql"), {"`demo.": "`sales."}).split(";")
session = Session("state")


def sql(statement):
    return session.query(statement, "TabSeparated").bytes().decode().splitlines()


def the_example_of_the_page():
    sql(ATTACH)
    # ClickHouse creates the namespace with its first table.
    sql("CREATE TABLE lake.`sales.numbers` (n Int64)")
    sql("SET allow_insert_into_iceberg = 1")
    sql("INSERT INTO lake.`sales.numbers` VALUES (1), (2), (3), (4)")
    assert sql(QUERY) == ["10"]


def a_table_is_created_from_a_query():
    sql("CREATE TABLE lake.`sales.doubled` AS SELECT 2 * n AS n FROM lake.`sales.numbers`")
    assert sql("SELECT sum(n) FROM lake.`sales.doubled`") == ["20"]


def rows_of_a_partitioned_table_are_updated_and_deleted():
    sql("CREATE TABLE lake.`sales.orders` (id Int64, region String) PARTITION BY region")
    sql("INSERT INTO lake.`sales.orders` VALUES (1, 'eu'), (2, 'us'), (3, 'eu')")
    sql("ALTER TABLE lake.`sales.orders` DELETE WHERE id = 1")
    sql("ALTER TABLE lake.`sales.orders` UPDATE id = 4 WHERE id = 2")
    assert sql("SELECT id, region FROM lake.`sales.orders` ORDER BY id") == ["3\teu", "4\tus"]


def columns_are_added_renamed_and_dropped():
    for change in ("ADD COLUMN a Nullable(Int64)", "ADD COLUMN b Nullable(String)", "RENAME COLUMN a TO price", "DROP COLUMN b"):
        sql(f"ALTER TABLE lake.`sales.orders` {change}")
    sql("INSERT INTO lake.`sales.orders` VALUES (5, 'eu', 50)")
    assert sql("SELECT * FROM lake.`sales.orders` WHERE region = 'eu' ORDER BY id") == ["3\teu\t\\N", "5\teu\t50"]


def an_earlier_snapshot_outlives_a_truncation():
    snapshot = catalog("namespaces/sales/tables/doubled")["metadata"]["current-snapshot-id"]
    sql("TRUNCATE TABLE lake.`sales.doubled`")
    assert sql("SELECT count() FROM lake.`sales.doubled`") == ["0"]
    assert sql(f"SELECT sum(n) FROM lake.`sales.doubled` SETTINGS iceberg_snapshot_id = {snapshot}") == ["20"]


def tables_are_listed():
    assert sql("SHOW TABLES FROM lake") == ["hr.rooms", "sales.doubled", "sales.numbers", "sales.orders"]


def another_namespace_allows_only_what_the_policy_grants():
    assert sql("SELECT count() FROM lake.`hr.rooms`") == ["0"]
    assert_refused(sql, "SELECT * FROM lake.`hr.salaries`", "GetTable")
    assert_refused(sql, "CREATE TABLE lake.`hr.mine` (n Int64)", "GetTable")
    assert_refused(sql, "DROP TABLE lake.`hr.rooms`", "DeleteTable")


def a_drop_leaves_the_files():
    folder = folder_of("numbers")
    files = keys(folder)
    sql("DROP TABLE lake.`sales.numbers`")
    assert sql("EXISTS TABLE lake.`sales.numbers`") == ["0"]
    assert files and keys(folder) == files


def a_purge_deletes_only_the_files_of_the_table():
    put("sales/notes.txt")
    sql("SET iceberg_delete_data_on_drop = 1")
    for table in ("orders", "doubled"):
        folder = folder_of(table)
        sql(f"DROP TABLE lake.`sales.{table}`")
        await_purge(folder)
    assert keys("sales/notes") == ["sales/notes.txt"]


run(the_example_of_the_page, a_table_is_created_from_a_query, rows_of_a_partitioned_table_are_updated_and_deleted,
    columns_are_added_renamed_and_dropped, an_earlier_snapshot_outlives_a_truncation, tables_are_listed,
    another_namespace_allows_only_what_the_policy_grants, a_drop_leaves_the_files, a_purge_deletes_only_the_files_of_the_table)
session.close()
