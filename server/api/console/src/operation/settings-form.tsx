// The form for one section of the server's settings. It sends only the values that were changed.

import { type Help, type Section, hasEffect, sections, setValues } from "../api/config";
import { FormDialog } from "../ui/dialog";
import { Field, type Values } from "../ui/form";

const TITLES: Record<string, string> = {
  ilm: "ILM",
  api: "API",
  identity_openid: "OpenID",
  identity_ldap: "LDAP",
  heal: "Heal and scrub",
  audit_kafka: "Audit Kafka",
  notify_amqp: "AMQP",
  notify_kafka: "Kafka",
  notify_mqtt: "MQTT",
  notify_nats: "NATS",
  notify_postgres: "PostgreSQL",
  notify_redis: "Redis",
};
export const sentence = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);
export const titleOf = (name: string) => TITLES[name] ?? sentence(name.replaceAll("_", " "));

export const blank = ({ values }: Section): Section => ({
  name: "",
  values: Object.fromEntries(Object.keys(values).map((key) => [key, ""])),
  overridden: {},
});

async function save(help: Help, section: Section, values: Values) {
  const name = section.name || `${help.subSys}:${values.text("target")}`;
  const changed = help.keysHelp
    .map(({ key }) => key)
    .filter((key) => values.has(key) && values.text(key) !== (section.values[key] ?? ""));
  const current = (await sections(help)).find((one) => one.name === name);
  if (!section.name) {
    if (current) throw new Error(`${name} already exists. Choose another name, or edit that one.`);
    if (changed.length === 0) throw new Error("Enter at least one setting besides the name.");
  } else if (!current || changed.some((key) => current.values[key] !== section.values[key])) {
    throw new Error(
      "These settings have changed since the page loaded. Cancel, and edit the current values.",
    );
  }
  if (changed.length > 0)
    await setValues(
      name,
      changed.map((key) => [key, values.text(key)]),
    );
}

export function SectionForm({ help, section }: { help: Help; section: Section }) {
  return (
    <FormDialog
      title={titleOf(help.subSys)}
      shape="wide"
      done="Settings saved"
      onSubmit={(values) => save(help, section, values)}
    >
      {!section.name && <Field label="Name" name="target" required pattern="[\w\-]+" />}
      {help.keysHelp.filter(hasEffect).map(({ key, description }) => {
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
