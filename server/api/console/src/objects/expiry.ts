// Calculates when lifecycle rules expire a version. The server reports this only for the current
// version, and may omit it for a while after a bucket gets its first rule.

import * as buckets from "../api/buckets";
import * as lifecycle from "../api/lifecycle";
import type { Status } from "../api/object-status";
import type { ObjectPlace } from "../api/s3";
import { UNKNOWN, known, unknownIfDenied } from "../api/unknown";
import { type Forecast, forecast } from "../buckets/lifecycle/forecast";
import { canReadTags, listVersions } from "../buckets/lifecycle/inventory";

type ExpiryOf = (versionId?: string) => Promise<Status["expiry"]>;

const YEAR_10000 = Date.UTC(10_000, 0);

async function calculate({ bucket, key }: ObjectPlace): Promise<ExpiryOf> {
  const rules = (await lifecycle.rules(bucket)).filter(
    (rule) =>
      rule.isEnabled && lifecycle.expiresVersions(rule) && key.startsWith(rule.filter.prefix),
  );
  if (rules.length === 0) return async () => undefined;
  const needsTags = rules.some(({ filter }) => filter.tags.length > 0);
  const listing = await listVersions(bucket, key, needsTags);
  const versions = listing.versions.filter((version) => version.key === key);
  const versioning = known(await buckets.versioning(bucket).catch(unknownIfDenied));
  const isVersioned = buckets.isVersioned(key, versioning);
  const history = { versions, isPartial: listing.isTruncated, isVersioned };
  const together = forecast(rules, history, listing.now);
  const alone = rules.map((rule) => forecast([rule], history, listing.now));
  return async (versionId) => {
    const version = versionId ? versions.find(({ id }) => id === versionId) : versions[0];
    if (!version || (needsTags && !(await canReadTags(bucket, version)))) return UNKNOWN;
    const due = ({ hidden, deleted }: Forecast) =>
      hidden.get(version) ?? deleted.get(version) ?? Infinity;
    const date = due(together);
    if (date >= YEAR_10000) return undefined;
    // No rule is named if the date results from several together.
    return { date, rule: rules.find((_, at) => due(alone[at]) === date)?.id };
  };
}

/** Returns a function that adds the expiry to the status of a version of this key. */
export function expiryAdder(place: ObjectPlace) {
  let calculated: Promise<ExpiryOf> | undefined;
  return async (status: Status): Promise<Status> => {
    const { versionId } = status.place;
    if (!versionId && (status.expiry || status.unreadable)) return status;
    const expiryOf = await (calculated ??= calculate(place)).catch(() => undefined);
    const expiry = expiryOf ? await expiryOf(versionId) : UNKNOWN;
    return { ...status, expiry: versionId ? expiry : known(expiry) };
  };
}
