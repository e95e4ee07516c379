// The forms for a version's retention and legal hold.

import { useState } from "preact/hooks";
import {
  type Lock,
  type Mode,
  activeRetention,
  lockOf,
  setLegalHold,
  setRetention,
} from "../api/object-lock";
import { type Status, pinned } from "../api/object-status";
import type { Can } from "../api/permissions";
import { changedSinceOpened } from "../api/s3";
import { UNKNOWN } from "../api/unknown";
import { count, exactMoment, moment } from "../format";
import { FormDialog } from "../ui/dialog";
import { Field, Select, type Values } from "../ui/form";
import { Irreversible } from "../ui/irreversible";
import { localTime } from "../ui/local-time";

export const MODE_NAMES = { GOVERNANCE: "Governance", COMPLIANCE: "Compliance" };
const DAY_MS = 86_400_000;

/** Governance retention is never bypassed implicitly. The choice is optional if it is unknown. */
export function Bypass({ lock, can, isNeeded }: { lock: Lock; can: Can; isNeeded: boolean }) {
  if (!can("s3:BypassGovernanceRetention") || !(isNeeded || lock.retention === UNKNOWN))
    return null;
  return (
    <label class="check">
      <input type="checkbox" name="bypass" required={isNeeded} />
      Bypass governance retention
    </label>
  );
}

export function RetentionForm({ status, can }: { status: Status; can: Can }) {
  const before = activeRetention(status);
  const beforeMs = before ? Date.parse(before.until) : 0;
  const initial = before ? localTime(beforeMs) : "";
  const [mode, setMode] = useState<Mode | "">(before?.mode ?? "GOVERNANCE");
  const [date, setDate] = useState(initial);
  // The field has no seconds, so an untouched date must not be read back from it.
  const untilMs = date === initial ? beforeMs : Date.parse(date);
  const needsBypass = before !== undefined && (mode !== before.mode || untilMs < beforeMs);
  const restriction =
    before?.mode === "COMPLIANCE"
      ? "Compliance retention can only be extended."
      : before &&
        !can("s3:BypassGovernanceRetention") &&
        "Without s3:BypassGovernanceRetention, you can only extend this retention.";
  const save = async (values: Values) => {
    if (mode && !(untilMs > Date.now()))
      throw new Error("Choose a date in the future, before the year 10000.");
    if (needsBypass && restriction)
      throw new Error(`${restriction} Choose a date after ${exactMoment(beforeMs)}.`);
    const { retention } = await lockOf(pinned(status), status.bucketLock);
    if (JSON.stringify(retention) !== JSON.stringify(status.retention))
      throw changedSinceOpened("The retention");
    const wanted = mode ? { mode, until: new Date(untilMs).toISOString() } : null;
    await setRetention(pinned(status), wanted, values.has("bypass"));
  };
  const end =
    untilMs > Date.now()
      ? `${moment(untilMs)} (${count(Math.ceil((untilMs - Date.now()) / DAY_MS), "day")} from now)`
      : "this date";
  return (
    <FormDialog title="Retention" done="Retention saved" onSubmit={save}>
      {restriction ? (
        <p>{restriction}</p>
      ) : (
        <Select<Mode | "">
          label="Mode"
          initial={mode}
          onChange={setMode}
          options={[
            [MODE_NAMES.GOVERNANCE, "GOVERNANCE"],
            [MODE_NAMES.COMPLIANCE, "COMPLIANCE"],
            ["No retention", ""],
          ]}
        />
      )}
      <div hidden={!mode}>
        <Field
          label="Retain until"
          name="until"
          type="datetime-local"
          defaultValue={initial}
          onChange={setDate}
          required
          disabled={!mode}
          hint={`Time zone: ${Intl.DateTimeFormat().resolvedOptions().timeZone}`}
        />
      </div>
      {mode === "GOVERNANCE" && (
        <p class="muted">
          Only users who may bypass governance retention can delete this version before {end}.
        </p>
      )}
      {!restriction && <Bypass lock={status} can={can} isNeeded={needsBypass} />}
      {mode === "COMPLIANCE" && (
        // Another date needs another confirmation.
        <Irreversible key={date}>
          No user, not even root, can delete this version or shorten its retention before {end}.
        </Irreversible>
      )}
    </FormDialog>
  );
}

export const LegalHoldForm = ({ status }: { status: Status }) => (
  <FormDialog
    title="Legal hold"
    done="Legal hold saved"
    onSubmit={async (values) => {
      const isOn = values.text("hold") === "ON";
      // An untouched form must not undo a change that another user has made since.
      if (isOn !== status.legalHold) await setLegalHold(pinned(status), isOn);
    }}
  >
    <Select
      label="Status"
      name="hold"
      required
      initial={status.legalHold === UNKNOWN ? "" : status.legalHold ? "ON" : "OFF"}
      options={[
        ["On", "ON"],
        ["Off", "OFF"],
      ]}
    />
    <p class="muted">
      A version under legal hold cannot be deleted. Once the hold is lifted, users and lifecycle
      rules can delete it unless it is under retention.
    </p>
  </FormDialog>
);
