"""Writes Parquet files into the current folder. Beside each file that pyarrow wrote,
NAME.json holds the cells that pyarrow reads from it."""

import json
import math
import random
from decimal import Decimal
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from expected import cell

ROWS = 30
rng = random.Random(1)


def column(kind: pa.DataType, *values: object) -> pa.Array:
    return pa.array(([*values, None] * ROWS)[:ROWS], kind)


def spread(low: int, high: int) -> list[int]:
    return [low, high, 0, 1, max(low, -1), *(rng.randint(low, high) for _ in range(9))]


def primitives() -> list[pa.Array]:
    arrays = [column(pa.null()), column(pa.bool_(), True, False)]
    for bits in (8, 16, 32, 64):
        half = 2 ** (bits - 1)
        arrays.append(column(pa.type_for_alias(f"int{bits}"), *spread(-half, half - 1)))
        arrays.append(
            column(pa.type_for_alias(f"uint{bits}"), *spread(0, 2 * half - 1))
        )
    floats = [0.1, 0.0, -0.0, math.nan, math.inf, -math.inf, 1 / 3, 65504.0, 6e-8]
    floats += [1e-45, 5e-324, 123456789.0, 2.0**63, 3.4028234e38, 1.7e308]
    for kind in (pa.float16(), pa.float32(), pa.float64()):
        arrays.append(column(pa.float64(), *floats).cast(kind))
    for kind in (
        pa.decimal32(9, 2),
        pa.decimal64(18, 18),
        pa.decimal128(20, 0),
        pa.decimal128(38, 9),
        pa.decimal256(76, 30),
    ):
        unscaled = spread(1 - 10**kind.precision, 10**kind.precision - 1)
        arrays.append(column(kind, *(Decimal(f"{n}e-{kind.scale}") for n in unscaled)))
    arrays.append(column(pa.date32(), *spread(-719162, 2932896), -141428, -800000))
    arrays.append(column(pa.date64(), 0, -86_400_000))
    for unit, per_second in {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}.items():
        time = pa.time32 if per_second <= 1000 else pa.time64
        arrays.append(column(time(unit), *spread(0, 86400 * per_second - 1)))
        arrays.append(column(pa.duration(unit), *spread(-(2**63), 2**63 - 1)))
        low = max(-62135596800 * per_second, -9 * 10**18)
        high = min(253402300800 * per_second - 1, 2**63 - 1)
        for zone in (None, "UTC", "Asia/Kolkata"):
            arrays.append(column(pa.timestamp(unit, zone), *spread(low, high)))
    strings = ["", "null", " a  b ", '"\\\n', "\ufeffGrüße 日本", "é" * 3000]
    return [
        *arrays,
        column(pa.string(), *strings),
        column(pa.large_string(), "🪨", "x" * 500),
        column(pa.string(), "red", "green").dictionary_encode(),
        column(pa.binary(), b"", b"0xff", b"\xff", b"\0", b"\xfe" * 3000),
        column(pa.binary(3), b"abc", b"\x80\0\1"),
        column(pa.uuid(), bytes(16), rng.randbytes(16)),
        column(pa.json_(), '{"a": 12345678901234567890.10, "a": 1e999}', "null", '"x"'),
    ]


def nestings(array: pa.Array) -> list[pa.Array]:
    """Each nesting has null, empty and filled rows."""
    offsets = pa.array([at - at % 3 for at in range(ROWS + 1)], pa.int32())
    mask = pa.array([at % 3 == 0 for at in range(ROWS)])
    keys = pa.array([2**62 - at // 2 for at in range(ROWS)])
    lists = pa.ListArray.from_arrays(offsets, array, mask=mask)
    maps = pa.MapArray.from_arrays(offsets, keys, array, mask=mask)
    structs = pa.StructArray.from_arrays(
        [array, lists, maps], ["__proto__", "2", "1"], mask=mask
    )
    return [lists, maps, structs, pa.ListArray.from_arrays(offsets, structs)]


def by_type(arrays: list[pa.Array]) -> pa.Table:
    return pa.table(arrays, names=[str(array.type) for array in arrays])


def write(name: str, table: pa.Table, **options: object) -> None:
    pq.write_table(table, name, **options)
    file = pq.ParquetFile(name)
    groups = map(file.read_row_group, range(file.num_row_groups))
    read = pa.concat_tables(groups).slice(0, 100)
    cells = [[cell(value) for value in values] for values in read.columns]
    Path(f"{name}.json").write_text(json.dumps(list(zip(read.column_names, cells))))


def write_types() -> None:
    arrays = primitives()
    flat = by_type(arrays)
    nested = by_type([nesting for array in arrays for nesting in nestings(array)])
    write("types", flat)
    write("integer-decimals", flat, store_decimal_as_integer=True)
    write("no-arrow-schema", flat, store_schema=False)
    write("row-groups", flat, row_group_size=7, write_page_index=True)
    write("no-rows", flat.slice(0, 0))
    write("int96", flat.select(["timestamp[ns]"]), use_deprecated_int96_timestamps=True)
    filled = by_type([array.drop_null()[:9] for array in arrays[1:]])
    write(
        "required",
        filled.cast(pa.schema(f.with_nullable(False) for f in filled.schema)),
    )
    # pyarrow cannot read delta encodings into a dictionary array.
    leaves = [
        leaf for leaf in pq.ParquetFile("types").schema if "dictionary" not in leaf.path
    ]
    encodings = {
        "PLAIN": [],
        "RLE": ["BOOLEAN"],
        "DELTA_BINARY_PACKED": ["INT32", "INT64"],
        "DELTA_LENGTH_BYTE_ARRAY": ["BYTE_ARRAY"],
        "DELTA_BYTE_ARRAY": ["BYTE_ARRAY", "FIXED_LEN_BYTE_ARRAY"],
        "BYTE_STREAM_SPLIT": [
            "INT32",
            "INT64",
            "FLOAT",
            "DOUBLE",
            "FIXED_LEN_BYTE_ARRAY",
        ],
    }
    for version in ("1.0", "2.0"):
        pages = {
            "data_page_version": version,
            "data_page_size": 1,
            "write_batch_size": 8,
        }
        write(f"nested-{version}", nested, row_group_size=20, **pages)
        for codec in ("none", "gzip", "zstd", "lz4", "brotli"):
            write(
                f"{codec}-{version}",
                flat,
                compression=codec,
                data_page_version=version,
                write_page_checksum=True,
            )
        for encoding, kinds in encodings.items():
            chosen = {
                leaf.path: encoding for leaf in leaves if leaf.physical_type in kinds
            }
            write(
                f"{encoding}-{version}",
                flat,
                use_dictionary=False,
                column_encoding=chosen,
                **pages,
            )


def write_shapes() -> None:
    payments = {
        "amount": column(
            pa.decimal128(38, 9), Decimal("12345678901234567890.123456789")
        ),
        "day": column(pa.date32(), 19782),
        "at": column(pa.timestamp("us", "UTC"), 1709210096123456),
    }
    write("payments", pa.table(payments))
    write(
        "ambiguous-names",
        pa.table(
            [[1], [2], [{"b": 3}], [4], [5]], names=["x", "x", "a", "a.b", "__proto__"]
        ),
    )
    long = [[{"a": [1] * 2000, "b": 2}] * 3, [{"a": [], "b": 3}] * 2000, []]
    write("long-lists", pa.table({"lists": long}))
    keys = column(pa.map_(pa.date32(), pa.list_(pa.int8(), 2)), [(-1, [1, 2])])
    write("date-keys", by_type([keys]))
    blobs = [[rng.randbytes(100)] for _ in range(100_000)]
    write("large", pa.table({"blobs": blobs}), use_dictionary=False, compression="zstd")
    pq.write_table(pa.table({str(at): [at] for at in range(501)}), "wide")


def write_with_duckdb() -> None:
    """The types that pyarrow cannot write."""
    queries = {
        "interval": "SELECT INTERVAL '14 months 3 days 4005 milliseconds'",
        "geometry": """SELECT unnest(['POINT ZM (1 2 3 4.5)', 'POINT EMPTY',
            'MULTIPOLYGON (((0 0, 1 0, 0.1 1, 0 0)))',
            'GEOMETRYCOLLECTION (POINT (1 2), LINESTRING EMPTY)'])::GEOMETRY AS shape""",
        "variant": """SELECT unnest([
            {'a': 12345678901234567890.123456789, 'b': [DATE '1969-12-31', NULL]}::VARIANT,
            {'a': 'text'}::VARIANT, {'a': NULL}::VARIANT, '1'::VARIANT,
            (-9007199254740993)::VARIANT, [-0.10]::VARIANT, [{'c': false}]::VARIANT,
            TIMESTAMP '2024-02-29 12:34:56.123456'::VARIANT])""",
    }
    for name, query in queries.items():
        duckdb.execute(f"COPY ({query}) TO '{name}' (FORMAT parquet)")


write_types()
write_shapes()
write_with_duckdb()
