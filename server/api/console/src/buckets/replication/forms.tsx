// The forms of a replication rule and of a remote target.

import { useState } from "preact/hooks";
import * as replication from "../../api/replication";
import { FormDialog } from "../../ui/dialog";
import { Check, Field, Select, type Values } from "../../ui/form";
import { Irreversible } from "../../ui/irreversible";
import { FilterFields, Group, IntegerField, SizeField, filterOf, sizeOf } from "../fields";

export const ADDRESSING: Record<string, string> = {
  auto: "Automatic",
  on: "Path style",
  off: "Virtual-host style",
};

export function RuleForm(props: {
  bucket: string;
  before?: replication.Rule;
  /** An empty ARN stands for a new target. */
  targets: [name: string, arn: string][];
  freePriority: number;
}) {
  const { bucket, before, targets } = props;
  const [arn, setArn] = useState(before?.arn ?? targets[0][1]);
  const save = async (values: Values) => {
    const rule = {
      id: values.text("id"),
      isEnabled: values.has("enabled"),
      priority: values.number("priority")!,
      filter: filterOf(values),
      arn,
      storageClass: values.text("class") || undefined,
      options: values.list("options"),
    };
    if (arn) await replication.change(bucket, before, rule);
    else await replication.addWithTarget(bucket, rule, targetOf(values));
  };
  return (
    <FormDialog title="Replication rule" shape="wide" done="Replication rule saved" onSubmit={save}>
      <div class="columns">
        <Field
          label="Rule ID"
          name="id"
          defaultValue={before?.id}
          maxLength={255}
          placeholder="Generated if empty"
        />
        <IntegerField
          label="Priority"
          name="priority"
          initial={before?.priority ?? props.freePriority}
          min={0}
          required
          hint="If several rules match, the highest applies."
        />
      </div>
      <Check label="Enabled" name="enabled" initial={before?.isEnabled ?? true} />
      <Group title="Destination">
        <div class="columns">
          <Select label="Target" initial={arn} options={targets} onChange={setArn} />
          <Select
            label="Storage class"
            name="class"
            initial={before?.storageClass ?? ""}
            options={[
              ["Not set", ""],
              ["STANDARD", "STANDARD"],
              ["REDUCED_REDUNDANCY", "REDUCED_REDUNDANCY"],
            ]}
          />
        </div>
        {before && arn !== before.arn && (
          <Irreversible>
            If the previous target has no other rule, its pending replication is discarded.
          </Irreversible>
        )}
        {!arn && <TargetFields />}
      </Group>
      <FilterFields filter={before?.filter} />
      <Group title="Also replicate">
        {Object.entries(replication.OPTIONS).map(([name, label]) => (
          <Check
            label={label}
            name="options"
            value={name}
            initial={before?.options.includes(name) ?? true}
          />
        ))}
        <small>
          With permanent deletes, a version that a client deletes here is lost at the target too.
        </small>
      </Group>
    </FormDialog>
  );
}

export function TargetForm({ bucket, before }: { bucket: string; before: replication.Target }) {
  const save = async (values: Values) => {
    const after = { ...targetOf(values), targetbucket: before.targetbucket };
    const { accessKey, secretKey } = after.credentials;
    const isSameLogin =
      accessKey === before.credentials.accessKey &&
      replication.url(after) === replication.url(before);
    if (!secretKey && !isSameLogin)
      throw new Error("Enter the secret key to change the endpoint or the access key.");
    await replication.updateTarget(bucket, before, after);
  };
  return (
    <FormDialog title="Replication target" shape="wide" done="Target saved" onSubmit={save}>
      <TargetFields before={before} />
    </FormDialog>
  );
}

const TargetFields = ({ before }: { before?: replication.Target }) => (
  <>
    <div class="columns">
      <Field
        label="Endpoint"
        name="endpoint"
        defaultValue={before && replication.origin(before)}
        placeholder="https://backup.example.com:9000"
        required
        hint={before ? "A new address starts a resync." : "Use HTTPS: objects are sent decrypted."}
      />
      <Field
        label="Remote bucket"
        name="bucket"
        defaultValue={before?.targetbucket}
        disabled={!!before}
        required
        hint="Needs versioning, and object lock if this bucket has it."
      />
      <Field
        label="Access key"
        name="access"
        defaultValue={before?.credentials.accessKey}
        required
      />
      <Field
        label="Secret key"
        name="secret"
        type="password"
        required={!before}
        placeholder={before && "Unchanged"}
      />
    </div>
    <details class="more-fields" open={!!before}>
      <summary>Connection options</summary>
      <div class="columns">
        <SizeField
          label="Bandwidth per second"
          name="bandwidth"
          initial={before?.bandwidthlimit || undefined}
          unit="MiB"
          hint="Empty or 0 for no limit."
        />
        <IntegerField
          label="Health check interval in seconds"
          name="health"
          initial={before ? before.healthCheckDuration / 1e9 : 60}
          min={1}
          hint="The longest pause between retries while offline."
        />
        <Field
          label="Region"
          name="region"
          defaultValue={before?.region}
          placeholder="Detected if empty"
        />
        <Select
          label="Addressing"
          name="path"
          initial={before?.path ?? "auto"}
          options={Object.entries(ADDRESSING).map(([value, title]) => [title, value])}
        />
        <Check
          label="Synchronous: writes wait for the target"
          name="sync"
          initial={before?.replicationSync}
        />
      </div>
    </details>
  </>
);

function targetOf(values: Values): replication.TargetSettings {
  const [, secure, endpoint] =
    /^http(s?):\/\/([^\s/@?#]+)\/?$/i.exec(values.text("endpoint").trim()) ?? [];
  if (!endpoint)
    throw new Error(
      "The endpoint must be https://HOST[:PORT] or http://HOST[:PORT], without credentials or a bucket.",
    );
  return {
    endpoint,
    secure: secure !== "",
    targetbucket: values.text("bucket").trim(),
    credentials: { accessKey: values.text("access"), secretKey: values.text("secret") },
    region: values.text("region").trim(),
    path: values.text("path"),
    replicationSync: values.has("sync"),
    bandwidthlimit: sizeOf(values, "bandwidth") ?? 0,
    healthCheckDuration: (values.number("health") ?? 0) * 1e9,
  };
}
