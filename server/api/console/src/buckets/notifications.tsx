// The rules that send a bucket's events to notification targets.

import { tell } from "../api/admin";
import * as notifications from "../api/notifications";
import { useLoad } from "../state";
import { FormDialog, show } from "../ui/dialog";
import { Check, Field, type Values } from "../ui/form";
import { Badges } from "../ui/parts";
import { type BucketProps, Rules } from "./cards";
import { NameField } from "./fields";

const EVENTS: Record<string, string> = {
  "s3:ObjectCreated:*": "Object created",
  "s3:ObjectRemoved:*": "Object deleted",
  "s3:ObjectAccessed:*": "Object read",
  "s3:Replication:*": "Replication",
  "s3:ObjectTransition:*": "Transition to a tier",
  "s3:ObjectRestore:*": "Restore from a tier",
};

const HIDDEN_RULES =
  "Rules whose target is disabled or removed are not listed, and any change here deletes them.";

export const Notifications = ({ bucket, can }: BucketProps) => (
  <Rules
    title="Notification rules"
    about="Send this bucket's events to webhooks and brokers."
    load={useLoad(() => notifications.rules(bucket))}
    mayEdit={can("s3:PutBucketNotification")}
    name={(rule) => rule.id}
    facts={({ arn, events, filter }) => [
      ["Target", arn],
      ["Events", <Badges of={events.map((name) => EVENTS[name] ?? name)} />],
      ["Prefix", filter.prefix],
      ["Suffix", filter.suffix],
    ]}
    edit={(rule) => show(<RuleForm bucket={bucket} before={rule} />)}
    remove={(rule) => notifications.change(bucket, rule)}
    removal={`Events that are already queued are still sent. ${HIDDEN_RULES}`}
  />
);

const targetArns = async () => (await tell<{ sqsARN?: string[] }>("info")).sqsARN ?? [];

function RuleForm({ bucket, before }: { bucket: string; before?: notifications.Rule }) {
  const chosen = before?.events ?? ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"];
  const save = async (values: Values) => {
    const events = new Set([
      ...values.list("events"),
      ...(values.text("others").match(/[^\s,]+/g) ?? []),
    ]);
    if (events.size === 0) throw new Error("Select at least one event.");
    await notifications.change(bucket, before, {
      id: values.text("id"),
      arn: values.text("arn"),
      // Events that the rule had keep their order.
      events: [...new Set([...chosen, ...events])].filter((name) => events.has(name)),
      filter: {
        prefix: values.text("prefix") || undefined,
        suffix: values.text("suffix") || undefined,
      },
    });
  };
  return (
    <FormDialog title="Notification rule" done="Notification rule saved" onSubmit={save}>
      <Field label="Rule ID" name="id" defaultValue={before?.id} placeholder="Optional" />
      <NameField
        label="Target"
        name="arn"
        initial={before?.arn}
        placeholder="arn:minio:sqs::NAME:webhook"
        list={targetArns}
        ifEmpty="The server has no notification target. Add one first."
      />
      <fieldset>
        <legend>Events</legend>
        <div class="choices">
          {Object.entries(EVENTS).map(([name, label]) => (
            <Check label={label} name="events" value={name} initial={chosen.includes(name)} />
          ))}
        </div>
      </fieldset>
      <Field
        label="Other event types"
        name="others"
        defaultValue={chosen.filter((name) => !EVENTS[name]).join(", ")}
        hint="Such as s3:ObjectCreated:Copy. Separate with commas."
      />
      <div class="columns">
        <Field label="Prefix" name="prefix" defaultValue={before?.filter.prefix} />
        <Field label="Suffix" name="suffix" defaultValue={before?.filter.suffix} />
      </div>
      <small>{HIDDEN_RULES}</small>
    </FormDialog>
  );
}
