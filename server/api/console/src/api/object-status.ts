// Everything that the user may know about one version: lock, encryption, expiry, tier, replication.

import { Refusal, relay } from "./http";
import { type BucketLock, type Lock, lockOf } from "./object-lock";
import * as s3 from "./s3";
import { type Unknown, isDenied, known, unknownIfDenied } from "./unknown";
import * as xml from "./xml";

export const SSE = "x-amz-server-side-encryption";

export interface Status extends Lock, Partial<ReturnType<typeof parseHeaders>> {
  place: s3.ObjectPlace;
  bucketLock: BucketLock;
  /** Missing if the version is `unreadable`. What its headers would say is then unknown. */
  head?: s3.Head;
  unreadable?: "denied" | "SSE-C";
  size?: number;
  modified?: string;
  storageClass?: string;
  expiry?: { date: number; rule?: string } | Unknown;
}

export const isTier = (storageClass = "STANDARD") =>
  !["STANDARD", "REDUCED_REDUNDANCY"].includes(storageClass);

/** The server percent-encodes only a rule ID that has a quote or is not printable ASCII. */
function decodeRuleId(id: string): string {
  try {
    return /[^ !#-~]/.test(decodeURIComponent(id)) ? decodeURIComponent(id) : id;
  } catch {
    return id;
  }
}

function parseExpiry(headers: Headers) {
  const found = headers.get("x-amz-expiration")?.match(/expiry-date="(.*?)", rule-id="(.*)"/);
  return found ? { date: Date.parse(found[1]), rule: decodeRuleId(found[2]) } : undefined;
}

function parseHeaders(headers: Headers) {
  const get = (name: string) => headers.get(name) ?? undefined;
  const context = get(`${SSE}-context`);
  return {
    versionId: get("x-amz-version-id"),
    encryption: get(SSE) && (get(SSE) === "AES256" ? "SSE-S3" : "SSE-KMS"),
    kmsKey: get(`${SSE}-aws-kms-key-id`)?.replace(/^arn:aws:kms:/, ""),
    kmsContext: context && s3.fromHeader(atob(context)),
    isRestoring: get("x-amz-restore")?.includes('ongoing-request="true"'),
    restoredUntil: get("x-amz-restore")?.match(/expiry-date="(.*?)"/)?.[1],
    replication: get("x-amz-replication-status"),
  };
}

async function whyUnreadable(place: s3.ObjectPlace, error: unknown) {
  if (isDenied(error)) return "denied" as const;
  if (!(error instanceof Refusal) || [0, 401, 404].includes(error.status)) throw error;
  // The response to HEAD has no body. GET returns the reason.
  const reason = await relay("GET", s3.target(place), { headers: { range: "bytes=0-0" } }).then(
    () => error,
    (refusal: Refusal) => refusal,
  );
  if (reason.code === "InvalidRequest") return "SSE-C" as const;
  throw reason;
}

/** The version's entry in a listing, which needs neither read access nor an SSE-C key. */
async function listed({ bucket, key, versionId }: s3.ObjectPlace) {
  const list = async (versions?: string) => {
    const query = { versions, prefix: key, "max-keys": versionId ? 1000 : 1 };
    return known(await s3.list(bucket, query).catch(unknownIfDenied));
  };
  const page = (await list("")) ?? (await list());
  return page?.entries.find(
    (one) =>
      one.key === key && one.kind === "object" && (!versionId || one.versionId === versionId),
  );
}

async function attributes(place: s3.ObjectPlace, entry?: s3.Entry): Promise<Partial<Status>> {
  const head = await s3.head(place).catch((error) => whyUnreadable(place, error));
  if (typeof head === "object") {
    const { size, modified, storageClass } = head;
    return {
      head,
      size,
      modified,
      storageClass,
      expiry: parseExpiry(head.headers),
      ...parseHeaders(head.headers),
    };
  }
  const { size, modified, storageClass, versionId } = entry ?? (await listed(place)) ?? {};
  const encryption = head === "SSE-C" ? head : undefined;
  return { unreadable: head, size, modified, storageClass, versionId, encryption };
}

/** Names the version that is shown, so that a change cannot hit one that was written since. */
export const pinned = ({ place, versionId }: Pick<Status, "place" | "versionId">) => ({
  ...place,
  versionId: place.versionId ?? versionId,
});

/** `entry` saves a listing if the caller has it already. */
export async function statusOf(
  place: s3.ObjectPlace,
  bucketLock: BucketLock,
  entry?: s3.Entry,
): Promise<Status> {
  const found = { ...(await attributes(place, entry)), place, bucketLock };
  return { ...found, ...(await lockOf(pinned(found), bucketLock)) };
}

export async function restoreFromTier(place: s3.ObjectPlace, Days: number) {
  await relay(
    "POST",
    s3.target(place, { restore: "" }),
    await s3.checked(xml.write("RestoreRequest", { Days })),
  );
}
