// The form of a lifecycle rule. It stays open under the review, which saves the rule.

import { useRef, useState } from "preact/hooks";
import { tell } from "../../api/admin";
import type { Actions, NoncurrentWhen, Rule, When } from "../../api/lifecycle";
import { Dialog, show } from "../../ui/dialog";
import { Check, Field, Select, type Values, useSubmit } from "../../ui/form";
import { Button, type Children, Problem } from "../../ui/parts";
import { FilterFields, Group, IntegerField, NameField, Optional, filterOf } from "../fields";
import { useHasLock } from "../lock";
import { expiresCurrent } from "./describe";
import { Review } from "./review";

export function RuleForm({ bucket, before }: { bucket: string; before?: Rule }) {
  const form = useRef<HTMLFormElement>(null);
  const hasLock = useHasLock(bucket);
  const close = () => form.current?.closest("dialog")!.close();
  const { onSubmit, error } = useSubmit(async (values) => {
    const rule = {
      id: values.text("id"),
      isEnabled: values.has("enabled"),
      filter: filterOf(values),
      actions: actionsOf(values, before?.actions),
    };
    validate(rule);
    show(<Review bucket={bucket} before={before} rule={rule} onSaved={close} />);
  });
  return (
    <Dialog title="Lifecycle rule" shape="wide">
      <form ref={form} class="stack" onSubmit={onSubmit}>
        <Field
          label="Rule ID"
          name="id"
          defaultValue={before?.id}
          maxLength={255}
          placeholder="Generated if empty"
        />
        <Check label="Enabled" name="enabled" initial={before?.isEnabled ?? true} />
        <FilterFields filter={before?.filter} hasSizes />
        <ExpiryFields actions={before?.actions ?? {}} hasLock={hasLock} />
        <TransitionFields {...before?.actions} />
        <Problem error={error} />
        <div class="row end">
          <Button onClick={close}>Cancel</Button>
          <button class="button primary">Review</button>
        </div>
      </form>
    </Dialog>
  );
}

/** Object lock rules out the two actions that delete all versions. */
function ExpiryFields({ actions, hasLock }: { actions: Actions; hasLock?: boolean }) {
  const {
    Expiration: expiry,
    NoncurrentVersionExpiration: noncurrent,
    DelMarkerExpiration: markers,
    AbortIncompleteMultipartUpload: uploads,
  } = actions;
  return (
    <Group title="Expiry">
      <Optional label="Expire current versions" name="expire" initial={expiresCurrent(actions)}>
        <WhenFields name="expire" initial={expiry} minDays={1}>
          {!hasLock && (
            <Check
              label="Delete all their versions permanently"
              name="all-versions"
              initial={expiry?.ExpiredObjectAllVersions}
            />
          )}
        </WhenFields>
      </Optional>
      <Optional label="Delete noncurrent versions" name="noncurrent" initial={!!noncurrent}>
        <NoncurrentFields name="noncurrent" initial={noncurrent} />
      </Optional>
      <Check
        label="Remove delete markers with no older version"
        name="lone-markers"
        initial={expiry?.ExpiredObjectDeleteMarker}
      />
      {!hasLock && (
        <Optional label="Delete all versions of deleted objects" name="markers" initial={!!markers}>
          <IntegerField
            label="Days after deletion"
            name="markers-days"
            initial={markers?.Days}
            min={1}
            required
          />
        </Optional>
      )}
      <Optional label="Abort incomplete multipart uploads" name="uploads" initial={!!uploads}>
        <IntegerField
          label="Days after the upload began"
          name="uploads-days"
          initial={uploads?.DaysAfterInitiation}
          min={1}
          required
        />
      </Optional>
    </Group>
  );
}

const TransitionFields = ({
  Transition: current,
  NoncurrentVersionTransition: noncurrent,
}: Actions) => (
  <Group title="Transition">
    <Optional label="Move current versions to a tier" name="move" initial={!!current}>
      <TierField name="move-tier" initial={current?.StorageClass} />
      <WhenFields name="move" initial={current} minDays={0} />
    </Optional>
    <Optional
      label="Move noncurrent versions to a tier"
      name="move-noncurrent"
      initial={!!noncurrent}
    >
      <TierField name="move-noncurrent-tier" initial={noncurrent?.StorageClass} />
      <NoncurrentFields name="move-noncurrent" initial={noncurrent} />
    </Optional>
  </Group>
);

const tierNames = async () => (await tell<{ Name: string }[]>("tier")).map((tier) => tier.Name);

const TierField = (props: { name: string; initial?: string }) => (
  <NameField
    label="Tier"
    list={tierNames}
    ifEmpty="The server has no tier. Add one first."
    {...props}
  />
);

/** `children` are the fields that only go with an age. */
function WhenFields({
  name,
  initial,
  minDays,
  children,
}: {
  name: string;
  initial?: When;
  minDays: number;
  children?: Children;
}) {
  const [kind, setKind] = useState(initial?.Date ? "date" : "age");
  return (
    <>
      <div class="columns">
        <Select
          label="When"
          initial={kind}
          onChange={setKind}
          options={[
            ["At an age", "age"],
            ["From a date", "date"],
          ]}
        />
        {kind === "age" ? (
          <IntegerField
            label="Age in days"
            name={`${name}-days`}
            initial={initial?.Days}
            min={minDays}
            required
            hint={minDays === 0 ? "0 for immediately." : "Rounded up to midnight UTC."}
          />
        ) : (
          <Field
            label="Date"
            name={`${name}-date`}
            type="date"
            defaultValue={initial?.Date?.slice(0, 10)}
            required
            hint="From 00:00 UTC, also for objects written later."
          />
        )}
      </div>
      {kind === "age" && children}
    </>
  );
}

const NoncurrentFields = ({ name, initial }: { name: string; initial?: NoncurrentWhen }) => (
  <div class="columns">
    <IntegerField
      label="Days after becoming noncurrent"
      name={`${name}-days`}
      initial={initial?.NoncurrentDays}
      min={0}
      hint="Empty for immediately."
    />
    <IntegerField
      label="Noncurrent versions to keep"
      name={`${name}-newer`}
      initial={initial?.NewerNoncurrentVersions}
      min={0}
      hint="The newest ones, counting delete markers."
    />
  </div>
);

function actionsOf(values: Values, before: Actions = {}): Actions {
  const ifChecked = <T,>(name: string, action: T) => (values.has(name) ? action : undefined);
  const when = (name: string): When =>
    values.has(`${name}-date`)
      ? { Date: `${values.text(`${name}-date`)}T00:00:00Z` }
      : { Days: values.number(`${name}-days`) };
  const noncurrentWhen = (name: string): NoncurrentWhen => ({
    NoncurrentDays: values.number(`${name}-days`),
    NewerNoncurrentVersions: values.number(`${name}-newer`),
  });
  const expiry = {
    ...when("expire"),
    ExpiredObjectAllVersions: ifChecked("all-versions", true),
    ExpiredObjectDeleteMarker: ifChecked("lone-markers", true),
  };
  // An explicit `false` has no effect and no field, but is kept as its author wrote it.
  const noExpiry =
    before.Expiration?.ExpiredObjectDeleteMarker === false ? before.Expiration : undefined;
  return {
    Expiration: values.has("expire") || values.has("lone-markers") ? expiry : noExpiry,
    NoncurrentVersionExpiration: ifChecked("noncurrent", noncurrentWhen("noncurrent")),
    DelMarkerExpiration: ifChecked("markers", when("markers")),
    AbortIncompleteMultipartUpload: ifChecked("uploads", {
      DaysAfterInitiation: values.number("uploads-days"),
    }),
    Transition: ifChecked("move", { ...when("move"), StorageClass: values.text("move-tier") }),
    NoncurrentVersionTransition: ifChecked("move-noncurrent", {
      ...noncurrentWhen("move-noncurrent"),
      StorageClass: values.text("move-noncurrent-tier"),
    }),
  };
}

/** Rejects what the server would reject, before a sample is made for it. */
function validate({ filter, actions }: Rule) {
  const { tags, largerThan, smallerThan } = filter;
  const noncurrent = actions.NoncurrentVersionExpiration;
  if (!Object.values(actions).some(Boolean)) throw new Error("Select at least one action.");
  if (expiresCurrent(actions) && actions.Expiration?.ExpiredObjectDeleteMarker)
    throw new Error(
      "One rule cannot both expire current versions and remove delete markers. Use two rules.",
    );
  if (noncurrent && !noncurrent.NoncurrentDays && !noncurrent.NewerNoncurrentVersions)
    throw new Error(
      "To delete noncurrent versions, enter a number of days or of versions to keep.",
    );
  if (smallerThan !== undefined && smallerThan <= (largerThan ?? 0))
    throw new Error("“Smaller than” must be above zero and above “Larger than”.");
  if (new Map(tags).size < tags.length) throw new Error("Each tag needs a different name.");
  const isPrefixOnly = tags.length === 0 && (largerThan ?? smallerThan) === undefined;
  if (!isPrefixOnly && (actions.DelMarkerExpiration || actions.AbortIncompleteMultipartUpload))
    throw new Error(
      "Deleted objects and incomplete uploads cannot be filtered by tag or size. Use a separate rule for them.",
    );
}
