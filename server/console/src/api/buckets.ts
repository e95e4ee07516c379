// Buckets and their settings.

import { indented } from "../format";
import { admin, tell } from "./admin";
import { json, relay, unless } from "./http";
import { ask, checked, target } from "./s3";
import * as xml from "./xml";

export interface Bucket {
  name: string;
  created: string;
  size?: number;
  objects?: number;
  access?: { read: boolean; write: boolean };
  details?: { versioning: boolean; quota: { size: number } | null };
}

/** S3 knows which there are just now; the account has their sizes, and those that may not be listed. */
export async function all(): Promise<Bucket[]> {
  const [account, listed] = await Promise.all([
    tell<{ Buckets: Bucket[] }>("accountinfo"),
    ask("GET", "/").catch(unless("AccessDenied", null)),
  ]);
  const known = new Map(account.Buckets.map((bucket) => [bucket.name, bucket]));
  for (const one of listed?.querySelectorAll("Bucket") ?? []) {
    const name = xml.text(one, "Name");
    if (!known.has(name)) known.set(name, { name, created: xml.text(one, "CreationDate") });
  }
  return [...known.values()].sort((one, other) => (one.name < other.name ? -1 : 1));
}

export const make = (bucket: string) => relay("PUT", target({ bucket }));
export const remove = (bucket: string, withObjects: boolean) =>
  relay("DELETE", target({ bucket }), {
    headers: withObjects ? { "x-minio-force-delete": "true" } : {},
  });

const setting = (bucket: string, name: string) => target({ bucket }, { [name]: "" });

/** An empty document removes the setting. */
const put = async (bucket: string, name: string, document: string) =>
  document
    ? relay("PUT", setting(bucket, name), await checked(document))
    : relay("DELETE", setting(bucket, name));

export const versioning = async (bucket: string) =>
  xml.text(await ask("GET", setting(bucket, "versioning")), "Status");
export const setVersioning = (bucket: string, Status: "Enabled" | "Suspended") =>
  put(bucket, "versioning", xml.write("VersioningConfiguration", { Status }));

export const policy = (bucket: string) =>
  json(relay("GET", setting(bucket, "policy"))).then(indented, unless("NoSuchBucketPolicy", ""));
export const isPublic = async (bucket: string) =>
  /true/i.test(xml.text(await ask("GET", setting(bucket, "policyStatus")), "IsPublic"));
export const setPolicy = (bucket: string, document: string) =>
  put(bucket, "policy", document.trim());

/** In bytes; 0 is none. */
export const quota = async (bucket: string) =>
  (await tell<{ size: number }>("get-bucket-quota", { bucket })).size;
export const setQuota = (bucket: string, size: number) =>
  admin("PUT", "set-bucket-quota", { bucket }, { size, quotatype: "hard" });

/** Values by the name of their element. */
export type CorsRule = Record<string, string[]>;

export async function cors(bucket: string): Promise<CorsRule[]> {
  const told = await ask("GET", setting(bucket, "cors")).catch(
    unless("NoSuchCORSConfiguration", null),
  );
  return [...(told?.children ?? [])].map((rule) =>
    Object.fromEntries(
      [...rule.children].map(({ localName }) => [localName, xml.texts(rule, localName)]),
    ),
  );
}

export const setCors = (bucket: string, CORSRule: CorsRule[]) =>
  put(bucket, "cors", CORSRule.length > 0 ? xml.write("CORSConfiguration", { CORSRule }) : "");

/** The names of the blocks that are on. */
export async function blocks(bucket: string): Promise<string[]> {
  const told = await ask("GET", setting(bucket, "publicAccessBlock")).catch(
    unless("NoSuchPublicAccessBlockConfiguration", null),
  );
  return [...(told?.children ?? [])]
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
  const told = await ask("GET", setting(bucket, "ownershipControls")).catch(
    unless("OwnershipControlsNotFoundError", null),
  );
  return told?.querySelector("ObjectOwnership")?.textContent ?? "";
}

export const setOwnership = (bucket: string, ObjectOwnership: string) =>
  put(
    bucket,
    "ownershipControls",
    ObjectOwnership && xml.write("OwnershipControls", { Rule: { ObjectOwnership } }),
  );
