// A lifecycle rule in words.

import type { Actions, NoncurrentWhen, Rule, When } from "../../api/lifecycle";
import { count } from "../../format";
import type { Fact } from "../cards";
import { describeFilter } from "../fields";

/** Rules take effect at midnight UTC, so a local date could be a day off. */
export function utcDate(at: string | number) {
  const date = new Date(at);
  return date.getUTCFullYear() <= 9999 ? date.toISOString().slice(0, 10) : "After 9999";
}

const after = (days?: number) => (days ? `after ${count(days, "day")}` : "immediately");
const when = (time: When) => (time.Date ? `from ${utcDate(time.Date)} (UTC)` : after(time.Days));
const noncurrentWhen = ({ NoncurrentDays, NewerNoncurrentVersions: newer }: NoncurrentWhen) =>
  after(NoncurrentDays) + (newer ? `, except the newest ${newer}` : "");

const sentences = (...all: (string | false | undefined)[]) => all.filter(Boolean).join(" ");

export const expiresCurrent = ({ Expiration }: Actions) =>
  Boolean(Expiration?.Days || Expiration?.Date);

export function describe({ filter, actions }: Rule): Fact[] {
  const {
    Expiration: expiry = {},
    Transition: move,
    NoncurrentVersionExpiration: noncurrentExpiry,
    NoncurrentVersionTransition: noncurrentMove,
    DelMarkerExpiration: markers,
    AbortIncompleteMultipartUpload: uploads,
  } = actions;
  const verb = expiry.ExpiredObjectAllVersions ? "Delete with all older versions" : "Expire";
  return [
    ["Applies to", describeFilter(filter)],
    [
      "Current versions",
      sentences(
        move && `Move to ${move.StorageClass} ${when(move)}.`,
        expiresCurrent(actions) && `${verb} ${when(expiry)}.`,
      ),
    ],
    [
      "Noncurrent versions",
      sentences(
        noncurrentMove &&
          `Move to ${noncurrentMove.StorageClass} ${noncurrentWhen(noncurrentMove)}.`,
        noncurrentExpiry && `Delete ${noncurrentWhen(noncurrentExpiry)}.`,
      ),
    ],
    [
      "Delete markers",
      sentences(
        expiry.ExpiredObjectDeleteMarker && "Remove when no older version remains.",
        markers && `Delete with all older versions ${after(markers.Days)}.`,
      ),
    ],
    ["Incomplete uploads", uploads && `Abort ${after(uploads.DaysAfterInitiation)}.`],
  ];
}
