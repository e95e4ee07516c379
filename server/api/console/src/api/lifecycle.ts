// A bucket's lifecycle rules. Actions have the names of their XML elements.

import {
  type Filter,
  findNumber,
  isEqual,
  parse,
  put,
  readFilter,
  replaceRule,
  setting,
  status,
  writeFilter,
} from "./configuration";
import { relay, unless } from "./http";
import * as xml from "./xml";

export type When = { Days?: number; Date?: string };
export type NoncurrentWhen = { NoncurrentDays?: number; NewerNoncurrentVersions?: number };

export type Actions = {
  Expiration?: When & { ExpiredObjectAllVersions?: boolean; ExpiredObjectDeleteMarker?: boolean };
  NoncurrentVersionExpiration?: NoncurrentWhen;
  DelMarkerExpiration?: { Days?: number };
  AbortIncompleteMultipartUpload?: { DaysAfterInitiation?: number };
  Transition?: When & { StorageClass: string };
  NoncurrentVersionTransition?: NoncurrentWhen & { StorageClass: string };
};

export interface Rule {
  id: string;
  isEnabled: boolean;
  filter: Filter;
  actions: Actions;
  /** The filter's elements as stored. Tools such as Terraform report another syntax as drift. */
  filterSyntax?: xml.Members;
}

const MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size";

function readAction(action: Element) {
  const value = (name: string) => {
    if (/Days|^Newer/.test(name)) return findNumber(action, name);
    const text = xml.text(action, name);
    return name.startsWith("Expired") ? text === "true" : text;
  };
  return Object.fromEntries(
    [...action.children].map(({ localName }) => [localName, value(localName)]),
  );
}

function readRule(rule: Element): Rule {
  const members = xml.members(rule);
  const actions = [...rule.children].filter(
    (one) => !["ID", "Status", "Prefix", "Filter"].includes(one.localName),
  );
  return {
    id: xml.text(rule, "ID"),
    isEnabled: xml.text(rule, "Status") === "Enabled",
    filter: readFilter(rule),
    actions: Object.fromEntries(actions.map((one) => [one.localName, readAction(one)])),
    filterSyntax: { Prefix: members.Prefix, Filter: members.Filter },
  };
}

const writeRule = (rule: Rule) => ({
  ID: rule.id,
  ...status(rule.isEnabled),
  ...(rule.filterSyntax ?? { Filter: writeFilter(rule.filter) }),
  ...rule.actions,
});

async function configuration(bucket: string) {
  const response = await relay("GET", setting(bucket, "lifecycle")).catch(
    unless("NoSuchLifecycleConfiguration", null),
  );
  const minimumSize = response?.headers.get(MINIMUM_SIZE);
  return {
    rules: response ? xml.children(await parse(response), "Rule").map(readRule) : [],
    headers: minimumSize ? { [MINIMUM_SIZE]: minimumSize } : {},
  };
}

export const rules = async (bucket: string) => (await configuration(bucket)).rules;

export async function change(bucket: string, before?: Rule, after?: Rule) {
  if (before && after && isEqual(before.filter, after.filter))
    after = { ...after, filterSyntax: before.filterSyntax };
  const current = await configuration(bucket);
  const changed = replaceRule(current.rules, before, after);
  const document = xml.write("LifecycleConfiguration", { Rule: changed.map(writeRule) });
  await put(bucket, "lifecycle", changed.length > 0 ? document : "", current.headers);
}

export const expiresVersions = ({ actions }: Rule) =>
  Boolean(actions.Expiration || actions.NoncurrentVersionExpiration || actions.DelMarkerExpiration);
