// The policies that are attached to LDAP users and groups (`mc idp ldap policy`).

import { Pencil, Plus, Unlink, User, Users } from "lucide-preact";
import { useLoad } from "../state";
import { FormDialog, show } from "../ui/dialog";
import { Field, Select, type Values } from "../ui/form";
import { Badges, Button, type Children, Empty, IconButton, Page } from "../ui/parts";
import { List, actions } from "../ui/table";
import { PoliciesField, namesIn } from "./fields";
import { type Entity, type Mapping, changePolicies, mappings } from "./identities";
import { mayAttach } from "./rights";

export const LdapMappings = ({ tabs }: { tabs: Children }) => (
  <Page
    title="Policies"
    about="LDAP users get their own policies and those of their groups."
    actions={
      mayAttach() && (
        <Button kind="primary" icon={Plus} onClick={() => show(<AttachForm />)}>
          Attach policies
        </Button>
      )
    }
  >
    {tabs}
    <List
      label="Mappings"
      load={useLoad(() => mappings("ldap"))}
      name={(one) => one.name}
      empty={
        <Empty icon={Users} title="No LDAP mappings">
          Once LDAP is configured, its users need a policy to sign in.
        </Empty>
      }
      columns={[
        [
          "User or group, and its policies",
          ({ kind, name, policies }) => (
            <div class="mapping">
              <span class="name">
                {kind === "user" ? <User /> : <Users />}
                <span>
                  <bdi>{name}</bdi>
                  <small>{kind === "user" ? "User" : "Group"}</small>
                </span>
              </span>
              <Badges of={policies} />
            </div>
          ),
          "main",
        ],
        actions<Mapping>(
          (one) =>
            mayAttach() && (
              <>
                <IconButton icon={Pencil} label={`Edit ${one.name}`} onClick={() => edit(one)} />
                <IconButton
                  icon={Unlink}
                  label={`Detach all from ${one.name}`}
                  onClick={() => detach(one)}
                />
              </>
            ),
        ),
      ]}
    />
  </Page>
);

const edit = (mapping: Mapping) =>
  show(
    <FormDialog
      title={mapping.name}
      done="Policies saved"
      onSubmit={(values) =>
        changePolicies("ldap", mapping, mapping.policies, namesIn(values, "policies"))
      }
    >
      <PoliciesField chosen={mapping.policies} />
    </FormDialog>,
  );

const detach = (mapping: Mapping) =>
  show(
    <FormDialog
      title={`Detach all from ${mapping.name}?`}
      verb="Detach"
      done="Policies detached"
      isDangerous
      onSubmit={() => changePolicies("ldap", mapping, mapping.policies, [])}
    >
      <p>Existing sessions and access keys lose {mapping.policies.join(", ")} immediately.</p>
    </FormDialog>,
  );

async function attach(values: Values) {
  const policies = namesIn(values, "policies");
  if (policies.length === 0) throw new Error("Choose at least one policy.");
  const entity = { kind: values.text("kind"), name: values.text("name").trim() } as Entity;
  await changePolicies("ldap", entity, [], policies);
}

const AttachForm = () => (
  <FormDialog title="Attach policies" verb="Attach" done="Policies attached" onSubmit={attach}>
    <Select
      label="Type"
      name="kind"
      initial="group"
      options={[
        ["Group", "group"],
        ["User", "user"],
      ]}
    />
    <Field
      label="Distinguished name"
      name="name"
      placeholder="cn=staff,ou=groups,dc=example,dc=com"
      required
      hint="It must be under a configured search base. For a user, the login name works too."
    />
    <PoliciesField chosen={[]} />
  </FormDialog>
);
