// The schema and first rows of a Parquet file, from its footer and its first row group. This is a
// bundle of its own, loaded when the first such file is looked at.

import { gunzipSync } from "fflate";
import { decompress } from "fzstd";
import { parquetMetadataAsync, parquetReadObjects, parquetSchema } from "hyparquet";
import { ROWS_MAX, type Sheet } from "./sheet";

const READ_MIB_MAX = 256;
const CELL_CHARACTERS_MAX = 500;

/** Snappy is built in. */
const compressors = {
  GZIP: (page: Uint8Array) => gunzipSync(page),
  ZSTD: (page: Uint8Array) => decompress(page),
};

function shown(value: unknown): string {
  if (value instanceof Date) return value.toJSON() ?? "";
  if (value instanceof Uint8Array) return `${value.length} bytes`;
  if (typeof value !== "object") return String(value ?? null);
  return JSON.stringify(value, (_, inner) => (typeof inner === "bigint" ? String(inner) : inner));
}

export async function readParquet(
  byteLength: number,
  range: (from: number, to: number) => Promise<ArrayBuffer>,
): Promise<Sheet> {
  let left = READ_MIB_MAX << 20;
  const slice = async (from: number, to = byteLength) => {
    left -= to - from;
    if (left < 0) throw new Error(`more than ${READ_MIB_MAX} MiB would have to be read.`);
    return range(from, to);
  };
  const file = { byteLength, slice };
  const metadata = await parquetMetadataAsync(file);
  const columns = parquetSchema(metadata).children.map(({ element }) => ({
    name: element.name,
    type: (
      element.logical_type?.type ??
      element.converted_type ??
      element.type ??
      "struct"
    ).toLowerCase(),
  }));
  const total = Number(metadata.num_rows);
  try {
    const read = await parquetReadObjects({
      file,
      metadata,
      compressors,
      useOffsetIndex: true,
      rowEnd: Math.min(ROWS_MAX, total),
    });
    const rows = read.map((row) =>
      columns.map(({ name }) => shown(row[name]).slice(0, CELL_CHARACTERS_MAX)),
    );
    return { columns, rows, total };
  } catch (error) {
    return { columns, rows: [], total, hindrance: (error as Error).message };
  }
}
