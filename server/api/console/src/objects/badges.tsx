// A version's status at a glance.

import { activeRetention } from "../api/object-lock";
import { type Status, isTier } from "../api/object-status";
import { UNKNOWN } from "../api/unknown";
import { moment } from "../format";
import { Badge, type Tone } from "../ui/parts";
import { MODE_NAMES } from "./lock";

const REPLICATION: Record<string, [string, Tone]> = {
  FAILED: ["Replication failed", "bad"],
  PENDING: ["Replication pending", "warn"],
  COMPLETED: ["Replicated", "good"],
  REPLICA: ["Replica", "plain"],
};

function* badges(status: Status): Generator<[string, Tone?]> {
  const retention = activeRetention(status);
  if (status.replication) yield REPLICATION[status.replication] ?? [status.replication];
  if (retention)
    yield [`${MODE_NAMES[retention.mode]} retention until ${moment(retention.until)}`, "warn"];
  if (status.retention === UNKNOWN) yield ["Retention unknown"];
  if (status.legalHold === true) yield ["Legal hold", "warn"];
  if (status.legalHold === UNKNOWN) yield ["Legal hold unknown"];
  if (status.encryption) yield [`Encrypted with ${status.encryption}`, "good"];
  if (status.expiry && status.expiry !== UNKNOWN) yield [`Expires ${moment(status.expiry.date)}`];
  if (isTier(status.storageClass)) yield [`Tier ${status.storageClass}`];
  if (status.storageClass === "REDUCED_REDUNDANCY") yield ["Reduced redundancy"];
  if (status.isRestoring) yield ["Restoring", "warn"];
  if (status.restoredUntil) yield [`Restored until ${moment(status.restoredUntil)}`, "good"];
  if (status.unreadable === "denied") yield ["No read access"];
}

export function StatusBadges({ status }: { status: Status }) {
  const all = [...badges(status)];
  if (all.length === 0) return null;
  return (
    <ul class="row tight status-badges" aria-label="Status">
      {all.map(([text, tone]) => (
        <li>
          <Badge tone={tone}>{text}</Badge>
        </li>
      ))}
    </ul>
  );
}
