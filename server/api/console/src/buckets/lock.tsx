// A bucket's object lock and default retention.

import { useState } from "preact/hooks";
import * as buckets from "../api/buckets";
import { useLoad } from "../state";
import { Select, type Values } from "../ui/form";
import { Irreversible } from "../ui/irreversible";
import { Badge } from "../ui/parts";
import { type BucketProps, GivenFacts, Setting } from "./cards";
import { IntegerField, Optional } from "./fields";

/** Undefined while loading, and if the user may not read it. */
export const useHasLock = (bucket: string) => useLoad(() => buckets.lock(bucket)).data?.isEnabled;

const describe = ({ mode, period, unit }: buckets.DefaultRetention) =>
  `${mode === "COMPLIANCE" ? "Compliance" : "Governance"}, ${buckets.periodText(period, unit)}`;

export const ObjectLock = ({ bucket, can }: BucketProps) => (
  <Setting
    title="Object lock"
    about="Protects versions from deletion."
    mayEdit={can("s3:PutBucketObjectLockConfiguration")}
    load={() => buckets.lock(bucket)}
    view={({ isEnabled, retention }) => (
      <GivenFacts
        of={[
          ["Status", isEnabled ? <Badge tone="good">Enabled</Badge> : <Badge>Off</Badge>],
          ["Default retention", isEnabled && (retention ? describe(retention) : "None")],
        ]}
      />
    )}
    fields={(lock) =>
      lock.isEnabled ? (
        <RetentionFields {...lock} />
      ) : (
        <>
          <p class="muted">Versioning must be enabled first, without exclusions.</p>
          <EnableLock />
        </>
      )
    }
    save={async (values, before) => {
      if (before.isEnabled || values.has("lock"))
        await buckets.setLock(bucket, retentionOf(values));
    }}
  />
);

export const EnableLock = (props: { onChange?: (isOn: boolean) => void }) => (
  <Optional label="Enable object lock" name="lock" initial={false} {...props}>
    <RetentionFields isEnabled={false} />
  </Optional>
);

export const retentionOf = (values: Values): buckets.DefaultRetention | undefined =>
  values.text("mode")
    ? { mode: values.text("mode"), period: values.number("period")!, unit: values.text("unit") }
    : undefined;

function RetentionFields({ isEnabled, retention }: buckets.Lock) {
  const [mode, setMode] = useState(retention?.mode ?? "");
  const [unit, setUnit] = useState(retention?.unit ?? "Days");
  const [period, setPeriod] = useState(retention?.period);
  const length = period ? buckets.periodText(period, unit) : "this period";
  const isCompliance = mode === "COMPLIANCE";
  return (
    <>
      <Select
        label="Default retention"
        name="mode"
        initial={mode}
        onChange={setMode}
        options={[
          ["None", ""],
          ["Governance", "GOVERNANCE"],
          ["Compliance", "COMPLIANCE"],
        ]}
      />
      {mode && (
        <div class="columns">
          <IntegerField
            label="Period"
            name="period"
            initial={period}
            onChange={(text) => setPeriod(Number(text) || undefined)}
            min={1}
            max={unit === "Years" ? 100 : 36_500}
            required
          />
          <Select
            label="Unit"
            name="unit"
            initial={unit}
            onChange={setUnit}
            options={[
              ["Days", "Days"],
              ["Years", "Years"],
            ]}
          />
        </div>
      )}
      <p class="muted">
        The default applies only to new versions.
        {mode === "GOVERNANCE" && " Users who may bypass governance can still delete them."}
      </p>
      {(isCompliance || !isEnabled) && (
        // The key clears the confirmation when the warning changes.
        <Irreversible key={isCompliance && length}>
          {!isEnabled && "Object lock can never be disabled, and keeps versioning enabled. "}
          {isCompliance &&
            `No user, not even root, can delete a new version or shorten its retention for ${length}.`}
        </Irreversible>
      )}
    </>
  );
}
