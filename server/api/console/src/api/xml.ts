// The documents of S3. What is parsed here is read as text and never joins the page.

interface Policy {
  createHTML(text: string): string;
}
const { trustedTypes } = window as {
  trustedTypes?: { createPolicy(name: string, rules: Policy): Policy };
};
const rules: Policy = { createHTML: (text) => text };
const policy = trustedTypes?.createPolicy("s3-xml", rules) ?? rules;

export const parse = (text: string): Element =>
  new DOMParser().parseFromString(policy.createHTML(text), "application/xml").documentElement;

export const children = (of: Element, ...names: string[]) =>
  [...of.children].filter((child) => names.includes(child.localName));
export const texts = (of: Element, name: string) =>
  children(of, name).map((child) => child.textContent ?? "");
export const text = (of: Element, name: string) => texts(of, name)[0] ?? "";

/** The text of the first descendant that matches a CSS selector. */
export const find = (of: Element | null, selector: string) =>
  of?.querySelector(selector)?.textContent ?? undefined;

export type Members = { [name: string]: Content };

/** An element's children, in the form in which `write` reproduces them. */
export function members(of: Element): Members {
  const found: Record<string, Content[]> = {};
  for (const child of of.children)
    (found[child.localName] ??= []).push(
      child.children.length > 0 ? members(child) : (child.textContent ?? ""),
    );
  return found;
}

type Content = string | number | boolean | undefined | Content[] | Members;

/** A list repeats its element; what is undefined is left out. */
export function write(name: string, content: Content): string {
  if (content === undefined) return "";
  if (Array.isArray(content)) return content.map((one) => write(name, one)).join("");
  const inner =
    typeof content === "object"
      ? Object.entries(content)
          .map((member) => write(...member))
          .join("")
      : String(content).replace(/[<>&\x00-\x1f]/g, (one) => `&#${one.charCodeAt(0)};`);
  return `<${name}>${inner}</${name}>`;
}
