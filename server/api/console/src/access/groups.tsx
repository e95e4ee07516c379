// Groups: their members and policies.

import { Pencil, Plus, Trash2, Users as People } from "lucide-preact";
import { admin } from "../api/admin";
import { may } from "../api/session";
import { count } from "../format";
import { useLoad } from "../state";
import { FormDialog, confirmDeletion, show } from "../ui/dialog";
import { Field, type Values } from "../ui/form";
import { Badges, Button, Empty, Enabled, IconButton, Page } from "../ui/parts";
import { UnknownValue } from "../ui/permitted";
import { List, actions } from "../ui/table";
import { EnabledField, NamesField, PoliciesField, namesIn } from "./fields";
import {
  type Group,
  groupInfo,
  groupNames,
  join,
  leave,
  names,
  removeGroup,
  setPolicies,
  users,
  without,
} from "./identities";
import { mayAttach, mayLeave, maySetStatus } from "./rights";

/** `group` is missing if the user may only list the names. */
type Row = { name: string; group?: Group };

const toRow = async (name: string): Promise<Row> => ({
  name,
  group: may("GetGroup") ? await groupInfo(name) : undefined,
});
const userNames = async () => (await users()).map((user) => user.name);
const mayEdit = (group: Group) => mayLeave() || mayAttach() || maySetStatus("Group", group.status);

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
        load={useLoad(async () => Promise.all((await groupNames()).map(toRow)))}
        name={(group) => group.name}
        empty={
          <Empty icon={People} title="No groups yet">
            A group gives the same permissions to several users.
          </Empty>
        }
        columns={[
          [
            "Name",
            ({ name, group }) =>
              !group ? (
                <span class="name">
                  <People />
                  {name}
                </span>
              ) : (
                <button class="name" onClick={() => show(<GroupForm group={group} />)}>
                  <People />
                  {group.name}
                </button>
              ),
          ],
          [
            "Status",
            ({ group }) =>
              group ? (
                <Enabled is={group.status === "enabled"} />
              ) : (
                <UnknownValue needs="admin:GetGroup" />
              ),
          ],
          [
            "Members",
            ({ group }) => (group ? count(group.members.length, "user") : "Unknown"),
            "minor",
          ],
          [
            "Policies",
            ({ group }) => (group ? <Badges of={names(group.policy)} /> : "Unknown"),
            "minor",
          ],
          actions<Row>(
            ({ group }) =>
              group && (
                <>
                  {mayEdit(group) && (
                    <IconButton
                      icon={Pencil}
                      label={`Edit ${group.name}`}
                      onClick={() => show(<GroupForm group={group} />)}
                    />
                  )}
                  {mayLeave() && (
                    <IconButton
                      icon={Trash2}
                      label={`Delete ${group.name}`}
                      onClick={() => remove(group)}
                    />
                  )}
                </>
              ),
          ),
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
    const joining = without(namesIn(values, "members"), members);
    if (!group || joining.length > 0) await join(name, joining);
    await leave(name, without(members, namesIn(values, "members")));
    const [wasEnabled, isEnabled] = [group?.status !== "disabled", values.has("enabled")];
    const setStatus = (status: string) => admin("PUT", "set-group-status", { group: name, status });
    // The policies of a disabled group cannot change.
    if (isEnabled && !wasEnabled) await setStatus("enabled");
    await setPolicies({ kind: "group", name }, policies, namesIn(values, "policies"));
    if (wasEnabled && !isEnabled) await setStatus("disabled");
  };
  return (
    <FormDialog
      title={group ? `Group ${group.name}` : "Create group"}
      verb={group ? "Save" : "Create"}
      done="Group saved"
      isReadOnly={group && !mayEdit(group)}
      onSubmit={save}
    >
      {!group && <Field label="Name" name="name" required />}
      <NamesField
        label="Members"
        name="members"
        chosen={members}
        list={may("ListUsers") && userNames}
        mayAdd={may("AddUserToGroup")}
        mayRemove={mayLeave()}
      />
      <PoliciesField chosen={policies} />
      <EnabledField
        is={group?.status !== "disabled"}
        mayChange={maySetStatus("Group", group?.status)}
      />
    </FormDialog>
  );
}
