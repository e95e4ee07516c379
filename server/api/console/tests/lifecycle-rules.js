// Lifecycle rules as XML, and the steps that review and save one in the console.

import { CONFIRMED, element } from "./bucket-settings.js";

export const rule = (id, status, ...content) =>
  element("Rule", element("ID", id), element("Status", status), ...content);
export const putRules = (node, bucket, rules, headers) =>
  node.put(`/${bucket}?lifecycle`, element("LifecycleConfiguration", ...rules), headers);

/** Fills the open form, and returns the rows of the sample. */
export async function review(person, values = {}) {
  await person.fill(values);
  await person.press("Review");
  await person.sees("cannot be undone");
  return person
    .role("group", "Sample")
    .locator("tbody tr")
    .evaluateAll((rows) =>
      rows.map((row) => {
        const [key, details, effect, when] = [
          ...row.querySelectorAll("bdi, small, .badge, .figure"),
        ].map((one) => one.textContent);
        return { key, details, effect, when };
      }),
    );
}

export async function save(person, values = CONFIRMED) {
  await person.fill(values);
  await person.press("Save");
  await person.page.locator("dialog").first().waitFor({ state: "detached" });
}
