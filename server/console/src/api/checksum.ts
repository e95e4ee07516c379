// CRC-32 as S3 takes it. Pages on plain HTTP have no `crypto.subtle`, and so no SHA-256.

const TABLE = Int32Array.from({ length: 256 }, (_, value) => {
  for (let bit = 0; bit < 8; bit++) value = value & 1 ? 0xedb88320 ^ (value >>> 1) : value >>> 1;
  return value;
});

/** Between two slices the page is drawn. */
const SLICE_BYTES = 2 << 20;

function add(crc: number, bytes: Uint8Array): number {
  for (let at = 0; at < bytes.length; at++) crc = TABLE[(crc ^ bytes[at]) & 255] ^ (crc >>> 8);
  return crc;
}

/** Big-endian, in base64. */
export async function crc32(blob: Blob): Promise<string> {
  let crc = -1;
  for (let at = 0; at < blob.size; at += SLICE_BYTES) {
    crc = add(crc, new Uint8Array(await blob.slice(at, at + SLICE_BYTES).arrayBuffer()));
  }
  return btoa(String.fromCharCode(...[24, 16, 8, 0].map((shift) => (~crc >>> shift) & 255)));
}
