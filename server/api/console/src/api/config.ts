// Reads and writes the settings of `mc admin config`. The server says which there are.

import { admin, tell } from "./admin";

export interface Setting {
  key: string;
  description: string;
}

export interface Help {
  subSys: string;
  description: string;
  multipleTargets: boolean;
  keysHelp: Setting[];
}

/** A subsystem, or one target of it. Secrets are not among the values. */
export interface Section {
  name: string;
  values: Record<string, string | undefined>;
  /** What the environment of this node says in their place. */
  overridden: Record<string, string | undefined>;
}

export const helpOf = (subSys?: string) => tell<Help>("help-config-kv", { subSys });

/** The others are accepted only for compatibility with MinIO. */
export const hasEffect = ({ description }: Setting) =>
  !/^no effect|the only supported value/.test(description);

export const isEnabled = ({ overridden, values }: Section) =>
  !/^(off|false|no|0|disabled?)$/i.test(overridden.enable ?? values.enable ?? "");

export async function sections({ subSys, keysHelp }: Help): Promise<Section[]> {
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

export const setValues = (section: string, pairs: [key: string, value: string][]) =>
  admin(
    "PUT",
    "set-config-kv",
    {},
    [section, ...pairs.map(([key, value]) => `${key}=${quoted(value)}`)].join(" "),
  );

export const resetSection = (section: string) => admin("DELETE", "del-config-kv", {}, section);
