// CRC-32 as S3 takes it. Pages on plain HTTP have no `crypto.subtle`, and so no SHA-256.

import { crc32 as extend } from "../crc32";

/** Between two slices the page is drawn. */
const SLICE_BYTES = 2 << 20;

/** Big-endian, in base64. */
export async function crc32(blob: Blob): Promise<string> {
  let crc = 0;
  for (let at = 0; at < blob.size; at += SLICE_BYTES) {
    crc = extend(new Uint8Array(await blob.slice(at, at + SLICE_BYTES).arrayBuffer()), crc);
  }
  return btoa(String.fromCharCode(...[24, 16, 8, 0].map((shift) => (crc >>> shift) & 255)));
}
