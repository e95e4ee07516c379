// Further access keys: one's own, or those of the user that the address names.

import { KeyRound, Pencil, Plus, Trash2, TriangleAlert } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin, tell } from "../api/admin";
import { json } from "../api/http";
import { standing } from "../api/session";
import { moment } from "../format";
import { route, useLoad } from "../state";
import { Dialog, FormDialog, attempt, confirmDeletion, show } from "../ui/dialog";
import { Check, Copyable, Field, type Values } from "../ui/form";
import { Badge, Button, Empty, Enabled, IconButton, Page } from "../ui/parts";
import { List, actions } from "../ui/table";
import { PolicyEditor } from "./editor";

interface Key {
  accessKey: string;
  accountStatus: "on" | "off";
  impliedPolicy: boolean;
  expiration: string;
  name?: string;
  description?: string;
  policy?: string;
}
interface Credentials {
  accessKey: string;
  secretKey: string;
}

/** 0 is never. */
const endOf = (key?: Key) => (key ? Date.parse(key.expiration) : 0);

export function Keys() {
  const user = route.use().query.get("user") ?? undefined;
  const load = useLoad(
    async () => (await tell<{ accounts: Key[] }>("list-service-accounts", { user })).accounts,
    [user],
  );
  const edit = (key: Key) =>
    attempt("Could not load the access key", async () => {
      const { policy } = await tell<Key>("info-service-account", { accessKey: key.accessKey });
      show(<KeyForm before={{ ...key, policy: key.impliedPolicy ? undefined : policy }} />);
    });
  const remove = ({ accessKey }: Key) =>
    confirmDeletion(
      `access key ${accessKey}`,
      "Applications that use this key lose access immediately.",
      () => admin("DELETE", "delete-service-account", { accessKey }),
    );
  return (
    <Page
      title={user ? `Access keys of ${user}` : "Access keys"}
      about={`Service accounts for applications, with some or all of ${user ? "this user's" : "your"} permissions.`}
      actions={
        <Button kind="primary" icon={Plus} onClick={() => show(<KeyForm user={user} />)}>
          Create access key
        </Button>
      }
    >
      <List
        label="Access keys"
        load={load}
        name={(key) => `${key.accessKey} ${key.name ?? ""}`}
        empty={
          <Empty icon={KeyRound} title="No access keys yet">
            Give each application its own key, so that you can revoke it separately.
          </Empty>
        }
        columns={[
          [
            "Access key",
            (key) => (
              <button class="name mono" onClick={() => edit(key)}>
                <KeyRound />
                {key.accessKey}
              </button>
            ),
          ],
          ["Name", (key) => key.name, "minor"],
          [
            "Status",
            (key) =>
              endOf(key) && endOf(key) < Date.now() ? (
                <Badge tone="warn">Expired</Badge>
              ) : (
                <Enabled is={key.accountStatus === "on"} />
              ),
          ],
          ["Permissions", (key) => (key.impliedPolicy ? "Inherited" : "Restricted"), "minor"],
          ["Expires", (key) => (endOf(key) ? moment(endOf(key)) : "Never"), "minor"],
          actions<Key>((key) => (
            <>
              <IconButton icon={Pencil} label={`Edit ${key.accessKey}`} onClick={() => edit(key)} />
              <IconButton
                icon={Trash2}
                label={`Delete ${key.accessKey}`}
                onClick={() => remove(key)}
              />
            </>
          )),
        ]}
      />
    </Page>
  );
}

const localTime = (ms: number) =>
  new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 16);

function KeyForm({ user, before }: { user?: string; before?: Key }) {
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
      const changes = {
        newName: name,
        newDescription: description,
        newPolicy: policy,
        newExpiration: expiration,
        newStatus: values.has("enabled") ? "on" : "off",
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
      <Check label="Restrict with a policy" initial={isRestricted} onChange={setRestricted} />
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
