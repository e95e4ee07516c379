// Named policies, which users and groups are given.

import { Pencil, Plus, ShieldCheck, Trash2 } from "lucide-preact";
import { admin } from "../api/admin";
import { may } from "../api/session";
import { indented } from "../format";
import { href, route, useLoad } from "../state";
import { FormDialog, confirmDeletion, show } from "../ui/dialog";
import { Field, type Values } from "../ui/form";
import {
  Badge,
  Badges,
  Button,
  type Children,
  Code,
  Empty,
  Facts,
  IconButton,
  Loaded,
  Page,
  Tabs,
} from "../ui/parts";
import { List, actions } from "../ui/table";
import { PolicyEditor, check } from "./editor";
import { type Policy, mappings, policies } from "./identities";
import { LdapMappings } from "./ldap";

const ACTIONS_SHOWN = 4;

function allowed(policy: Policy): string[] {
  const allowing = [policy.Statement ?? []].flat().filter((one) => one.Effect === "Allow");
  const all = [...new Set(allowing.flatMap((one) => one.Action ?? "all, with exceptions"))];
  const more = all.splice(ACTIONS_SHOWN).length;
  return more > 0 ? [...all, `${more} more`] : all;
}

/** Marks a policy that reaches a bucket only through `bucket/*`. */
function BucketWarning({ policy }: { policy: Policy }) {
  const text = JSON.stringify(policy);
  const load = useLoad(async () => /\/\**"/.test(text) && (await check(text)).warning, [text]);
  return load.data ? (
    <span title={load.data}>
      <Badge tone="warn">Covers the bucket itself</Badge>
    </span>
  ) : null;
}

export function Policies() {
  const isLdap = route.use().query.has("ldap");
  const tabs = (
    <Tabs
      label="Policies"
      current={isLdap ? "LDAP mappings" : "Definitions"}
      tabs={[
        ["Definitions", href("policies")],
        ["LDAP mappings", href("policies", { ldap: "" })],
      ]}
    />
  );
  return isLdap ? <LdapMappings tabs={tabs} /> : <Definitions tabs={tabs} />;
}

function Definitions({ tabs }: { tabs: Children }) {
  const remove = (name: string) =>
    confirmDeletion(
      `policy ${name}`,
      "Detach the policy from all users and groups first. A built-in policy is reset to its default.",
      () => admin("DELETE", "remove-canned-policy", { name }),
    );
  return (
    <Page
      title="Policies"
      about="What users and groups may do."
      actions={
        may("CreatePolicy") && (
          <Button kind="primary" icon={Plus} onClick={() => show(<PolicyForm />)}>
            Create policy
          </Button>
        )
      }
    >
      {tabs}
      <List
        label="Policies"
        load={useLoad(policies)}
        name={([name]) => name}
        empty={<Empty icon={ShieldCheck} title="No policies" />}
        columns={[
          [
            "Name",
            ([name, policy]) => (
              <button
                class="name"
                onClick={() => show(<PolicyForm name={name} document={indented(policy)} />)}
              >
                <ShieldCheck />
                {name}
              </button>
            ),
          ],
          ["Warning", ([, policy]) => <BucketWarning policy={policy} />],
          ["Allows", ([, policy]) => <Badges of={allowed(policy)} />, "minor"],
          actions<[string, Policy]>(([name, policy]) => (
            <>
              {may("CreatePolicy") && (
                <IconButton
                  icon={Pencil}
                  label={`Edit ${name}`}
                  onClick={() => show(<PolicyForm name={name} document={indented(policy)} />)}
                />
              )}
              {may("DeletePolicy") && (
                <IconButton icon={Trash2} label={`Delete ${name}`} onClick={() => remove(name)} />
              )}
            </>
          )),
        ]}
      />
    </Page>
  );
}

function PolicyForm(props: { name?: string; document?: string }) {
  const save = async (values: Values) => {
    const name = props.name ?? values.text("name").trim();
    const current = new Map(await policies()).get(name);
    if (!props.name && current) throw new Error("A policy with this name already exists.");
    if ((current && indented(current)) !== props.document)
      throw new Error("The policy has changed since you opened it. Cancel and review it first.");
    await admin("PUT", "add-canned-policy", { name }, values.text("policy"));
  };
  return (
    <FormDialog
      title={props.name ? `Policy ${props.name}` : "Create policy"}
      verb={props.name ? "Save" : "Create"}
      shape="wide"
      done="Policy saved"
      isReadOnly={!may("CreatePolicy")}
      onSubmit={save}
    >
      {!props.name && <Field label="Name" name="name" required />}
      {may("CreatePolicy") ? (
        <PolicyEditor initial={props.document} />
      ) : (
        <Code label="Policy document">{props.document!}</Code>
      )}
      {props.name && <Attachments policy={props.name} />}
    </FormDialog>
  );
}

function Attachments({ policy }: { policy: string }) {
  const load = useLoad(async () => {
    const all = (await Promise.all([mappings("builtin"), mappings("ldap")])).flat();
    return all
      .filter((one) => one.policies.includes(policy))
      .map(({ kind, name }) => `${kind} ${name}`);
  });
  return (
    <Loaded load={load}>{(all) => <Facts of={[["Attached to", <Badges of={all} />]]} />}</Loaded>
  );
}
