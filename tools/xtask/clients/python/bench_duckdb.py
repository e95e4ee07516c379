"""The Parquet file and the DuckDB queries of `cargo xtask bench --patterns duckdb`.

usage: bench_duckdb.py write FILE ROWS
       bench_duckdb.py query NAME FILE...

`query` prints an empty line once DuckDB is loaded, waits for the end of its input, and prints the
result rows as JSON. Files may be s3:// URLs, with the server and the credentials in AWS_ENDPOINT_URL,
AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Each query has its own process, so DuckDB has cached nothing.
"""
import json
import os
import pathlib
import sys
from urllib.parse import urlsplit

import duckdb
import duckdb_extension_httpfs

# No two queries read the same column, so that one does not warm a cache for the next.
# All results are exact and ordered, so that they can be compared.
QUERIES = {
    "count": "SELECT count(*) FROM orders",
    "lookup": "SELECT id, reference FROM orders WHERE id BETWEEN 70000 AND 70002 ORDER BY ALL",
    "aggregate": "SELECT customer % 10, sum(cents) FROM orders GROUP BY ALL ORDER BY ALL",
    "search": "SELECT count(*), min(comment) FROM orders WHERE comment LIKE '%abc%'",
}


def connect() -> duckdb.DuckDBPyConnection:
    db = duckdb.connect(config={"autoinstall_known_extensions": False})
    db.execute("SET enable_progress_bar = false")
    return db


def write(path: str, rows: int) -> None:
    """Writes about 110 bytes for each row, in row groups of DuckDB's default size."""
    connect().sql(f"""SELECT range AS id, md5(range::VARCHAR) AS reference,
        hash(range) % 1000000 AS customer, hash(range, 1) % 100000 AS cents,
        sha256(range::VARCHAR) AS comment FROM range({rows})""").write_parquet(path)


def use_server(db: duckdb.DuckDBPyConnection) -> None:
    package = pathlib.Path(duckdb_extension_httpfs.__file__).parent
    db.execute(f"LOAD '{package}/extensions/v{duckdb.__version__}/httpfs.duckdb_extension'")
    db.execute(f"""CREATE SECRET (TYPE s3, KEY_ID '{os.environ["AWS_ACCESS_KEY_ID"]}',
        SECRET '{os.environ["AWS_SECRET_ACCESS_KEY"]}', REGION 'us-east-1',
        ENDPOINT '{urlsplit(os.environ["AWS_ENDPOINT_URL"]).netloc}', URL_STYLE 'path', USE_SSL false)""")


def query(name: str, files: list[str]) -> None:
    db = connect()
    if files[0].startswith("s3://"):
        use_server(db)
    print(flush=True)
    sys.stdin.read()
    rows = db.execute(f"WITH orders AS (FROM read_parquet({files})) {QUERIES[name]}").fetchall()
    print(json.dumps(rows), flush=True)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["write", path, rows]:
            write(path, int(rows))
        case ["query", name, *files] if files:
            query(name, files)
        case _:
            sys.exit(__doc__)
