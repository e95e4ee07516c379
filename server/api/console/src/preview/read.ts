// Chooses a reader by an object's content, and loads it.

import { type Content, type Source, TEXT_BYTES_MAX } from "./sheet";

const magic = (bytes: ArrayBuffer) => String.fromCharCode(...new Uint8Array(bytes.slice(0, 4)));

/** Both ends are checked, because a text can start with "PAR1". "PARE" marks an encrypted footer. */
export async function isParquet(source: Source, start?: ArrayBuffer): Promise<boolean> {
  const first = magic(start ?? (await source.range(0, 4)));
  if (source.size < 12 || !["PAR1", "PARE"].includes(first)) return false;
  return magic(await source.range(source.size - 4, source.size)) === first;
}

export async function readContent(source: Source): Promise<Content> {
  const start = await source.range(0, TEXT_BYTES_MAX);
  if (await isParquet(source, start)) {
    if (magic(start) === "PARE") return { notes: ["This Parquet file is encrypted."] };
    return (await import("./parquet.js")).readParquet(source);
  }
  if (/\.(parquet|pq)$/i.test(source.name) && !source.contentEncoding) {
    throw new Error(
      magic(start) === "PAR1"
        ? "This Parquet file has no footer. Its writer may not have finished."
        : "This object is not a Parquet file, despite its name. Download it to open it.",
    );
  }
  return (await import("./text.js")).readText(source, new Uint8Array(start));
}
