// Finds what a lifecycle rule would delete among the first versions and uploads under its prefix.
// Rules interact, so the sample is the difference between the forecasts with and without this rule.

import * as buckets from "../../api/buckets";
import { isEqual, replaceRule } from "../../api/configuration";
import * as lifecycle from "../../api/lifecycle";
import * as replication from "../../api/replication";
import { isDenied } from "../../api/unknown";
import { count, number } from "../../format";
import { type History, type Version, afterDays, forecast } from "./forecast";
import { canReadTags, listUploads, listVersions, readProtection } from "./inventory";

/** How many versions get requests of their own, for tags and again for protection. */
const CHECKS_MAX = 50;

export interface Effect {
  kind: "deleted" | "hidden" | "marker" | "upload";
  key: string;
  /** 0 if it is due now, and infinite if it waits for a legal hold or for replication. */
  at: number;
  version?: Version;
}

export interface Sample {
  /** Earliest first. */
  effects: Effect[];
  /** What was scanned. */
  scope: string[];
  /** Why the sample may be incomplete or wrong. */
  caveats: string[];
  /** The setting that decided which deletions are permanent. */
  versioning?: buckets.Versioning;
}

export const isOutdated = async (bucket: string, { versioning }: Sample) =>
  versioning !== undefined && !isEqual(await buckets.versioning(bucket), versioning);

export const byTime = (one: Effect, other: Effect) => (one.at === other.at ? 0 : one.at - other.at);
const unknown = () => undefined;

export async function sample(
  bucket: string,
  rule: lifecycle.Rule,
  replaces?: lifecycle.Rule,
): Promise<Sample> {
  const failed =
    (what: string) =>
    (error: Error): Sample => {
      const reason = isDenied(error) ? "Your policies do not allow listing them." : error.message;
      return { effects: [], scope: [], caveats: [`${what} were not scanned. ${reason}`] };
    };
  const uploadDays = rule.actions.AbortIncompleteMultipartUpload?.DaysAfterInitiation;
  const parts: Sample[] = [];
  if (lifecycle.expiresVersions(rule))
    parts.push(await sampleVersions(bucket, rule, replaces).catch(failed("Objects")));
  if (uploadDays)
    parts.push(
      await sampleUploads(bucket, rule.filter.prefix, uploadDays).catch(
        failed("Incomplete uploads"),
      ),
    );
  return {
    effects: parts.flatMap((part) => part.effects).sort(byTime),
    scope: parts.flatMap((part) => part.scope),
    caveats: parts.flatMap((part) => part.caveats),
    versioning: parts[0]?.versioning,
  };
}

function coverage(listed: { key: string }[], noun: string, isTruncated: boolean) {
  const amount = count(listed.length, noun);
  if (!isTruncated)
    return {
      scope: [`Scanned every ${noun} under the prefix (${number(listed.length)}).`],
      caveats: [],
    };
  return {
    scope: [`Scanned the first ${amount} in key order.`],
    caveats: [
      `The scan stopped at “${listed.at(-1)?.key ?? ""}”. The rule also applies to the ${noun}s after it, which are not counted here.`,
    ],
  };
}

async function sampleUploads(bucket: string, prefix: string, days: number): Promise<Sample> {
  const { uploads, now, isTruncated } = await listUploads(bucket, prefix);
  const effects = uploads.map(({ key, begun }): Effect => {
    const due = afterDays(begun, days);
    return { kind: "upload", key, at: due > now ? due : 0 };
  });
  return { effects, ...coverage(uploads, "incomplete upload", isTruncated) };
}

async function sampleVersions(
  bucket: string,
  rule: lifecycle.Rule,
  replaces?: lifecycle.Rule,
): Promise<Sample> {
  const { prefix } = rule.filter;
  const others = replaceRule(await lifecycle.rules(bucket), replaces)
    .filter((other) => other.isEnabled && lifecycle.expiresVersions(other))
    .filter(({ filter }) => filter.prefix.startsWith(prefix) || prefix.startsWith(filter.prefix));
  const needsTags = [rule, ...others].some(({ filter }) => filter.tags.length > 0);
  const [{ versions, now, isTruncated }, versioning] = await Promise.all([
    listVersions(bucket, prefix, needsTags),
    buckets.versioning(bucket).catch(unknown),
  ]);
  const notes: Notes = coverage(versions, "version", isTruncated);
  if (others.length > 0)
    notes.scope.push("Versions that other rules delete just as early are not counted.");
  if (!versioning)
    notes.caveats.push(
      "The versioning setting could not be read. The sample assumes that it is not enabled.",
    );
  if (needsTags) await markHiddenTags(bucket, versions, notes);

  const histories = new Map<string, History>();
  for (const version of versions) {
    const { key } = version;
    const isPartial = isTruncated && key === versions.at(-1)!.key;
    if (!histories.has(key))
      histories.set(key, {
        versions: [],
        isPartial,
        isVersioned: buckets.isVersioned(key, versioning),
      });
    histories.get(key)!.versions.push(version);
  }
  const predict = () =>
    [...histories.values()].flatMap((history) => effectsOn(history, rule, others, now));
  const unprotected = predict()
    .sort(byTime)
    .filter(({ kind }) => kind === "deleted");
  await markProtected(
    bucket,
    unprotected.map((effect) => effect.version!),
    notes,
  );
  const blocked = unprotected.filter((effect) => effect.version!.protection?.until === Infinity);
  return {
    effects: [...predict(), ...blocked.map((effect) => ({ ...effect, at: Infinity }))],
    ...notes,
    versioning,
  };
}

function effectsOn(history: History, rule: lifecycle.Rule, others: lifecycle.Rule[], now: number) {
  // A rule that may not match must not hide a deletion.
  const knowsTags = history.versions.every((version) => version.tags);
  const certain = others.filter(({ filter }) => knowsTags || filter.tags.length === 0);
  const [before, after] = [certain, [...others, rule]].map((rules) =>
    forecast(rules, history, now),
  );
  return history.versions.flatMap((version) =>
    (["hidden", "deleted"] as const).flatMap((kind): Effect[] => {
      const at = after[kind].get(version) ?? Infinity;
      if (at >= (before[kind].get(version) ?? Infinity)) return [];
      return [
        {
          kind: version.size === undefined ? "marker" : kind,
          key: version.key,
          at: at > now ? at : 0,
          version,
        },
      ];
    }),
  );
}

type Notes = Omit<Sample, "effects">;

/** A listing shows unreadable tags as no tags. Evenly spaced requests tell the two apart. */
async function markHiddenTags(bucket: string, versions: Version[], notes: Notes) {
  const untagged = versions.filter(({ size, tags }) => size !== undefined && tags!.size === 0);
  const step = Math.ceil(untagged.length / CHECKS_MAX);
  const readable = await Promise.all(
    untagged.map((version, at) => (at % step === 0 ? canReadTags(bucket, version) : undefined)),
  );
  if (readable.includes(false)) {
    const hidden = untagged.filter((_, at) => !readable[at]);
    for (const version of hidden) version.tags = undefined;
    notes.caveats.push(
      `The tags of ${count(hidden.length, "version")} could not be read. The sample assumes that they match.`,
    );
  } else if (step > 1) {
    notes.scope.push("If your policies hide the tags of some versions, those count as untagged.");
  }
}

async function markProtected(bucket: string, versions: Version[], notes: Notes) {
  const [lock, rules] = await Promise.all([
    buckets.lock(bucket).catch(unknown),
    replication.rules(bucket).catch(unknown),
  ]);
  const uses = { lock: lock?.isEnabled !== false, replication: rules?.length !== 0 };
  if (!uses.lock && !uses.replication) return;
  if (rules?.length) notes.scope.push("Pending replication can delay any of these deletions.");
  await Promise.all(
    versions.slice(0, CHECKS_MAX).map(async (version) => {
      version.protection = await readProtection(bucket, version, uses).catch(unknown);
    }),
  );
  const unchecked = versions.filter((version) => !version.protection).length;
  if (unchecked > 0)
    notes.caveats.push(
      `Object lock and replication status are unknown for ${count(unchecked, "version")}. The sample assumes that neither delays deletion.`,
    );
}
