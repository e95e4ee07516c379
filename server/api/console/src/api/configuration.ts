// Reads and writes a bucket's configuration documents. S3 replaces a document as a whole and has no
// conditional write for it, so each change rereads the document just before writing.

import { relay, unless } from "./http";
import { type Pairs, checked, target } from "./s3";
import * as xml from "./xml";

export const setting = (bucket: string, name: string) => target({ bucket }, { [name]: "" });

/** Fails on a document that was parsed only in part, because saving it would drop the rest. */
export async function parse(response: Response): Promise<Element> {
  const root = xml.parse(await response.text());
  if (root.ownerDocument.querySelector("parsererror"))
    throw new Error("The browser cannot parse the server's response. Use an S3 client instead.");
  return root;
}

/** Null if the server returns the error code `unset`. */
export const get = (bucket: string, name: string, unset: string) =>
  relay("GET", setting(bucket, name)).then(parse, unless(unset, null));

/** An empty document removes the setting. */
export async function put(bucket: string, name: string, document: string, extraHeaders = {}) {
  if (!document) return relay("DELETE", setting(bucket, name));
  const { body, headers } = await checked(document);
  return relay("PUT", setting(bucket, name), { body, headers: { ...headers, ...extraHeaders } });
}

export const isEqual = (one: unknown, other: unknown) =>
  JSON.stringify(one) === JSON.stringify(other);

export const conflict = () =>
  new Error(
    "This was changed elsewhere after the page loaded, so nothing was saved. Cancel to see the current state.",
  );

/** Adds a rule if there is no `before`, and removes it if there is no `after`. */
export function replaceRule<T>(current: T[], before?: T, after?: T): T[] {
  const at = before ? current.findIndex((rule) => isEqual(rule, before)) : current.length;
  if (at < 0) throw conflict();
  return after ? current.toSpliced(at, 1, after) : current.toSpliced(at, 1);
}

/** Selects the objects of a rule. Only lifecycle rules have size bounds. */
export interface Filter {
  prefix: string;
  tags: Pairs;
  largerThan?: number;
  smallerThan?: number;
}

export function findNumber(of: Element, selector: string) {
  const text = xml.find(of, selector);
  return text === undefined ? undefined : Number(text);
}

export const readFilter = (rule: Element): Filter => ({
  prefix: xml.find(rule, "Prefix") ?? "",
  tags: [...rule.querySelectorAll("Tag")].map((tag) => [
    xml.text(tag, "Key"),
    xml.text(tag, "Value"),
  ]),
  largerThan: findNumber(rule, "ObjectSizeGreaterThan"),
  smallerThan: findNumber(rule, "ObjectSizeLessThan"),
});

export function writeFilter(filter: Filter): xml.Members {
  const conditions = {
    Prefix: filter.prefix || undefined,
    Tag: filter.tags.map(([Key, Value]) => ({ Key, Value })),
    ObjectSizeGreaterThan: filter.largerThan,
    ObjectSizeLessThan: filter.smallerThan,
  };
  const given = Object.values(conditions)
    .flat()
    .filter((one) => one !== undefined);
  return given.length > 1 ? { And: conditions } : conditions;
}

export const status = (isEnabled: boolean) => ({ Status: isEnabled ? "Enabled" : "Disabled" });
