// The dialogs that add a tier and replace its credentials. The server tests both before it saves.

import { admin } from "../../api/admin";
import { FormDialog } from "../../ui/dialog";
import { Field, Select, type Values } from "../../ui/form";

const Credentials = ({ accessKey }: { accessKey?: string }) => (
  <div class="columns">
    <Field
      label="Access key"
      name="AccessKey"
      required
      defaultValue={accessKey}
      hint="Must be allowed to put, get and delete."
    />
    <Field label="Secret key" name="SecretKey" type="password" required />
  </div>
);

function add(values: Values) {
  const { Name, Type, ...backend } = Object.fromEntries(values);
  return admin(
    "PUT",
    "tier",
    {},
    { Version: "v1", Name, Type, [Type === "s3" ? "S3" : "MinIO"]: backend },
  );
}

export const AddTier = () => (
  <FormDialog title="Add tier" shape="wide" verb="Add" done="Tier added" onSubmit={add}>
    <div class="columns">
      <Field
        label="Name"
        name="Name"
        required
        pattern="[A-Z0-9][A-Z0-9_.\-]{0,63}"
        hint="Capitals, digits and - _ . such as COLD"
      />
      <Select
        label="Type"
        name="Type"
        initial="minio"
        options={[
          ["Basalt or MinIO", "minio"],
          ["Amazon S3", "s3"],
        ]}
      />
    </div>
    <Field label="Endpoint" name="Endpoint" required placeholder="https://cold.example.com:9000" />
    <div class="columns">
      <Field label="Bucket" name="Bucket" required />
      <Field label="Prefix" name="Prefix" placeholder="Optional" />
      <Field label="Region" name="Region" placeholder="Detected if empty" />
      <Field label="Storage class" name="StorageClass" placeholder="Optional" />
    </div>
    <Credentials />
    <p class="note warn">
      After a transition, the tier holds the only copy of the data. Let no other client write under
      the prefix, and set no expiry rules on the bucket. Only the credentials can be changed later.
    </p>
  </FormDialog>
);

export const TierCredentials = ({ name, accessKey }: { name: string; accessKey: string }) => (
  <FormDialog
    title={`Credentials of ${name}`}
    shape="wide"
    done="Credentials changed"
    onSubmit={(values) =>
      admin(
        "POST",
        `tier/${name}`,
        {},
        { access: values.text("AccessKey"), secret: values.text("SecretKey") },
      )
    }
  >
    <Credentials accessKey={accessKey} />
  </FormDialog>
);
