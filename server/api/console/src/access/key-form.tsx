// The dialogs that create, edit and describe an access key.

import { TriangleAlert } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin } from "../api/admin";
import { json } from "../api/http";
import { standing } from "../api/session";
import { moment } from "../format";
import { Dialog, FormDialog, show } from "../ui/dialog";
import { Check, Copyable, Field, type Values } from "../ui/form";
import { localTime } from "../ui/local-time";
import { Code, Facts } from "../ui/parts";
import { type Key, endOf } from "./access-keys";
import { PolicyEditor } from "./editor";
import { passesOnRestriction } from "./rights";

interface Credentials {
  accessKey: string;
  secretKey: string;
}

export const KeyFacts = ({ of: key }: { of: Key }) => (
  <Dialog title={`Access key ${key.accessKey}`} shape="wide">
    <Facts
      of={[
        ["Owner", key.owner ?? key.parentUser],
        ["Name", key.name ?? "None"],
        ["Description", key.description ?? "None"],
        ["Expires", endOf(key) ? moment(endOf(key)) : "Never"],
        [
          "Permissions",
          key.impliedPolicy ? "Inherited from the owner" : "Restricted by this policy",
        ],
      ]}
    />
    {key.policy && <Code label="Policy document">{key.policy}</Code>}
  </Dialog>
);

export function KeyForm({ user, before }: { user?: string; before?: Key }) {
  const [isRestricted, setRestricted] = useState(before?.impliedPolicy === false);
  const expires = endOf(before) ? localTime(endOf(before)) : "";
  const save = async (values: Values) => {
    const [name, description] = [values.text("name"), values.text("description")];
    const policy = isRestricted ? JSON.parse(values.text("policy")) : null;
    // The API takes an empty policy for none, which would give the key all rights of its user.
    if (isRestricted && [policy?.Statement || []].flat().length === 0)
      throw new Error("The policy has no statement.");
    const expiration =
      values.text("expires") === expires
        ? undefined
        : new Date(values.text("expires") || 0).toISOString();
    if (before) {
      // Untouched fields are left out, so that they keep another administrator's changes.
      const status = values.has("enabled") ? "on" : "off";
      const changes = {
        newName: name === before.name ? undefined : name,
        newDescription: description === before.description ? undefined : description,
        newPolicy: values.text("policy") === (before.policy ?? "") ? undefined : policy,
        newExpiration: expiration,
        newStatus: status === before.accountStatus ? undefined : status,
      };
      return admin("POST", "update-service-account", { accessKey: before.accessKey }, changes);
    }
    const wanted = { targetUser: user, name, description, policy, expiration };
    const made = await json<{ credentials: Credentials }>(
      admin("PUT", "add-service-account", {}, wanted),
    );
    show(<Made {...made.credentials} />);
  };
  return (
    <FormDialog
      title={before ? `Access key ${before.accessKey}` : "Create access key"}
      verb={before ? "Save" : "Create"}
      done={before && "Access key saved"}
      shape="wide"
      onSubmit={save}
    >
      <div class="columns">
        <Field
          label="Name"
          name="name"
          defaultValue={before?.name}
          hint="Optional. Must begin with a letter."
        />
        <Field
          label="Expires"
          name="expires"
          type="datetime-local"
          defaultValue={expires}
          hint="At most one year from now. Leave empty for no expiry."
        />
      </div>
      <Field label="Description" name="description" defaultValue={before?.description} />
      {before && <Check label="Enabled" name="enabled" initial={before.accountStatus === "on"} />}
      {passesOnRestriction(before?.parentUser ?? user) ? (
        <p class="muted">The new key gets the policy of the key that you signed in with.</p>
      ) : (
        <Check label="Restrict with a policy" initial={isRestricted} onChange={setRestricted} />
      )}
      {isRestricted && <PolicyEditor initial={before?.policy} />}
    </FormDialog>
  );
}

function Made({ accessKey, secretKey }: Credentials) {
  return (
    <Dialog title="Your new access key">
      <p class="note warn">
        <TriangleAlert />
        Copy the secret key now. It will not be shown again.
      </p>
      <Copyable label="Access key" value={accessKey} />
      <Copyable label="Secret key" value={secretKey} />
      <Copyable
        label="For mc"
        value={`mc alias set basalt ${standing.value?.session?.endpoint} ${accessKey} ${secretKey}`}
      />
    </Dialog>
  );
}
