// The start of a text, CSV or JSON Lines object, which may be compressed. This is a separate bundle.

import { hex } from "./bytes";
import { gunzip, unzstd } from "./decompress";
import { type Content, type Source, TEXT_BYTES_MAX } from "./sheet";
import { readCsv } from "./text/csv";
import { decode } from "./text/encoding";
import { readJsonLines } from "./text/json-lines";

const COMPRESSIONS: [name: string, magic: RegExp, decompress?: typeof gunzip][] = [
  ["gzip", /^1f8b08/, gunzip],
  ["zstd", /^(28b52ffd|5.2a4d18)/, unzstd],
  ["bzip2", /^425a683.314159265359/],
  ["xz", /^fd377a585a00/],
  ["LZ4", /^04224d18/],
  ["Snappy", /^ff060000734e61507059/],
];

const unsupported = (compression: string): Content => ({
  notes: [`This object is compressed with ${compression}. Previews support gzip and zstd.`],
});

/** Formats without a magic number are known only by the object's name or Content-Encoding. */
function declaredCompression({ name, contentEncoding }: Source) {
  const found =
    /\b(br|deflate|compress)\b/i.exec(contentEncoding) ??
    /\.(br|deflate|snappy|lz4|lzo)$/i.exec(name);
  return found?.[1].replace(/^br$/i, "Brotli");
}

export function readText(source: Source, start: Uint8Array): Content {
  let [bytes, isTruncated] = [start, start.length < source.size];
  const first = hex(start.subarray(0, 10));
  const [compression, , decompress] = COMPRESSIONS.find(([, magic]) => magic.test(first)) ?? [];
  if (compression) {
    if (!decompress) return unsupported(compression);
    try {
      const output = decompress(start, TEXT_BYTES_MAX, !isTruncated);
      bytes = output.bytes;
      isTruncated ||= output.isTruncated;
    } catch (cause) {
      const reason = (cause as Error).message;
      throw new Error(`This ${compression} object cannot be decompressed: ${reason}.`, { cause });
    }
  }
  const decoded = decode(bytes, isTruncated, source.contentType);
  const declared = declaredCompression(source);
  if (declared && (!decoded || decoded.notes.length > 0)) return unsupported(declared);
  if (!decoded) return { notes: [] };
  const table = readTable(source, decoded.text, isTruncated);
  const notes = [...decoded.notes, ...table.notes];
  if (table.sheet) return { sheet: table.sheet, notes };
  return decoded.text.includes("\0") ? { notes: [] } : { text: decoded.text, isTruncated, notes };
}

function readTable(source: Source, text: string, isTruncated: boolean): Content {
  const name = source.name.replace(/\.(gz|gzip|bgz|zst|zstd)$/i, "");
  const type = source.contentType;
  if (/\.(jsonl|ndjson)$/i.test(name)) return readJsonLines(text, isTruncated);
  if (/\.(txt|log|md)$/i.test(name)) return { notes: [] };
  if (/\.(tsv|tab)$/i.test(name) || /tab-separated/i.test(type))
    return readCsv(text, isTruncated, "\t");
  if (/\.csv$/i.test(name) || /\/csv/i.test(type)) return readCsv(text, isTruncated, ",");
  const lines = readJsonLines(text, isTruncated);
  if (/ndjson|jsonl/i.test(type)) return lines;
  // Spark and Firehose write JSON Lines under other names. A single line is a JSON document.
  return lines.sheet && lines.sheet.rows.length > 1 ? lines : { notes: [] };
}
