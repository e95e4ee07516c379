// Groups: their members and policies.

import { Pencil, Plus, Trash2, Users as People } from "lucide-preact";
import { admin } from "../api/admin";
import { may } from "../api/session";
import { count } from "../format";
import { useLoad } from "../state";
import { FormDialog, confirmDeletion, show } from "../ui/dialog";
import { Check, Choices, Field, type Values } from "../ui/form";
import { Badges, Button, Empty, Enabled, IconButton, Page } from "../ui/parts";
import { List, actions } from "../ui/table";
import {
  type Group,
  groupNames,
  groups,
  join,
  leave,
  names,
  policyNames,
  removeGroup,
  setPolicies,
  users,
  without,
} from "./identities";

export function Groups() {
  const remove = (group: Group) =>
    confirmDeletion(
      `group ${group.name}`,
      "Its members are not deleted, but lose the group's policies.",
      () => removeGroup(group),
    );
  return (
    <Page
      title="Groups"
      about="Members get their groups' policies in addition to their own."
      actions={
        may("AddUserToGroup") && (
          <Button kind="primary" icon={Plus} onClick={() => show(<GroupForm />)}>
            Create group
          </Button>
        )
      }
    >
      <List
        label="Groups"
        load={useLoad(groups)}
        name={(group) => group.name}
        empty={
          <Empty icon={People} title="No groups yet">
            A group gives the same permissions to several users.
          </Empty>
        }
        columns={[
          [
            "Name",
            (group) => (
              <button class="name" onClick={() => show(<GroupForm group={group} />)}>
                <People />
                {group.name}
              </button>
            ),
          ],
          ["Status", (group) => <Enabled is={group.status === "enabled"} />],
          ["Members", (group) => count(group.members.length, "user"), "minor"],
          ["Policies", (group) => <Badges of={names(group.policy)} />, "minor"],
          actions<Group>((group) => (
            <>
              <IconButton
                icon={Pencil}
                label={`Edit ${group.name}`}
                onClick={() => show(<GroupForm group={group} />)}
              />
              <IconButton
                icon={Trash2}
                label={`Delete ${group.name}`}
                onClick={() => remove(group)}
              />
            </>
          )),
        ]}
      />
    </Page>
  );
}

function GroupForm({ group }: { group?: Group }) {
  const [policies, members] = [names(group?.policy), group?.members ?? []];
  const save = async (values: Values) => {
    const name = group?.name ?? values.text("name").trim();
    if (!group && (await groupNames()).includes(name))
      throw new Error("A group with this name already exists.");
    const joining = without(values.list("members"), members);
    if (!group || joining.length > 0) await join(name, joining);
    await leave(name, without(members, values.list("members")));
    const status = values.has("enabled") ? "enabled" : "disabled";
    if (status !== (group?.status ?? "enabled"))
      await admin("PUT", "set-group-status", { group: name, status });
    await setPolicies(name, true, policies, values.list("policies"));
  };
  return (
    <FormDialog
      title={group ? `Group ${group.name}` : "Create group"}
      verb={group ? "Save" : "Create"}
      done="Group saved"
      onSubmit={save}
    >
      {!group && <Field label="Name" name="name" required />}
      <Choices
        label="Members"
        name="members"
        options={useLoad(users).data?.map((user) => user.name)}
        chosen={members}
      />
      <Choices
        label="Policies"
        name="policies"
        options={useLoad(policyNames).data}
        chosen={policies}
      />
      <Check label="Enabled" name="enabled" initial={group?.status !== "disabled"} />
    </FormDialog>
  );
}
