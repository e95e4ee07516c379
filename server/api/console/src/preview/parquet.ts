// The schema and first rows of a Parquet file. This is a separate bundle. hyparquet decodes the footer
// and the pages, but does not build the values: JavaScript's numbers, dates and objects would lose
// digits, time zones and map keys.

import { type Compressors, type FileMetaData, parquetMetadataAsync } from "hyparquet";
import { decompressLz4, decompressLz4Raw } from "hyparquet-compressors/src/lz4.js";
import { gunzip, unzstd } from "./decompress";
import { annotateGeometries } from "./parquet/geometry";
import { File, readLeaf } from "./parquet/pages";
import { type Column, arrowFields, columnsOf } from "./parquet/schema";
import { toCell } from "./parquet/value";
import { COLUMNS_MAX, type Cell, type Content, ROWS_MAX, type Source, shorten } from "./sheet";

const FOOTER_BYTES = 64 << 10;
const COLUMNS_AT_ONCE = 6;
const NOT_SHOWN: Cell = { text: "", mark: "not shown" };

/** Decoders meet damaged data with errors of the JavaScript engine, which mean nothing to a user. */
const reasonOf = (error: unknown) =>
  error instanceof RangeError || error instanceof TypeError
    ? "the data is damaged or in an unsupported form"
    : (error as Error).message.replace(/^parquet |\.$/g, "");

/** Snappy is built into hyparquet. */
async function codecsFor({ row_groups }: FileMetaData): Promise<Compressors> {
  const hasBrotli = row_groups.some(({ columns }) =>
    columns.some((chunk) => chunk.meta_data?.codec === "BROTLI"),
  );
  return {
    // The extra byte lets hyparquet notice a page that is longer than its header says.
    GZIP: (page, length) => gunzip(page, length + 1).bytes,
    ZSTD: (page, length) => unzstd(page, length + 1).bytes,
    LZ4: decompressLz4,
    LZ4_RAW: decompressLz4Raw,
    BROTLI: hasBrotli ? (await import("./brotli.js")).decompressBrotli : undefined,
  };
}

async function readFooter(file: File, byteLength: number) {
  const slice = async (from: number, to = byteLength) => (await file.read(from, to)).slice().buffer;
  try {
    const options = { initialFetchSize: FOOTER_BYTES, geoparquet: false };
    return await parquetMetadataAsync({ byteLength, slice }, options);
  } catch (cause) {
    throw new Error(`The Parquet footer cannot be read: ${reasonOf(cause)}.`, { cause });
  }
}

export async function readParquet(source: Source): Promise<Content> {
  const file = new File(source);
  const metadata = await readFooter(file, source.size);
  const codecs = await codecsFor(metadata);
  const property = (name: string) => metadata.key_value_metadata?.find(({ key }) => key === name);
  const notes = [];
  const arrow = arrowFields(property("ARROW:schema")?.value);
  if (!arrow)
    notes.push("The file's Arrow schema cannot be read, so durations appear without a unit.");
  if (property("org.apache.spark.legacyDateTime") || property("org.apache.spark.legacyINT96")) {
    notes.push(
      "This file uses Spark's legacy calendar. Spark shows other dates and times before 1900.",
    );
  }
  annotateGeometries(metadata, property("geo")?.value);
  const all = columnsOf(metadata, arrow ?? []);
  const columns = all.slice(0, COLUMNS_MAX);
  const totalRows = metadata.row_groups.reduce((sum, group) => sum + Number(group.num_rows), 0);
  const rows = Array.from({ length: Math.min(totalRows, ROWS_MAX) }, () =>
    columns.map(() => NOT_SHOWN),
  );

  const failures = new Map<string, Set<string>>();
  const fail = ({ name }: Column, error: unknown) => {
    const reason = reasonOf(error);
    failures.set(reason, (failures.get(reason) ?? new Set()).add(name));
  };
  const fill = async (column: Column, at: number) => {
    const leaves = [];
    for (const leaf of column.leaves) {
      leaves.push(await readLeaf(file, codecs, metadata.row_groups, leaf, rows.length));
    }
    for (const [row, cells] of rows.entries()) {
      try {
        cells[at] = toCell(column.read(leaves.map((leaf) => leaf[row])));
      } catch (error) {
        fail(column, error);
      }
    }
  };
  const queue = columns.entries();
  const work = async () => {
    for (const [at, column] of queue) await fill(column, at).catch((error) => fail(column, error));
  };
  await Promise.all(Array.from({ length: COLUMNS_AT_ONCE }, work));

  for (const [reason, names] of failures) {
    notes.push(`Values of ${shorten([...names].join(", "), 200)} are not shown: ${reason}.`);
  }
  const headers = columns.map(({ name, type }) => ({ name, type }));
  return { sheet: { columns: headers, rows, totalColumns: all.length, totalRows }, notes };
}
