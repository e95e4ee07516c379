// One file on its way to a key. The server verifies the checksum of every body. A large file goes in
// parts, and its upload is noted in the browser: sent again, parts that are there already are kept.

import { sum } from "../format";
import { crc32 } from "./checksum";
import { Refusal, address, pageToken, refusal, relay, unreachable } from "./http";
import { type ObjectPlace, ask, target } from "./s3";
import * as xml from "./xml";

const PART_BYTES = 8 << 20;
const PARTS_MAX = 10_000;
/** With two files at once, this leaves two of a browser's six connections to the pages. */
const PARTS_AT_ONCE = 2;
/**
 * Above this size, an existing key is looked for first. That saves the transfer, and the server's
 * early rejection of a long body, which a proxy may report as a broken connection.
 */
const CHECK_FIRST_BYTES = 256 << 10;
const RETRY_MS = [500, 2000, 5000];

type Part = { PartNumber: number; ETag: string; ChecksumCRC32: string };
type Progress = (sentBytes: number) => void;

const noteOf = (place: ObjectPlace, file: File) =>
  `upload ${target(place)} ${file.size} ${file.lastModified}`;

export interface Upload {
  place: ObjectPlace;
  file: File;
  /** If false, the upload fails with `PreconditionFailed` if the key exists. */
  mayReplace: boolean;
}

/** Returns the CRC-32 of the object. */
export async function upload(
  { place, file, mayReplace }: Upload,
  signal: AbortSignal,
  progress: Progress,
): Promise<string> {
  const type = { "x-stored-content-type": file.type || "application/octet-stream" };
  const condition: Record<string, string> = mayReplace ? {} : { "if-none-match": "*" };
  if (!mayReplace && file.size > CHECK_FIRST_BYTES) {
    const existing = await relay("HEAD", target(place), { signal }).catch(() => undefined);
    if (existing) throw new Refusal(412, "PreconditionFailed", "The object already exists.");
  }
  if (file.size <= PART_BYTES) {
    const checksum = await crc32(file);
    const headers = { ...type, ...condition, "x-amz-checksum-crc32": checksum };
    await put(target(place), file, headers, signal, progress);
    return checksum;
  }
  const { uploadId, there } = (await resume(place, file)) ?? (await begin(place, file, type));
  const partBytes = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX));
  const parts: Part[] = [];
  const sent: number[] = [];
  const sendParts = async () => {
    while (sent.length * partBytes < file.size) {
      signal.throwIfAborted();
      const partNumber = sent.push(0);
      const body = file.slice((partNumber - 1) * partBytes, partNumber * partBytes);
      const note = (bytes: number) => {
        sent[partNumber - 1] = bytes;
        progress(sum(sent));
      };
      const [checksum, before] = [await crc32(body), there.get(partNumber)];
      const to = target(place, { uploadId, partNumber });
      const ETag =
        before?.ChecksumCRC32 === checksum
          ? before.ETag
          : await put(to, body, { "x-amz-checksum-crc32": checksum }, signal, note);
      parts[partNumber - 1] = { PartNumber: partNumber, ETag, ChecksumCRC32: checksum };
      note(body.size);
    }
  };
  await Promise.all(Array.from({ length: PARTS_AT_ONCE }, sendParts));
  signal.throwIfAborted();
  const body = xml.write("CompleteMultipartUpload", { Part: parts });
  const done = await ask("POST", target(place, { uploadId }), { body, headers: condition });
  localStorage.removeItem(noteOf(place, file));
  return xml.text(done, "ChecksumCRC32");
}

/** Where the parts cannot be removed now, the server sweeps them after a day. */
export async function abandon(place: ObjectPlace, file: File) {
  const uploadId = localStorage.getItem(noteOf(place, file));
  localStorage.removeItem(noteOf(place, file));
  if (uploadId) await relay("DELETE", target(place, { uploadId })).catch(() => {});
}

async function begin(place: ObjectPlace, file: File, type: Record<string, string>) {
  const headers = {
    ...type,
    "x-amz-checksum-algorithm": "CRC32",
    "x-amz-checksum-type": "FULL_OBJECT",
  };
  const uploadId = xml.text(
    await ask("POST", target(place, { uploads: "" }), { headers }),
    "UploadId",
  );
  localStorage.setItem(noteOf(place, file), uploadId);
  return { uploadId, there: new Map<number, Part>() };
}

/** Nothing where no upload is noted, it is gone, or its parts may not be listed. */
async function resume(place: ObjectPlace, file: File) {
  const uploadId = localStorage.getItem(noteOf(place, file));
  if (!uploadId) return;
  const there = new Map<number, Part>();
  for (let marker = "0"; ;) {
    const page = await ask("GET", target(place, { uploadId, "part-number-marker": marker })).catch(
      (error: Refusal) => {
        if (![403, 404].includes(error.status)) throw error;
      },
    );
    if (!page) return;
    for (const part of xml.children(page, "Part")) {
      const PartNumber = Number(xml.text(part, "PartNumber"));
      there.set(PartNumber, {
        PartNumber,
        ETag: xml.text(part, "ETag"),
        ChecksumCRC32: xml.text(part, "ChecksumCRC32"),
      });
    }
    if (xml.text(page, "IsTruncated") !== "true") return { uploadId, there };
    marker = xml.text(page, "NextPartNumberMarker");
  }
}

/** Returns the ETag. What may pass by itself is tried again. */
async function put(...request: Parameters<typeof putOnce>): Promise<string> {
  for (const pause of RETRY_MS) {
    try {
      return await putOnce(...request);
    } catch (error) {
      if (!(error instanceof Refusal && [0, 500, 502, 503, 504].includes(error.status)))
        throw error;
      await new Promise((resolve) => setTimeout(resolve, pause));
    }
  }
  return putOnce(...request);
}

/** `fetch` tells no progress of what it sends. */
function putOnce(
  to: string,
  body: Blob,
  headers: Record<string, string>,
  signal: AbortSignal,
  progress: Progress,
) {
  return new Promise<string>((resolve, reject) => {
    signal.throwIfAborted();
    const request = new XMLHttpRequest();
    const abort = () => request.abort();
    request.open("PUT", address("relay", { to }));
    request.setRequestHeader("x-console-token", pageToken());
    for (const header of Object.entries(headers)) request.setRequestHeader(...header);
    request.upload.onprogress = ({ loaded }) => progress(loaded);
    request.onloadend = () => {
      signal.removeEventListener("abort", abort);
      if (request.status === 200) resolve(request.getResponseHeader("etag")!);
      else if (signal.aborted) reject(signal.reason);
      else reject(request.status ? refusal(request.status, request.responseText) : unreachable());
    };
    signal.addEventListener("abort", abort);
    request.send(body);
  });
}
