// Predicts when lifecycle rules delete the versions of one key, if no client changes it. It repeats
// the server's scan (server/storage/sets/src/rules/lifecycle/succession.rs) at each time at which the
// result can change. tests/lifecycle-sample.test.js compares the two.

import type { Rule } from "../../api/lifecycle";

const DAY_MS = 86_400_000;

export interface Version {
  key: string;
  id: string;
  modified: number;
  /** A delete marker has no size. */
  size?: number;
  isCurrent: boolean;
  /** Undefined if the user may not read them. */
  tags?: URLSearchParams;
  /** Undefined if it was not checked. `until` is 0 for no protection, and infinite for a hold. */
  protection?: { until: number; reason?: string };
}

export interface History {
  /** Newest first. */
  versions: Version[];
  /** Whether the listing ended before the key's oldest version. */
  isPartial: boolean;
  /** If not, a delete replaces the null version. */
  isVersioned: boolean;
}

/** When each version is hidden by a delete marker, and when it is deleted permanently. */
export type Forecast = Record<"hidden" | "deleted", Map<Version, number>>;

/** The first midnight UTC at which more than `days` have passed. */
export const afterDays = (since: number, days: number) =>
  (Math.floor(since / DAY_MS) + days + 1) * DAY_MS;

/** Unreadable tags match, so that the forecast errs towards deletion. */
function matches({ filter }: Rule, { size, tags }: Version) {
  const fits =
    size === undefined ||
    (size > (filter.largerThan ?? -1) && size < (filter.smallerThan ?? Infinity));
  return fits && (!tags || filter.tags.every(([name, value]) => tags.get(name) === value));
}

type IsDue = (time: number) => boolean;

function currentAction({ actions }: Rule, current: Version, isDue: IsDue) {
  const expiry = actions.Expiration ?? {};
  const havePassed = (days?: number) => days && isDue(afterDays(current.modified, days));
  if (current.size === undefined) {
    if (havePassed(actions.DelMarkerExpiration?.Days)) return "delete all";
    return expiry.ExpiredObjectDeleteMarker || havePassed(expiry.Days) ? "delete if alone" : "keep";
  }
  if (havePassed(expiry.Days)) return expiry.ExpiredObjectAllVersions ? "delete all" : "expire";
  return expiry.Date && isDue(Date.parse(expiry.Date)) ? "expire" : "keep";
}

/** One scan: the versions that it deletes, and whether it adds a delete marker. */
function scan(rules: Rule[], { versions, isPartial, isVersioned }: History, isDue: IsDue) {
  const [current, ...older] = versions;
  const isUnprotected = (version: Version) => isDue(version.protection?.until ?? 0);
  const actions = rules
    .filter((rule) => matches(rule, current))
    .map((rule) => currentAction(rule, current, isDue));
  const deletesAll = actions.includes("delete all");
  const deleted = new Set<Version>();
  let kept = 0;
  older.forEach((version, at) => {
    const successor = versions[at].modified;
    const since =
      successor >= version.modified ? successor : Math.max(current.modified, version.modified);
    const expires = (rule: Rule) => {
      const limit = rule.actions.NoncurrentVersionExpiration;
      if (!limit || !matches(rule, version) || kept < (limit.NewerNoncurrentVersions ?? 0))
        return false;
      return !limit.NoncurrentDays || isDue(afterDays(since, limit.NoncurrentDays));
    };
    if ((deletesAll || rules.some(expires)) && isUnprotected(version)) deleted.add(version);
    else kept++;
  });
  const isAlone = kept === 0 && !isPartial;
  if (deletesAll ? kept === 0 : isAlone && actions.includes("delete if alone")) {
    if (isUnprotected(current)) deleted.add(current);
  }
  const addsMarker = !deletesAll && actions.includes("expire");
  const replaced = addsMarker && !isVersioned && versions.find(({ id }) => id === "null");
  if (replaced) deleted.add(replaced);
  return { deleted, addsMarker };
}

export function forecast(allRules: Rule[], history: History, now: number): Forecast {
  const result: Forecast = { hidden: new Map(), deleted: new Map() };
  let { versions } = history;
  const { key, isCurrent } = versions[0];
  if (!isCurrent) return result;
  const rules = allRules.filter((rule) => rule.isEnabled && key.startsWith(rule.filter.prefix));
  for (let time = now; time < Infinity && versions.length > 0;) {
    let next = Infinity;
    const { deleted, addsMarker } = scan(rules, { ...history, versions }, (due) => {
      if (due > time) next = Math.min(next, due);
      return due <= time;
    });
    for (const version of deleted) result.deleted.set(version, time);
    if (addsMarker && !deleted.has(versions[0])) result.hidden.set(versions[0], time);
    versions = versions.filter((version) => !deleted.has(version));
    if (addsMarker)
      versions.unshift({ key, id: "", modified: time, isCurrent, tags: new URLSearchParams() });
    else if (deleted.size === 0) time = next;
  }
  return result;
}
