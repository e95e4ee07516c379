// Reads the physical values of a leaf column page by page, and stops when it has enough rows.

import type {
  ColumnChunk,
  ColumnMetaData,
  Compressors,
  RowGroup,
  SchemaElement,
  SchemaTree,
} from "hyparquet";
import { parquetHeader } from "hyparquet/src/column.js";
import { DEFAULT_PARSERS } from "hyparquet/src/convert.js";
import { decompressPage, readDataPage, readDataPageV2 } from "hyparquet/src/datapage.js";
import { readPlain } from "hyparquet/src/plain.js";
import { viewOf } from "../bytes";
import { crc32 } from "../../crc32";
import { CELL_CHARACTERS_MAX, type Source } from "../sheet";

const READ_MIB_MAX = 256;
const DECODE_MIB_MAX = 1024;
const PAGE_VALUES_MAX = 1 << 24;
const READ_AHEAD = 64 << 10;
const HEADER_BYTES_MAX = 16 << 20;
/** Each entry adds two or more characters to its cell, so later ones would be truncated anyway. */
const ROW_ENTRIES_MAX = CELL_CHARACTERS_MAX;

export type Physical = boolean | number | bigint | Uint8Array;

/** A value with its definition and repetition level. Nulls and empty lists have only the levels. */
export interface Entry {
  definition: number;
  repetition: number;
  value?: Physical;
}

export interface Leaf {
  /** The position in a row group. Names cannot be used, because they need not be unique. */
  index: number;
  path: SchemaTree[];
  definition: number;
  repetition: number;
}

/** Caches ranges, and limits how much one preview reads and decompresses. */
export class File {
  private readonly ranges: { from: number; to: number; bytes: Promise<ArrayBuffer> }[] = [];
  private readLeft = READ_MIB_MAX << 20;
  private decodeLeft = DECODE_MIB_MAX << 20;

  constructor(readonly source: Source) {}

  async read(from: number, to: number) {
    if (!(0 <= from && from <= to && to <= this.source.size))
      throw new Error("an offset is outside the file");
    let range = this.ranges.findLast((known) => known.from <= from && to <= known.to);
    if (!range) {
      const end = Math.min(to + READ_AHEAD, this.source.size);
      if (end - from > this.readLeft)
        throw new Error(`a preview reads at most ${READ_MIB_MAX} MiB`);
      this.readLeft -= end - from;
      range = { from, to: end, bytes: this.source.range(from, end) };
      this.ranges.push(range);
    }
    return new Uint8Array(await range.bytes, from - range.from, to - from);
  }

  reserve(bytes: number, values: number) {
    const fits = bytes >= 0 && bytes + values <= this.decodeLeft && values <= PAGE_VALUES_MAX;
    if (!fits) throw new Error("the pages are too large for a preview");
    this.decodeLeft -= bytes + values;
  }
}

/** A header does not state its length, and statistics can make it long. */
async function readHeader(file: File, at: number) {
  for (let length = 256; ; length *= 16) {
    const bytes = await file.read(at, Math.min(at + length, file.source.size));
    const reader = { view: viewOf(bytes), offset: 0 };
    try {
      return { header: parquetHeader(reader), bodyAt: at + reader.offset };
    } catch (cause) {
      if (bytes.length < length || length >= HEADER_BYTES_MAX)
        throw new Error("a page header is invalid", { cause });
    }
  }
}

async function* readPages(file: File, chunk: ColumnMetaData) {
  const offsets = [chunk.dictionary_page_offset, chunk.data_page_offset].filter(Boolean);
  let at = Math.min(...offsets.map(Number));
  for (let left = Number(chunk.num_values); left > 0;) {
    const { header, bodyAt } = await readHeader(file, at);
    const data = header.data_page_header ?? header.data_page_header_v2;
    file.reserve(
      header.uncompressed_page_size,
      (data ?? header.dictionary_page_header)?.num_values ?? 0,
    );
    at = bodyAt + header.compressed_page_size;
    // A copy, so that a decoder cannot run past the end of a damaged page.
    const body = (await file.read(bodyAt, at)).slice();
    if (header.crc !== undefined && header.crc >>> 0 !== crc32(body))
      throw new Error("a page's checksum does not match");
    left -= data?.num_values ?? 0;
    yield { header, body };
  }
}

/** INT96 is read as bytes, because hyparquet loses the day if the nanoseconds are negative. */
const storedAs = (element: SchemaElement): SchemaElement =>
  element.type === "INT96"
    ? { ...element, type: "FIXED_LEN_BYTE_ARRAY", type_length: 12 }
    : element;

async function* decodePages(file: File, compressors: Compressors, chunk: ColumnChunk, leaf: Leaf) {
  if (chunk.crypto_metadata || !chunk.meta_data) throw new Error("the column is encrypted");
  if (chunk.file_path) throw new Error("the data is in another file");
  const { codec, path_in_schema: pathInSchema } = chunk.meta_data;
  const element = storedAs(leaf.path.at(-1)!.element);
  const type = element.type!;
  const decoder = {
    type,
    element,
    schemaPath: leaf.path,
    pathInSchema,
    codec,
    compressors,
    parsers: DEFAULT_PARSERS,
  };
  let dictionary: ArrayLike<Physical> = [];
  for await (const { header, body } of readPages(file, chunk.meta_data)) {
    const decompressed = () =>
      decompressPage(body, header.uncompressed_page_size, codec, compressors);
    // The dictionary of a column of nulls is empty, which the LZ4 decoder rejects.
    if (header.dictionary_page_header?.num_values) {
      const reader = { view: viewOf(decompressed()), offset: 0 };
      dictionary = readPlain(
        reader,
        type,
        header.dictionary_page_header.num_values,
        element.type_length,
      );
    }
    const v1 = header.data_page_header;
    const data = v1 ?? header.data_page_header_v2;
    if (!data) continue;
    if (header.type !== (v1 ? "DATA_PAGE" : "DATA_PAGE_V2"))
      throw new Error("a page header is invalid");
    // hyparquet would decode these as RLE.
    if (
      (leaf.definition > 0 && v1?.definition_level_encoding === "BIT_PACKED") ||
      (leaf.repetition > 0 && v1?.repetition_level_encoding === "BIT_PACKED")
    ) {
      throw new Error("the BIT_PACKED encoding is not supported");
    }
    const page = v1
      ? readDataPage(decompressed(), v1, decoder)
      : readDataPageV2(body, header, decoder);
    const isIndexed = data.encoding.endsWith("_DICTIONARY");
    const value = (at: number): Physical => {
      const found = isIndexed ? dictionary[page.dataPage[at]] : page.dataPage[at];
      if (found === undefined) throw new Error("a page is damaged");
      return found;
    };
    yield { ...page, length: data.num_values, value };
  }
}

async function firstRows(pages: ReturnType<typeof decodePages>, leaf: Leaf, count: number) {
  const rows: Entry[][] = [];
  for await (const page of pages) {
    for (let at = 0, next = 0; at < page.length; at++) {
      const definition = page.definitionLevels?.[at] ?? leaf.definition;
      const repetition = page.repetitionLevels[at] ?? 0;
      if (repetition === 0) {
        if (rows.length === count) return rows;
        rows.push([]);
      }
      const row = rows.at(-1);
      if (!row || definition > leaf.definition || repetition > leaf.repetition)
        throw new Error("a page is damaged");
      const value = definition === leaf.definition ? page.value(next++) : undefined;
      if (row.length < ROW_ENTRIES_MAX) row.push({ definition, repetition, value });
    }
    // Only a list can continue on the next page.
    if (rows.length === count && leaf.repetition === 0) break;
  }
  if (rows.length < count) throw new Error("the column has fewer rows than its row group");
  return rows;
}

/** Returns the entries of each of the first `count` rows. */
export async function readLeaf(
  file: File,
  codecs: Compressors,
  groups: RowGroup[],
  leaf: Leaf,
  count: number,
) {
  const rows: Entry[][] = [];
  for (const group of groups) {
    const wanted = Math.min(count - rows.length, Number(group.num_rows));
    if (wanted === 0) continue;
    const pages = decodePages(file, codecs, group.columns[leaf.index], leaf);
    rows.push(...(await firstRows(pages, leaf, wanted)));
  }
  return rows;
}
