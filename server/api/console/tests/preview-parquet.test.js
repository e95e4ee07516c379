// The Parquet reader against pyarrow, and against known values for what pyarrow cannot write or print.

import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { test } from "node:test";
import { parquetMetadata } from "hyparquet";
import { ByteWriter, parquetWriteBuffer } from "hyparquet-writer";
import { writeMetadata } from "hyparquet-writer/src/metadata.js";
import { preview, writeParquet } from "./previews/harness.js";

const folder = writeParquet();
const file = (name) => readFileSync(`${folder}/${name}`);
const cells = async (bytes) => (await preview("data", bytes)).rows.flat();
const columns = ({ names, rows }) => names.map((name, at) => [name, rows.map((row) => row[at])]);
const hex = (text) => new Uint8Array(Buffer.from(text, "hex"));

/** Appends a changed footer to a file. */
function withFooter(bytes, change) {
  const metadata = parquetMetadata(new Uint8Array(bytes));
  for (const chunk of metadata.row_groups.flatMap((group) => group.columns))
    delete chunk.meta_data.statistics;
  change(metadata);
  const writer = new ByteWriter();
  writeMetadata(writer, metadata);
  return Buffer.concat([bytes, writer.getBuffer(), "PAR1"].map((part) => Buffer.from(part)));
}

const annotated = (type, data, annotation) =>
  withFooter(parquetWriteBuffer({ columnData: [{ name: "a", type, data }] }), ({ schema }) =>
    Object.assign(schema[1], annotation),
  );

for (const name of readdirSync(folder).flatMap((entry) => entry.match(/.*(?=\.json$)/) ?? [])) {
  test(`Parquet values equal pyarrow's: ${name}`, async () => {
    const shown = await preview(name, file(name));
    assert.deepEqual(shown.notes, []);
    assert.deepEqual(columns(shown), JSON.parse(file(`${name}.json`)));
  });
}

test("converted types mean the same as their logical types", async () => {
  // Converted times are always in UTC, so local ones have no equivalent.
  const legacy = withFooter(file("types"), ({ schema }) => {
    for (const element of schema) {
      if (element.converted_type && element.logical_type?.isAdjustedToUTC !== false)
        delete element.logical_type;
    }
  });
  assert.deepEqual(columns(await preview("data", legacy)), JSON.parse(file("types.json")));
});

test("rare annotations and extreme years are exact, or marked", async () => {
  for (const [type, converted_type, value, expected] of [
    ["INT32", "DATE", 2 ** 31 - 1, "+5881580-07-11"],
    ["INT32", "DATE", -(2 ** 31), "-5877641-06-23"],
    ["INT64", "TIMESTAMP_MILLIS", 2n ** 63n - 1n, "+292278994-08-17 07:12:55.807Z"],
    ["INT64", "TIMESTAMP_MICROS", -(2n ** 63n), "-290308-12-21 19:59:05.224192Z"],
    ["INT32", "TIME_MILLIS", 86_399_999, "23:59:59.999Z"],
    ["INT64", "TIME_MICROS", 1n, "00:00:00.000001Z"],
    ["BYTE_ARRAY", "DECIMAL", hex("ff0000000000000001"), "-184467440737095516.15"],
    ["BYTE_ARRAY", "ENUM", hex("4f4e"), "ON"],
    ["BYTE_ARRAY", "UTF8", hex("53fc64"), "0x53fc64«not UTF-8»"],
    ["BYTE_ARRAY", "BSON", hex("0500000000"), "«bson not shown»"],
    ["DOUBLE", "DATE", 1.5, "«unknown type not shown»"],
  ]) {
    const bytes = annotated(type, [value, null], { converted_type, precision: 20, scale: 2 });
    assert.deepEqual(await cells(bytes), [expected, "«null»"]);
  }
});

test("intervals, geometries and variants are exact", async () => {
  assert.deepEqual(await cells(file("interval")), ["14 mo 3 d 4.005 s"]);
  const shapes = [
    "POINT ZM (1 2 3 4.5)",
    "POINT EMPTY",
    "MULTIPOLYGON (((0 0, 1 0, 0.1 1, 0 0)))",
    "GEOMETRYCOLLECTION (POINT (1 2), LINESTRING EMPTY)",
  ];
  // DuckDB writes the column as plain binary.
  const geo = { key: "geo", value: JSON.stringify({ columns: { shape: { encoding: "WKB" } } }) };
  for (const annotate of [
    ({ schema }) => (schema[1].logical_type = { type: "GEOMETRY" }),
    ({ schema }) => (schema[1].logical_type = { type: "GEOGRAPHY" }),
    (metadata) => (metadata.key_value_metadata = [geo]),
  ]) {
    assert.deepEqual(await cells(withFooter(file("geometry"), annotate)), shapes);
  }
  assert.deepEqual(await cells(file("variant")), [
    '{"a": 12345678901234567890.123456789, "b": [1969-12-31, null]}',
    '{"a": "text"}',
    '{"a": null}',
    '"1"',
    "-9007199254740993",
    "[-0.10]",
    '[{"c": false}]',
    "2024-02-29 12:34:56.123456",
  ]);
});

test("a header names the unit, zone and scale", async () => {
  const { sheet } = await preview("data", file("types"));
  const type = (name) => sheet.columns.find((column) => column.name === name).type;
  assert.equal(type("timestamp[ns, tz=Asia/Kolkata]"), "timestamp(ns, Asia/Kolkata shown in UTC)");
  assert.equal(type("timestamp[us]"), "timestamp(us)");
  assert.equal(type("decimal128(38, 9)"), "decimal(38, 9)");
});

test("only the first pages and columns are read", async () => {
  const large = await preview("data", file("large"));
  assert.equal(large.sheet.totalRows, 100_000);
  assert(large.bytesRead < file("large").length / 5);
  const { sheet } = await preview("data", file("wide"));
  assert.deepEqual([sheet.columns.length, sheet.totalColumns], [500, 501]);
});

test("an unreadable column is marked, and the others are shown", async () => {
  const lzo = withFooter(
    file("payments"),
    ({ row_groups }) => (row_groups[0].columns[0].meta_data.codec = "LZO"),
  );
  const { rows, notes } = await preview("data", lzo);
  assert.deepEqual(rows[0].slice(0, 2), ["«not shown»", "2024-02-29"]);
  assert.match(notes[0], /amount are not shown.*LZO/);
  const damaged = file("none-1.0");
  damaged[damaged.indexOf("green")] ^= 1;
  assert.match((await preview("data", damaged)).notes[0], /checksum does not match/);
});

test("the magic number counts only at both ends", async () => {
  assert.deepEqual((await preview("a.csv", "PAR1,PAR2\n1,2\n")).rows, [["1", "2"]]);
  await assert.rejects(preview("a.parquet", file("types").subarray(0, -1)), /has no footer/);
  await assert.rejects(preview("data", "PAR1 nonsense PAR1"), /footer cannot be read/);
  assert.match((await preview("data", "PARE ciphertext PARE")).notes[0], /encrypted/);
});
