// Helpers for reading binary formats.

export const viewOf = (bytes: Uint8Array) =>
  new DataView(bytes.buffer, bytes.byteOffset, bytes.length);

export const hex = (bytes: Uint8Array) =>
  Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

/** Unlike `subarray`, this fails if the bytes are not all there. */
export function take(bytes: Uint8Array, from: number, length: number): Uint8Array {
  if (length < 0 || from + length > bytes.length) throw new Error("the data ends too early");
  return bytes.subarray(from, from + length);
}

/** A little-endian integer of up to six bytes. */
export const unsigned = (bytes: Uint8Array, from: number, length: number) =>
  take(bytes, from, length).reduceRight((value, byte) => value * 256 + byte, 0);

export const signedBigEndian = (bytes: Uint8Array) =>
  BigInt.asIntN(8 * bytes.length, BigInt(`0x0${hex(bytes)}`));
