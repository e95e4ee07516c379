// Decompresses the start of a gzip or zstd stream, up to a limit. The libraries verify no checksums,
// so that is done here for each member or frame that is read to its end.

import { Gunzip } from "fflate";
import { Decompress } from "fzstd";
import { xxhash64 } from "hyparquet/src/xxhash.js";
import { crc32 } from "../crc32";
import { unsigned, viewOf } from "./bytes";

/** Deflate expands at most 1032 times, so one step yields at most 4 MiB. */
const GZIP_STEP = 4 << 10;
const ZSTD_MAGIC = 0xfd2fb528;
const ZSTD_SKIPPABLE_MAGIC = 0x184d2a5;
const ZSTD_BLOCK_MAX = 128 << 10;
const ZSTD_HEADER_MAX = 18;

class Output {
  private readonly buffer: Uint8Array;
  length = 0;
  isTruncated = false;

  constructor(limit: number) {
    this.buffer = new Uint8Array(limit);
  }

  append = (chunk: Uint8Array) => {
    const kept = chunk.subarray(0, this.buffer.length - this.length);
    this.buffer.set(kept, this.length);
    this.length += kept.length;
    this.isTruncated ||= kept.length < chunk.length;
  };

  get bytes() {
    return this.buffer.subarray(0, this.length);
  }
}

/** `isComplete` is false if `input` is only the start of the stream. */
export function gunzip(input: Uint8Array, limit: number, isComplete = true): Output {
  const output = new Output(limit);
  const stream = new Gunzip(output.append);
  let memberStart = 0;
  const verify = (memberEnd: number) => {
    if (output.isTruncated) return;
    if (crc32(output.bytes.subarray(memberStart)) !== unsigned(input, memberEnd - 8, 4)) {
      throw new Error("the data ends too early or its checksum does not match");
    }
    memberStart = output.length;
  };
  stream.onmember = verify;
  for (let at = 0; at < input.length && !output.isTruncated; at += GZIP_STEP) {
    stream.push(input.subarray(at, at + GZIP_STEP));
  }
  if (isComplete) verify(input.length);
  return output;
}

/** The frame header of RFC 8878, section 3.1.1.1. */
function zstdHeader(frame: Uint8Array) {
  if (unsigned(frame, 0, 4) !== ZSTD_MAGIC) throw new Error("a frame header is invalid");
  const flags = frame[4];
  const hasWindow = !(flags & 0x20);
  const dictionaryAt = hasWindow ? 6 : 5;
  const dictionaryBytes = [0, 1, 2, 4][flags & 3];
  if (unsigned(frame, dictionaryAt, dictionaryBytes)) throw new Error("it needs a dictionary");
  return {
    length: dictionaryAt + dictionaryBytes + [hasWindow ? 0 : 1, 2, 4, 8][flags >> 6],
    windowDescriptor: hasWindow ? frame[5] : Infinity,
    checksumBytes: flags & 4,
  };
}

/** Returns the frame's length, or Infinity if the input or the room for output ends before it. */
function zstdFrame(frame: Uint8Array, output: Output, limit: number): number {
  if (unsigned(frame, 0, 4) >>> 4 === ZSTD_SKIPPABLE_MAGIC) return 8 + unsigned(frame, 4, 4);
  const header = zstdHeader(frame);
  const start = output.length;
  const stream = new Decompress(output.append);
  // A frame may ask for a window of gigabytes, but no match can reach beyond the output. So the
  // decoder gets a header with a window that is just large enough.
  const enough = (Math.ceil(Math.log2(limit + ZSTD_BLOCK_MAX)) - 10) << 3;
  stream.push(Uint8Array.of(...frame.subarray(0, 4), 0, Math.min(header.windowDescriptor, enough)));
  let at = header.length;
  for (let isLast = false; !isLast;) {
    if (at + 3 > frame.length) return Infinity;
    const block = unsigned(frame, at, 3);
    const isRun = (block & 6) === 2;
    const end = at + 3 + (isRun ? 1 : block >> 3);
    if (end > frame.length) return Infinity;
    isLast = (block & 1) === 1;
    stream.push(frame.subarray(at, end), isLast);
    if (output.isTruncated) return Infinity;
    at = end;
  }
  if (header.checksumBytes && at + 4 <= frame.length) {
    const checksum = Number(BigInt.asUintN(32, xxhash64(output.bytes.subarray(start))));
    if (checksum !== viewOf(frame).getUint32(at, true))
      throw new Error("its checksum does not match");
  }
  return at + header.checksumBytes;
}

export function unzstd(input: Uint8Array, limit: number, isComplete = true): Output {
  const output = new Output(limit);
  const end = input.length - (isComplete ? 0 : ZSTD_HEADER_MAX);
  let at = 0;
  while (at < end) at += zstdFrame(input.subarray(at), output, limit);
  if (isComplete && !output.isTruncated && at > end) throw new Error("the data ends too early");
  return output;
}
