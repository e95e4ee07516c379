// Retention and legal hold of a version, and the bucket settings that decide whether a write or a
// delete can be undone.

import { tell } from "./admin";
import * as buckets from "./buckets";
import { relay, unless } from "./http";
import { type ObjectPlace, type Place, ask, checked, target } from "./s3";
import { UNKNOWN, type Unknown, known, unknownIfDenied } from "./unknown";
import * as xml from "./xml";

export type Mode = "GOVERNANCE" | "COMPLIANCE";
export interface Retention {
  mode: Mode;
  until: string;
}
export interface Lock {
  retention: Retention | null | Unknown;
  legalHold: boolean | Unknown;
}
export interface BucketLock {
  isEnabled: boolean | Unknown;
  byDefault: { mode: string; period: string } | null | Unknown;
}

export const BYPASS = { "x-amz-bypass-governance-retention": "true" };

export async function bucketLock(bucket: string): Promise<BucketLock> {
  const config = await buckets.lock(bucket).catch(unknownIfDenied);
  if (config === UNKNOWN) {
    // This reports object lock but not its default, and omits buckets granted only by prefix.
    type Account = { Buckets: { name: string; details: { locking: boolean } }[] };
    const account = await tell<Account>("accountinfo").catch(() => undefined);
    const isEnabled = account?.Buckets.find(({ name }) => name === bucket)?.details.locking;
    return { isEnabled: isEnabled ?? UNKNOWN, byDefault: isEnabled === false ? null : UNKNOWN };
  }
  if (!config.retention) return { isEnabled: config.isEnabled, byDefault: null };
  const { mode, period, unit } = config.retention;
  return {
    isEnabled: true,
    byDefault: { mode, period: buckets.periodText(period, unit) },
  };
}

/** Which keys of the place keep their data when they are overwritten or deleted. */
export async function versionedKeys({
  bucket,
  key,
}: Place): Promise<"all" | "some" | "none" | Unknown> {
  const config = await buckets.versioning(bucket).catch(unknownIfDenied);
  if (config === UNKNOWN) return UNKNOWN;
  const { status, excludesFolders, excludedPrefixes } = config;
  if (!status) return "none";
  if (key !== undefined && buckets.isVersioned(key, config)) return "all";
  const hasExclusions = excludesFolders || excludedPrefixes?.length;
  return status === "Enabled" && !hasExclusions ? "all" : "some";
}

/** HEAD cannot be used: it omits a lock that the user may not read, and fails for SSE-C. */
export async function lockOf(
  place: ObjectPlace,
  bucket: Pick<BucketLock, "isEnabled">,
): Promise<Lock> {
  if (bucket.isEnabled === false) return { retention: null, legalHold: false };
  const read = (name: string) =>
    ask("GET", target(place, { [name]: "" }))
      .catch(unless("NoSuchObjectLockConfiguration", null))
      // The bucket has no object lock.
      .catch(unless("InvalidRequest", null))
      .catch(unknownIfDenied);
  const [retention, hold] = await Promise.all([read("retention"), read("legal-hold")]);
  return {
    retention:
      retention instanceof Element
        ? {
            mode: xml.text(retention, "Mode") as Mode,
            until: xml.text(retention, "RetainUntilDate"),
          }
        : retention,
    legalHold: hold instanceof Element ? xml.text(hold, "Status") === "ON" : (hold ?? false),
  };
}

/** The retention, if it is known and has not ended. */
export function activeRetention(lock: Lock): Retention | undefined {
  const retention = known(lock.retention);
  return retention && Date.parse(retention.until) > Date.now() ? retention : undefined;
}

/** `null` removes the retention. */
export async function setRetention(place: ObjectPlace, to: Retention | null, bypasses: boolean) {
  const { body, headers } = await checked(
    xml.write("Retention", { Mode: to?.mode, RetainUntilDate: to?.until }),
  );
  await relay("PUT", target(place, { retention: "" }), {
    body,
    headers: { ...headers, ...(bypasses && BYPASS) },
  });
}

export async function setLegalHold(place: ObjectPlace, isOn: boolean) {
  const sent = await checked(xml.write("LegalHold", { Status: isOn ? "ON" : "OFF" }));
  await relay("PUT", target(place, { "legal-hold": "" }), sent);
}
