// Shows every setting of `mc admin config`, and the master key.

import { Pencil, Plus, RotateCcw } from "lucide-preact";
import {
  type Help,
  type Section,
  type Setting,
  hasEffect,
  helpOf,
  resetSection,
  sections,
} from "../api/config";
import { may } from "../api/session";
import { href, route, useLoad } from "../state";
import { FormDialog, show } from "../ui/dialog";
import { Badge, Button, Card, type Children, Loaded, Page, Tabs } from "../ui/parts";
import { Table } from "../ui/table";
import { CompressionSavings } from "./background/compression";
import { MasterKey } from "./master-key";
import { SectionForm, blank, sentence, titleOf } from "./settings-form";

/** The tabs by name. Subsystems in which no setting has an effect share the last one. */
async function loadTabs(prefix: string) {
  const names = may("ConfigUpdate") ? (await helpOf()).keysHelp.map(({ key }) => key) : [];
  const all = await Promise.all(names.filter((name) => name.startsWith(prefix)).map(helpOf));
  const unused = all.filter((help) => !help.keysHelp.some(hasEffect));
  const tabs = new Map<string, () => Children>();
  for (const help of all)
    if (!unused.includes(help)) tabs.set(help.subSys, () => <Subsystem help={help} />);
  if (!prefix && may("KMSKeyStatus")) tabs.set("master_key", () => <MasterKey />);
  if (unused.length > 0) tabs.set("other", () => unused.map((help) => <Subsystem help={help} />));
  return tabs;
}

export const Settings = () => <Subsystems title="Settings" prefix="" />;
export const Providers = () => <Subsystems title="OpenID and LDAP" prefix="identity_" />;

function Subsystems({ title, prefix }: { title: string; prefix: string }) {
  const { path, query } = route.use();
  const wanted = query.get("of") ?? "site";
  return (
    <Page title={title} about="Changes apply to all nodes without a restart.">
      <Loaded load={useLoad(() => loadTabs(prefix))}>
        {(tabs) => {
          const names = [...tabs.keys()];
          const current = tabs.has(wanted) ? wanted : names[0];
          return (
            current && (
              <>
                <Tabs
                  label="Settings"
                  current={titleOf(current)}
                  tabs={names.map((name) => [titleOf(name), href(path, { of: name })])}
                />
                {tabs.get(current)!()}
              </>
            )
          );
        }}
      </Loaded>
    </Page>
  );
}

function Subsystem({ help }: { help: Help }) {
  const effective = help.keysHelp.filter(hasEffect);
  const unused = help.keysHelp.filter((setting) => !hasEffect(setting));
  const reset = ({ name }: Section) =>
    show(
      <FormDialog
        title={`Reset ${name}?`}
        verb="Reset"
        done="Settings reset"
        isDangerous
        onSubmit={() => resetSection(name)}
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
                  {effective.length > 0 && (
                    <Button
                      icon={Pencil}
                      onClick={() => show(<SectionForm help={help} section={section} />)}
                    >
                      Edit
                    </Button>
                  )}
                </>
              }
            >
              {section.values.comment && (
                <p class="card-body comment">Comment: {section.values.comment}</p>
              )}
              {effective.length > 0 && <Values section={section} settings={effective} />}
              {unused.length > 0 && (
                <details>
                  <summary>Accepted only for compatibility with MinIO</summary>
                  <Values
                    section={section}
                    settings={unused.filter(
                      ({ key }) => key in section.values || section.overridden[key],
                    )}
                  />
                </details>
              )}
            </Card>
          ))}
          {help.subSys === "compression" && <CompressionSavings />}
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

const Values = ({ section, settings }: { section: Section; settings: Setting[] }) => (
  <Table
    label={section.name}
    rows={settings}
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
              <span class="muted">{key in section.values ? "Not set" : "Never shown"}</span>
            )}
            {section.overridden[key] && <Badge>From the environment</Badge>}
          </span>
        ),
        "half",
      ],
    ]}
  />
);
