// The S3 API, as far as objects are concerned.

import { fileName } from "../format";
import { type Query, queryText } from "../state";
import { crc32 } from "./checksum";
import { Refusal, type Sent, address, call, json, relay, unless } from "./http";
import { readToken } from "./session";
import * as xml from "./xml";

/** A bucket, an object in it, or a version of that. */
export interface Place {
  bucket: string;
  key?: string;
  versionId?: string;
}
export interface ObjectPlace extends Place {
  key: string;
}
export type Pairs = [string, string][];

/** Below `minio` is the admin API, where no link may lead an upload. */
export const isBucketName = (name: string) =>
  /^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$/.test(name) && name !== "minio";

export function target({ bucket, key, versionId }: Place, query: Query = {}): string {
  if (!isBucketName(bucket)) throw new Error("This bucket name is not valid.");
  // Browsers would resolve dot segments in a link.
  const segments = key === undefined ? [] : /(^|\/)\.\.?(\/|$)/.test(key) ? [key] : key.split("/");
  return `/${[bucket, ...segments].map(encodeURIComponent).join("/")}${queryText({ versionId, ...query })}`;
}

export const ask = async (method: string, to: string, sent?: Sent) =>
  xml.parse(await (await relay(method, to, sent)).text());

/** A document with its checksum, which S3 demands of some. */
export const checked = async (body: string): Promise<Sent> => ({
  body,
  headers: { "x-amz-checksum-crc32": await crc32(new Blob([body])) },
});

export interface Entry {
  key: string;
  kind: "folder" | "object" | "marker";
  size: number;
  modified: string;
  versionId?: string;
  isLatest: boolean;
  storageClass?: string;
}

export interface Listing {
  entries: Entry[];
  /** What asks for the next page. */
  next?: Query;
}

/** A key in a listing that was requested with `encoding-type=url`. */
export const decoded = (of: Element, name: string) =>
  decodeURIComponent(xml.text(of, name).replaceAll("+", " "));

/** One page: of objects, or with `versions` in the query, of versions and markers. */
export async function list(bucket: string, query: Query): Promise<Listing> {
  const ofVersions = query.versions !== undefined;
  const page = await ask(
    "GET",
    target(
      { bucket },
      { ...query, "encoding-type": "url", "list-type": ofVersions ? undefined : 2 },
    ),
  );

  const folders = xml.children(page, "CommonPrefixes").map((one): Entry => ({
    key: decoded(one, "Prefix"),
    kind: "folder",
    size: 0,
    modified: "",
    isLatest: true,
  }));
  const objects = xml.children(page, "Contents", "Version", "DeleteMarker").map((one): Entry => ({
    key: decoded(one, "Key"),
    kind: one.localName === "DeleteMarker" ? "marker" : "object",
    size: Number(xml.text(one, "Size")),
    modified: xml.text(one, "LastModified"),
    versionId: xml.text(one, "VersionId") || undefined,
    isLatest: xml.text(one, "IsLatest") !== "false",
    storageClass: xml.text(one, "StorageClass") || undefined,
  }));
  const next = ofVersions
    ? {
        "key-marker": decoded(page, "NextKeyMarker"),
        "version-id-marker": xml.text(page, "NextVersionIdMarker") || undefined,
      }
    : { "continuation-token": xml.text(page, "NextContinuationToken") };
  return {
    entries: [...folders, ...objects],
    next: xml.text(page, "IsTruncated") === "true" ? next : undefined,
  };
}

/** The keys of these entries and of all that is in the folders among them, page by page. */
export async function* keysOf(bucket: string, entries: Entry[]): AsyncGenerator<string[]> {
  yield entries.filter((one) => one.kind === "object").map((one) => one.key);
  for (const folder of entries.filter((one) => one.kind === "folder")) {
    for (let next: Query | undefined = {}; next;) {
      const page = await list(bucket, { prefix: folder.key, ...next });
      yield page.entries.map((one) => one.key);
      next = page.next;
    }
  }
}

/** Up to a thousand. */
export async function removeKeys(bucket: string, keys: string[]) {
  const fitsXml = (key: string) => !/[\x00-\x1f\ufffe\uffff]|^\s|\s$/.test(key);
  for (const key of keys.filter((key) => !fitsXml(key))) await remove({ bucket, key });
  const named = keys.filter(fitsXml).map((Key) => ({ Key }));
  if (named.length === 0) return;
  const sent = await checked(xml.write("Delete", { Quiet: true, Object: named }));
  const [error] = xml.children(
    await ask("POST", target({ bucket }, { delete: "" }), sent),
    "Error",
  );
  if (error) throw new Error(`${xml.text(error, "Key")}: ${xml.text(error, "Message")}`);
}

export const isPreconditionFailed = (error: unknown) =>
  error instanceof Refusal && error.code === "PreconditionFailed";

export const changedSinceOpened = (what: string) =>
  new Error(`${what} has changed since you opened it. Cancel and review it first.`);

function explainConflict(error: unknown): never {
  throw isPreconditionFailed(error) ? changedSinceOpened("The object") : error;
}

export const remove = (place: ObjectPlace, headers?: Sent["headers"]) =>
  relay("DELETE", target(place), { headers }).catch(explainConflict);

export interface Head {
  size: number;
  modified: string;
  etag: string;
  type: string;
  storageClass: string;
  checksums: Pairs;
  metadata: Pairs;
  /** Headers that a copy has to be given again, or it loses these attributes. */
  kept: Pairs;
  headers: Headers;
}

const utf8 = (binary: string) =>
  new TextDecoder().decode(Uint8Array.from(binary, (one) => one.charCodeAt(0)));

/** Metadata beyond ASCII travels as UTF-8, or in the encoded words of RFC 2047. */
export function fromHeader(value: string): string {
  const byte = (_: string, hex: string) => String.fromCharCode(parseInt(hex, 16));
  const word = (whole: string, form: string, text: string) => {
    if (/q/i.test(form)) return text.replaceAll("_", " ").replace(/=(\w\w)/g, byte);
    try {
      return atob(text);
    } catch {
      return whole;
    }
  };
  return utf8(value.replace(/=\?utf-8\?([bq])\?([^?]*)\?=(?: (?==\?))?/gi, word));
}

export const toHeader = (value: string) =>
  /^[ -~]*$/.test(value)
    ? value
    : `=?UTF-8?B?${btoa(String.fromCharCode(...new TextEncoder().encode(value)))}?=`;

function isKept(name: string, value: string): boolean {
  // The class of a version on a tier is the tier's name, which no copy can ask for.
  if (name === "x-amz-storage-class") return value === "REDUCED_REDUNDANCY";
  return /^x-(stored-|amz-website-|amz-server-side-encryption)/.test(name);
}

export async function head(place: ObjectPlace): Promise<Head> {
  const { headers } = await relay("HEAD", target(place), {
    headers: { "x-amz-checksum-mode": "ENABLED" },
  });
  const below = (prefix: string): Pairs =>
    [...headers]
      .filter(([name]) => name.startsWith(prefix))
      .map(([name, value]) => [name.slice(prefix.length), fromHeader(value)]);
  return {
    size: Number(headers.get("content-length")),
    modified: headers.get("last-modified")!,
    etag: headers.get("etag")!,
    type: headers.get("x-stored-content-type") ?? "",
    storageClass: headers.get("x-amz-storage-class") ?? "STANDARD",
    checksums: below("x-amz-checksum-").filter(([name]) => name !== "type"),
    metadata: below("x-amz-meta-"),
    kept: [...headers].filter(([name, value]) => isKept(name, value)),
    headers,
  };
}

/** Bytes `from` up to before `to`, of the very object that `head` describes. */
export async function range(place: ObjectPlace, head: Head, from: number, to: number) {
  if (from >= Math.min(to, head.size)) return new ArrayBuffer(0);
  const headers = { range: `bytes=${from}-${to - 1}`, "if-match": head.etag };
  return (await relay("GET", target(place), { headers })).arrayBuffer();
}

/** An undefined value removes the header. */
export type HeaderChanges = Record<string, string | undefined>;

/** Makes a copy of this version the current one, with the attributes of `head` and `changes`. */
export async function copy(place: ObjectPlace, head: Head, changes: HeaderChanges) {
  const wanted = Object.entries({
    ...Object.fromEntries(head.kept),
    "x-amz-copy-source": target(place),
    "x-amz-copy-source-if-match": head.etag,
    // The source is checked only when the copy starts. This protects a write that comes later.
    ...(!place.versionId && { "if-match": head.etag }),
    ...changes,
  }).filter(([, value]) => value !== undefined);
  const send = (headers: Pairs) =>
    relay("PUT", target({ ...place, versionId: undefined }), {
      headers: Object.fromEntries(headers),
    }).catch(explainConflict);
  return send(wanted).catch((error) => {
    // A former master key only decrypts. The copy is encrypted under the current one.
    if (!(error instanceof Refusal && error.code === "KMS.NotFoundException")) throw error;
    return send(wanted.filter(([name]) => !name.endsWith("-aws-kms-key-id")));
  });
}

export async function tags(place: Place): Promise<Pairs> {
  const told = await ask("GET", target(place, { tagging: "" })).catch(unless("NoSuchTagSet", null));
  return [...(told?.querySelectorAll("Tag") ?? [])].map((tag) => [
    xml.text(tag, "Key"),
    xml.text(tag, "Value"),
  ]);
}

export async function setTags(place: Place, tags: Pairs) {
  const [to, Tag] = [target(place, { tagging: "" }), tags.map(([Key, Value]) => ({ Key, Value }))];
  if (tags.length === 0) return relay("DELETE", to);
  return relay("PUT", to, await checked(xml.write("Tagging", { TagSet: { Tag } })));
}

/** For what the browser fetches by itself. It is good in this browser alone. */
export const source = (place: ObjectPlace, as?: "svg") =>
  address("relay", { to: target(place), as, name: fileName(place.key), token: readToken() });

export const link = (place: ObjectPlace, seconds: number) =>
  json<{ url: string; endsMs: number }>(call("POST", "link", { to: target(place), seconds }));
