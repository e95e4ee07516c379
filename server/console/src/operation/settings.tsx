// The settings of `mc admin config`. The server says which there are; only what was changed is sent.

import { Pencil, Plus, RotateCcw } from "lucide-preact";
import { admin, tell } from "../api/admin";
import { href, route, useLoad } from "../state";
import { FormDialog, show } from "../ui/dialog";
import { Field, type Values } from "../ui/form";
import { Badge, Button, Card, Loaded, Page, Tabs } from "../ui/parts";
import { Table } from "../ui/table";

interface Help {
  subSys: string;
  description: string;
  multipleTargets: boolean;
  keysHelp: { key: string; description: string }[];
}

/** A subsystem, or one target of it. Secrets are not among the values. */
interface Section {
  name: string;
  values: Record<string, string | undefined>;
  /** What the environment of this node says in their place. */
  overridden: Record<string, string | undefined>;
}

const TITLES: Record<string, string> = {
  api: "API",
  identity_openid: "OpenID",
  identity_ldap: "LDAP",
  heal: "Heal and scrub",
};
const sentence = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);
const titleOf = (name: string) => TITLES[name] ?? sentence(name.replaceAll("_", " "));

/** Without those that are taken for the sake of MinIO's scripts, and do nothing. */
async function subsystems(prefix: string): Promise<Help[]> {
  const { keysHelp } = await tell<Help>("help-config-kv");
  const all = await Promise.all(
    keysHelp
      .filter(({ key }) => key.startsWith(prefix))
      .map(({ key }) => tell<Help>("help-config-kv", { subSys: key })),
  );
  for (const help of all)
    help.keysHelp = help.keysHelp.filter(
      (one) => !/no effect|no other value/.test(one.description),
    );
  return all.filter((help) => help.keysHelp.length > 0);
}

async function sections({ subSys, keysHelp }: Help): Promise<Section[]> {
  const text = await (await admin("GET", "get-config-kv", { key: subSys })).text();
  const variables = new Map(
    [...text.matchAll(/^# [A-Z]+_([^=]+)=(.*)$/gm)].map(([, name, value]) => [
      name.toLowerCase(),
      value,
    ]),
  );
  return [...text.matchAll(/^(\w\S*)(.*)$/gm)].map(([, name, rest]) => {
    const pairs = [...rest.matchAll(/ (\w+)=(?:"([^"]*)"|'([^']*)'|(\S*))/g)];
    const variable = (key: string) =>
      variables.get([subSys, key, ...name.split(":").slice(1)].join("_").toLowerCase());
    return {
      name,
      values: Object.fromEntries(pairs.map(([, key, ...forms]) => [key, forms.join("")])),
      overridden: Object.fromEntries(keysHelp.map(({ key }) => [key, variable(key)])),
    };
  });
}

function quoted(value: string): string {
  if (/^[^\s"']\S*$/.test(value)) return value;
  if (!value.includes('"')) return `"${value}"`;
  if (!value.includes("'")) return `'${value}'`;
  throw new Error("A value with spaces cannot contain both single and double quotes.");
}

export const Settings = () => <Subsystems title="Settings" prefix="" />;
export const Providers = () => <Subsystems title="OpenID and LDAP" prefix="identity_" />;

function Subsystems({ title, prefix }: { title: string; prefix: string }) {
  const { path, query } = route.use();
  const wanted = query.get("of") ?? "site";
  return (
    <Page title={title} about="Changes apply to all nodes without a restart.">
      <Loaded load={useLoad(() => subsystems(prefix))}>
        {(all) => {
          const help = all.find((one) => one.subSys === wanted) ?? all[0];
          return (
            <>
              <Tabs
                label="Settings"
                current={titleOf(help.subSys)}
                tabs={all.map(({ subSys }) => [titleOf(subSys), href(path, { of: subSys })])}
              />
              <Subsystem help={help} />
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}

function Subsystem({ help }: { help: Help }) {
  const reset = ({ name }: Section) =>
    show(
      <FormDialog
        title={`Reset ${name}?`}
        verb="Reset"
        done="Settings reset"
        isDangerous
        onSubmit={() => admin("DELETE", "del-config-kv", {}, name)}
      >
        <p>All stored values in this section are deleted, including secrets.</p>
      </FormDialog>,
    );
  return (
    <Loaded load={useLoad(() => sections(help), [help.subSys])}>
      {(all) => (
        <>
          {all.map((section) => (
            <Card
              key={section.name}
              title={section.name.split(":")[1] ?? titleOf(section.name)}
              about={sentence(help.description)}
              actions={
                <>
                  <Button icon={RotateCcw} onClick={() => reset(section)}>
                    Reset
                  </Button>
                  <Button
                    icon={Pencil}
                    onClick={() => show(<SectionForm help={help} section={section} />)}
                  >
                    Edit
                  </Button>
                </>
              }
            >
              <Table
                label={section.name}
                rows={help.keysHelp}
                columns={[
                  [
                    "Setting",
                    ({ key, description }) => (
                      <>
                        <span class="mono">{key}</span>
                        <small>{sentence(description)}</small>
                      </>
                    ),
                    "half",
                  ],
                  [
                    "Value",
                    ({ key }) => (
                      <span class="row">
                        {(section.overridden[key] ?? section.values[key]) || (
                          <span class="muted">
                            {key in section.values ? "Not set" : "Never shown"}
                          </span>
                        )}
                        {section.overridden[key] && <Badge>From the environment</Badge>}
                      </span>
                    ),
                    "half",
                  ],
                ]}
              />
            </Card>
          ))}
          {help.multipleTargets && (
            <div>
              <Button
                icon={Plus}
                onClick={() => show(<SectionForm help={help} section={blank(all[0])} />)}
              >
                Add another
              </Button>
            </div>
          )}
        </>
      )}
    </Loaded>
  );
}

const blank = ({ values }: Section): Section => ({
  name: "",
  values: Object.fromEntries(Object.keys(values).map((key) => [key, ""])),
  overridden: {},
});

function SectionForm({ help, section }: { help: Help; section: Section }) {
  const save = async (values: Values) => {
    const changed = help.keysHelp.filter(
      ({ key }) => values.has(key) && values.text(key) !== (section.values[key] ?? ""),
    );
    const pairs = changed.map(({ key }) => `${key}=${quoted(values.text(key))}`);
    const name = section.name || `${help.subSys}:${values.text("target")}`;
    if (pairs.length > 0) await admin("PUT", "set-config-kv", {}, [name, ...pairs].join(" "));
  };
  return (
    <FormDialog title={titleOf(help.subSys)} shape="wide" done="Settings saved" onSubmit={save}>
      {!section.name && <Field label="Name" name="target" required pattern="[\w\-]+" />}
      {help.keysHelp.map(({ key, description }) => {
        const [fixed, isSecret] = [section.overridden[key], !(key in section.values)];
        return (
          <Field
            label={key}
            name={key}
            type={isSecret ? "password" : undefined}
            placeholder={isSecret && section.name ? "Unchanged" : undefined}
            defaultValue={fixed ?? section.values[key]}
            disabled={fixed !== undefined}
            hint={
              fixed
                ? "Set by an environment variable, which takes precedence."
                : sentence(description)
            }
          />
        );
      })}
    </FormDialog>
  );
}
