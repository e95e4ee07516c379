// Reads what a lifecycle sample needs from a bucket, with a bounded number of requests.

import { parse } from "../../api/configuration";
import { relay } from "../../api/http";
import { lockOf } from "../../api/object-lock";
import * as s3 from "../../api/s3";
import { UNKNOWN } from "../../api/unknown";
import * as xml from "../../api/xml";
import { moment } from "../../format";
import type { Query } from "../../state";
import type { Version } from "./forecast";

/** Of 1,000 versions each. */
const PAGES_MAX = 5;

async function listPage(bucket: string, query: Query) {
  const response = await relay("GET", s3.target({ bucket }, { ...query, "encoding-type": "url" }));
  const root = await parse(response);
  // The server's clock decides what is due.
  const now = Date.parse(response.headers.get("date") ?? "") || Date.now();
  return { root, now, isTruncated: xml.text(root, "IsTruncated") === "true" };
}

const readVersion = (entry: Element): Version => ({
  key: s3.decoded(entry, "Key"),
  id: xml.text(entry, "VersionId"),
  modified: Date.parse(xml.text(entry, "LastModified")),
  size: entry.localName === "Version" ? Number(xml.text(entry, "Size")) : undefined,
  isCurrent: xml.text(entry, "IsLatest") === "true",
  tags: new URLSearchParams(xml.text(entry, "UserTags")),
});

export async function listVersions(bucket: string, prefix: string, withTags: boolean) {
  const versions: Version[] = [];
  const query: Query = { versions: "", prefix, metadata: withTags || undefined };
  for (let page = 1; ; page++) {
    const { root, now, isTruncated } = await listPage(bucket, query);
    versions.push(...xml.children(root, "Version", "DeleteMarker").map(readVersion));
    if (!isTruncated || page === PAGES_MAX) return { versions, now, isTruncated };
    query["key-marker"] = s3.decoded(root, "NextKeyMarker");
    query["version-id-marker"] = xml.text(root, "NextVersionIdMarker") || undefined;
  }
}

/** The first page only. */
export async function listUploads(bucket: string, prefix: string) {
  const { root, ...page } = await listPage(bucket, { uploads: "", prefix });
  const uploads = xml.children(root, "Upload").map((upload) => ({
    key: s3.decoded(upload, "Key"),
    begun: Date.parse(xml.text(upload, "Initiated")),
  }));
  return { uploads, ...page };
}

export const canReadTags = (bucket: string, { key, id }: Version) =>
  s3.tags({ bucket, key, versionId: id }).then(
    () => true,
    () => false,
  );

/** Undefined if the user may not read the lock. */
export async function readProtection(
  bucket: string,
  { key, id }: Version,
  uses: { lock: boolean; replication: boolean },
): Promise<Version["protection"]> {
  const place = { bucket, key, versionId: id };
  const [{ legalHold, retention }, head] = await Promise.all([
    lockOf(place, { isEnabled: uses.lock }),
    uses.replication ? relay("HEAD", s3.target(place)) : null,
  ]);
  if (legalHold === UNKNOWN || retention === UNKNOWN) return undefined;
  if (legalHold) return { until: Infinity, reason: "Legal hold" };
  if (/PENDING|FAILED/.test(head?.headers.get("x-amz-replication-status") ?? ""))
    return { until: Infinity, reason: "Waiting for replication" };
  const until = retention?.until;
  return until
    ? { until: Date.parse(until), reason: `Retained until ${moment(until)}` }
    : { until: 0 };
}
