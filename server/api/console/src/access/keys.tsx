// The page of access keys: the user's own, those of the user that the address names, or all.

import { KeyRound, Pencil, Plus, Trash2 } from "lucide-preact";
import { admin } from "../api/admin";
import { may, standing } from "../api/session";
import { isDenied } from "../api/unknown";
import { moment } from "../format";
import { href, route, useLoad } from "../state";
import { attempt, confirmDeletion, show } from "../ui/dialog";
import { Badge, Button, Empty, Enabled, IconButton, Page, Tabs } from "../ui/parts";
import { NotPermitted } from "../ui/permitted";
import { type Column, List, actions } from "../ui/table";
import { type Key, allKeys, endOf, keysOf, withPolicy } from "./access-keys";
import { KeyFacts, KeyForm } from "./key-form";
import { mayFor, passesOnRestriction } from "./rights";

export function Keys() {
  const { query } = route.use();
  const [user, isAll] = [query.get("user") ?? undefined, query.has("all")];
  const load = useLoad(() => (isAll ? allKeys() : keysOf(user)), [user, isAll]);
  return (
    <Page
      title={user ? `Access keys of ${user}` : "Access keys"}
      about="Service accounts and temporary credentials, with some or all of their owner's permissions."
      actions={
        !isAll &&
        mayFor(user, "CreateServiceAccount") && (
          <Button kind="primary" icon={Plus} onClick={() => show(<KeyForm user={user} />)}>
            Create access key
          </Button>
        )
      }
    >
      {!user && may("ListUsers") && may("ListServiceAccounts") && (
        <Tabs
          label="Owner"
          current={isAll ? "All users" : "Yours"}
          tabs={[
            ["Yours", href("keys")],
            ["All users", href("keys", { all: "" })],
          ]}
        />
      )}
      {isDenied(load.error) ? (
        <div class="card">
          <NotPermitted what="list access keys" />
        </div>
      ) : (
        <List
          label="Access keys"
          load={load}
          name={(key) => [key.accessKey, key.name, key.owner].join(" ")}
          empty={
            <Empty icon={KeyRound} title="No access keys yet">
              Give each application its own key, so that you can revoke it separately.
            </Empty>
          }
          columns={COLUMNS}
        />
      )}
    </Page>
  );
}

const mayEdit = (key: Key) =>
  may("UpdateServiceAccount") &&
  !key.isTemporary &&
  !passesOnRestriction(key.parentUser) &&
  (!key.isOfRoot || standing.value?.session?.isRoot);

const open = (key: Key) =>
  attempt("Could not load the access key", async () => {
    const full = await withPolicy(key);
    show(mayEdit(key) ? <KeyForm before={full} /> : <KeyFacts of={full} />);
  });

const remove = ({ accessKey }: Key) =>
  confirmDeletion(
    `access key ${accessKey}`,
    "Applications that use this key lose access immediately. This cannot be undone.",
    () => admin("DELETE", "delete-service-account", { accessKey }),
  );

function status(key: Key) {
  if (endOf(key) && endOf(key) < Date.now()) return <Badge tone="warn">Expired</Badge>;
  return key.isTemporary ? <Badge>Temporary</Badge> : <Enabled is={key.accountStatus === "on"} />;
}

const COLUMNS: Column<Key>[] = [
  [
    "Access key",
    (key) => (
      <>
        <button class="name mono" onClick={() => open(key)}>
          <KeyRound />
          {key.accessKey}
        </button>
        {key.owner && <small class="key-owner">{key.owner}</small>}
      </>
    ),
  ],
  ["Name", (key) => key.name, "minor"],
  ["Status", status],
  ["Permissions", (key) => (key.impliedPolicy ? "Inherited" : "Restricted"), "minor"],
  ["Expires", (key) => (endOf(key) ? moment(endOf(key)) : "Never"), "minor"],
  actions((key) => (
    <>
      {mayEdit(key) && (
        <IconButton icon={Pencil} label={`Edit ${key.accessKey}`} onClick={() => open(key)} />
      )}
      {!key.isTemporary && mayFor(key.parentUser, "RemoveServiceAccount") && (
        <IconButton icon={Trash2} label={`Delete ${key.accessKey}`} onClick={() => remove(key)} />
      )}
    </>
  )),
];
