// Brotli for Parquet pages. It is a separate bundle because of its large built-in dictionary.

export { decompressBrotli } from "hyparquet-compressors/src/brotli.js";
