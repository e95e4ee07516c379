// Buckets and their settings.

import { count, indented } from "../format";
import { admin, tell } from "./admin";
import { get, parse, put, replaceRule, setting } from "./configuration";
import { json, relay, unless } from "./http";
import { ask, target } from "./s3";
import * as xml from "./xml";

export interface Bucket {
  name: string;
  created: string;
  size?: number;
  objects?: number;
  /** An erasure set did not respond. A partial count would look like data loss. */
  isUsageUnknown?: boolean;
  access?: { read: boolean; write: boolean };
  details?: {
    versioning: boolean;
    locking: boolean;
    replication: boolean;
    /** Null if the policies could not be listed. */
    public: boolean | null;
    quota: { size: number } | null;
  };
}

/** S3 knows which there are just now; the account has their sizes, and those that may not be listed. */
export async function all(): Promise<Bucket[]> {
  const [account, listed] = await Promise.all([
    tell<{ Buckets: Bucket[]; UsageIncomplete?: boolean }>("accountinfo"),
    ask("GET", "/").catch(unless("AccessDenied", null)),
  ]);
  const known = new Map(account.Buckets.map((bucket) => [bucket.name, bucket]));
  for (const one of listed?.querySelectorAll("Bucket") ?? []) {
    const name = xml.text(one, "Name");
    if (!known.has(name)) known.set(name, { name, created: xml.text(one, "CreationDate") });
  }
  return [...known.values()]
    .map((bucket) => ({ ...bucket, isUsageUnknown: account.UsageIncomplete }))
    .sort((one, other) => (one.name < other.name ? -1 : 1));
}

export const make = (bucket: string, withLock: boolean) =>
  relay("PUT", target({ bucket }), {
    headers: withLock ? { "x-amz-bucket-object-lock-enabled": "true" } : {},
  });
export const remove = (bucket: string, withObjects: boolean) =>
  relay("DELETE", target({ bucket }), {
    headers: withObjects ? { "x-minio-force-delete": "true" } : {},
  });

export interface Versioning {
  /** `Enabled`, `Suspended`, or empty if versioning was never enabled. */
  status: string;
  excludesFolders?: boolean;
  excludedPrefixes?: string[];
}

export async function versioning(bucket: string): Promise<Versioning> {
  const root = await parse(await relay("GET", setting(bucket, "versioning")));
  return {
    status: xml.text(root, "Status"),
    excludesFolders: xml.text(root, "ExcludeFolders") === "true",
    excludedPrefixes: xml.children(root, "ExcludedPrefixes").map((one) => xml.text(one, "Prefix")),
  };
}

/** If not, a write or delete of the key replaces its null version. */
export function isVersioned(key: string, versioning?: Versioning) {
  if (versioning?.status !== "Enabled") return false;
  if (versioning.excludesFolders && key.endsWith("/")) return false;
  return !versioning.excludedPrefixes?.some((pattern) => {
    const [first, ...pieces] = pattern.split("*");
    let end = first.length;
    return (
      key.startsWith(first) &&
      pieces.every((piece) => {
        const at = key.indexOf(piece, end);
        end = at + piece.length;
        return at >= 0;
      })
    );
  });
}

export const setVersioning = (bucket: string, value: Versioning) =>
  put(
    bucket,
    "versioning",
    xml.write("VersioningConfiguration", {
      Status: value.status,
      ExcludeFolders: value.excludesFolders || undefined,
      ExcludedPrefixes: value.excludedPrefixes?.map((Prefix) => ({ Prefix })),
    }),
  );

export interface DefaultRetention {
  mode: string;
  period: number;
  unit: string;
}

export const periodText = (period: number, unit: string) =>
  count(period, unit === "Years" ? "year" : "day");

export interface Lock {
  isEnabled: boolean;
  retention?: DefaultRetention;
}

export async function lock(bucket: string): Promise<Lock> {
  const root = await get(bucket, "object-lock", "ObjectLockConfigurationNotFoundError");
  const [mode, period] = [xml.find(root, "Mode"), root?.querySelector("Days, Years")];
  if (!mode || !period) return { isEnabled: root !== null };
  return {
    isEnabled: true,
    retention: { mode, period: Number(period.textContent), unit: period.localName },
  };
}

export const setLock = (bucket: string, retention?: DefaultRetention) =>
  put(
    bucket,
    "object-lock",
    xml.write("ObjectLockConfiguration", {
      ObjectLockEnabled: "Enabled",
      Rule: retention && {
        DefaultRetention: { Mode: retention.mode, [retention.unit]: retention.period },
      },
    }),
  );

export interface Encryption {
  algorithm?: string;
  keyId?: string;
  bucketKey?: string;
  /** `SSE-C` or `NONE`. */
  blocked?: string;
}

export async function encryption(bucket: string): Promise<Encryption> {
  const root = await get(bucket, "encryption", "ServerSideEncryptionConfigurationNotFoundError");
  return {
    algorithm: xml.find(root, "SSEAlgorithm"),
    keyId: xml.find(root, "KMSMasterKeyID"),
    bucketKey: xml.find(root, "BucketKeyEnabled"),
    blocked: xml.find(root, "EncryptionType"),
  };
}

export function setEncryption(
  bucket: string,
  { algorithm, keyId, bucketKey, blocked }: Encryption,
) {
  const Rule = {
    ApplyServerSideEncryptionByDefault: algorithm && {
      SSEAlgorithm: algorithm,
      KMSMasterKeyID: keyId,
    },
    BucketKeyEnabled: bucketKey,
    BlockedEncryptionTypes: blocked && { EncryptionType: blocked },
  };
  const document = xml.write("ServerSideEncryptionConfiguration", { Rule });
  return put(bucket, "encryption", algorithm || blocked ? document : "");
}

export const policy = (bucket: string) =>
  json(relay("GET", setting(bucket, "policy"))).then(indented, unless("NoSuchBucketPolicy", ""));

/** What the server's policy evaluator leaves open without credentials below a prefix. */
export interface AnonymousAccess {
  permission: "private" | "download" | "upload" | "public" | "custom";
  /** The public access block suspends the policy. */
  isBlocked: boolean;
  grants: { resource: string; actions: string[]; isConditional: boolean; coversPrefix: boolean }[];
}

export async function anonymousAccess(bucket: string, prefix = ""): Promise<AnonymousAccess> {
  const to = target({ bucket }, { policy: "", "x-basalt-anonymous-access": prefix });
  const answer = await json<{ anonymousAccess?: AnonymousAccess }>(relay("GET", to)).catch(
    unless("NoSuchBucketPolicy", null),
  );
  // A node of an earlier release returns the policy itself.
  const permission = answer ? "custom" : "private";
  return answer?.anonymousAccess ?? { permission, isBlocked: false, grants: [] };
}

/** `custom` is open to some anonymous clients, such as those of one network. */
export async function access(bucket: string) {
  const [anonymous, status] = await Promise.all([
    anonymousAccess(bucket).catch(unless("AccessDenied", null)),
    ask("GET", setting(bucket, "policyStatus")).catch(unless("AccessDenied", null)),
  ]);
  if (anonymous?.permission === "private") return "private";
  if (status && /true/i.test(xml.text(status, "IsPublic"))) return "public";
  if (anonymous) return anonymous.permission === "custom" ? "custom" : "public";
  return status ? "not public" : undefined;
}

export const setPolicy = (bucket: string, document: string) =>
  put(bucket, "policy", document.trim());

/** In bytes; 0 is none. */
export const quota = async (bucket: string) =>
  (await tell<{ size: number }>("get-bucket-quota", { bucket })).size;
export const unfinishedParts = (bucket: string) =>
  tell<{ parts: number; size: number }>("unfinished-parts", { bucket });
export const setQuota = (bucket: string, size: number) =>
  admin("PUT", "set-bucket-quota", { bucket }, { size, quotatype: "hard" });

/** Values by the name of their element. */
export type CorsRule = Record<string, string[]>;

export async function cors(bucket: string): Promise<CorsRule[]> {
  const root = await get(bucket, "cors", "NoSuchCORSConfiguration");
  return [...(root?.children ?? [])].map((rule) =>
    Object.fromEntries(
      [...rule.children].map(({ localName }) => [localName, xml.texts(rule, localName)]),
    ),
  );
}

export async function changeCors(bucket: string, before?: CorsRule, after?: CorsRule) {
  const CORSRule = replaceRule(await cors(bucket), before, after);
  await put(
    bucket,
    "cors",
    CORSRule.length > 0 ? xml.write("CORSConfiguration", { CORSRule }) : "",
  );
}

/** The names of the blocks that are on. */
export async function blocks(bucket: string): Promise<string[]> {
  const root = await get(bucket, "publicAccessBlock", "NoSuchPublicAccessBlockConfiguration");
  return [...(root?.children ?? [])]
    .filter((one) => one.textContent === "true")
    .map((one) => one.localName);
}

export function setBlocks(bucket: string, names: string[]) {
  const document = xml.write(
    "PublicAccessBlockConfiguration",
    Object.fromEntries(names.map((name) => [name, true])),
  );
  return put(bucket, "publicAccessBlock", names.length > 0 ? document : "");
}

export async function ownership(bucket: string): Promise<string> {
  const root = await get(bucket, "ownershipControls", "OwnershipControlsNotFoundError");
  return root?.querySelector("ObjectOwnership")?.textContent ?? "";
}

export const setOwnership = (bucket: string, ObjectOwnership: string) =>
  put(
    bucket,
    "ownershipControls",
    ObjectOwnership && xml.write("OwnershipControls", { Rule: { ObjectOwnership } }),
  );
