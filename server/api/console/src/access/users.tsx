// Users: their secrets, policies and groups.

import { KeyRound, Pencil, Plus, Trash2, User as Person } from "lucide-preact";
import { admin } from "../api/admin";
import { may } from "../api/session";
import { href, useLoad } from "../state";
import { FormDialog, confirmDeletion, show } from "../ui/dialog";
import { Field, type Values } from "../ui/form";
import { Badges, Button, Empty, Enabled, IconButton, Page } from "../ui/parts";
import { List, actions } from "../ui/table";
import { EnabledField, NamesField, PoliciesField, namesIn } from "./fields";
import {
  type User,
  groupNames,
  join,
  leave,
  names,
  setPolicies,
  users,
  without,
} from "./identities";
import { isSelf, mayAttach, mayFor, mayLeave, maySetStatus } from "./rights";

const maySetSecret = (user: User) => may("CreateUser") && !isSelf(user.name);
const mayToggle = (user: User) => maySetStatus("User", user.status) && !isSelf(user.name);
const mayEdit = (user: User) => maySetSecret(user) || mayToggle(user) || mayAttach() || mayLeave();

export function Users() {
  const remove = (name: string) =>
    confirmDeletion(
      `user ${name}`,
      "The user's access keys and sessions are revoked. No objects are deleted.",
      () => admin("DELETE", "remove-user", { accessKey: name }),
    );
  return (
    <Page
      title="Users"
      about="People and applications that sign in with their own credentials."
      actions={
        may("CreateUser") && (
          <Button kind="primary" icon={Plus} onClick={() => show(<UserForm />)}>
            Create user
          </Button>
        )
      }
    >
      <List
        label="Users"
        load={useLoad(users)}
        name={(user) => user.name}
        empty={
          <Empty icon={Person} title="No users yet">
            Create one for each person or program, and keep root for emergencies.
          </Empty>
        }
        columns={[
          [
            "Name",
            (user) => (
              <button class="name" onClick={() => show(<UserForm user={user} />)}>
                <Person />
                {user.name}
              </button>
            ),
          ],
          ["Status", (user) => <Enabled is={user.status === "enabled"} />],
          ["Policies", (user) => <Badges of={names(user.policyName)} />, "minor"],
          ["Groups", (user) => <Badges of={user.memberOf ?? []} />, "minor"],
          actions<User>((user) => (
            <>
              {mayEdit(user) && (
                <IconButton
                  icon={Pencil}
                  label={`Edit ${user.name}`}
                  onClick={() => show(<UserForm user={user} />)}
                />
              )}
              {mayFor(user.name, "ListServiceAccounts") && (
                <a
                  class="icon-button"
                  href={href("keys", { user: user.name })}
                  aria-label={`Access keys of ${user.name}`}
                  title="Access keys"
                >
                  <KeyRound />
                </a>
              )}
              {may("DeleteUser") && !isSelf(user.name) && (
                <IconButton
                  icon={Trash2}
                  label={`Delete ${user.name}`}
                  onClick={() => remove(user.name)}
                />
              )}
            </>
          )),
        ]}
      />
    </Page>
  );
}

function UserForm({ user }: { user?: User }) {
  const [policies, groups] = [names(user?.policyName), user?.memberOf ?? []];
  const save = async (values: Values) => {
    const [accessKey, secretKey] = [
      user?.name ?? values.text("name").trim(),
      values.text("secret"),
    ];
    const wanted = values.has("enabled") ? "enabled" : "disabled";
    const current = (await users()).find(({ name }) => name === accessKey);
    // The API would give that user another secret.
    if (!user && current) throw new Error("A user with this name already exists.");
    if (user && !current) throw new Error("This user has been deleted.");
    const status = wanted === user?.status ? current!.status : wanted;
    if (secretKey) await admin("PUT", "add-user", { accessKey }, { secretKey, status });
    else if (status !== current?.status)
      await admin("PUT", "set-user-status", { accessKey, status });
    await setPolicies({ kind: "user", name: accessKey }, policies, namesIn(values, "policies"));
    const chosen = namesIn(values, "groups");
    for (const group of without(chosen, groups)) await join(group, [accessKey]);
    for (const group of without(groups, chosen)) await leave(group, [accessKey]);
  };
  return (
    <FormDialog
      title={user ? `User ${user.name}` : "Create user"}
      verb={user ? "Save" : "Create"}
      done="User saved"
      isReadOnly={user && !mayEdit(user)}
      onSubmit={save}
    >
      {!user && (
        <Field
          label="Name"
          name="name"
          minLength={3}
          required
          hint="The name is also the user's access key."
        />
      )}
      {(!user || maySetSecret(user)) && (
        <Field
          label={user ? "New secret" : "Secret"}
          name="secret"
          type="password"
          minLength={8}
          required={!user}
          hint={user ? "Leave empty to keep the current secret." : "8 characters or more."}
        />
      )}
      <PoliciesField chosen={policies} />
      <NamesField
        label="Groups"
        name="groups"
        chosen={groups}
        list={may("ListGroups") && groupNames}
        mayAdd={may("AddUserToGroup")}
        mayRemove={mayLeave()}
      />
      <EnabledField is={user?.status !== "disabled"} mayChange={!user || mayToggle(user)} />
    </FormDialog>
  );
}
