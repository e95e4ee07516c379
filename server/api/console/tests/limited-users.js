// Creates users with few permissions, and reads what the console offers them.

import assert from "node:assert/strict";
import { Person } from "./browser.js";

export const allow = (Action, resource = "*", Condition) => ({
  Effect: "Allow",
  Action,
  Resource: `arn:aws:s3:::${resource}`,
  Condition,
});
export const deny = (...statement) => ({ ...allow(...statement), Effect: "Deny" });
export const policy = (...Statement) => ({ Version: "2012-10-17", Statement });

/** Without statements, the user gets the built-in policy of its name. */
export async function createUser(root, name, ...statements) {
  const secret = `secret of ${name}`;
  await Promise.all([
    root.admin("PUT", `add-user?accessKey=${name}`, { secretKey: secret, status: "enabled" }),
    statements.length > 0 &&
      root.admin("PUT", `add-canned-policy?name=${name}`, policy(...statements)),
  ]);
  await root.admin("POST", "idp/builtin/policy/attach", { user: name, policies: [name] });
  return { name, secret };
}

/** A browser session that ends with the test. */
export async function visit(t, browser, node, credentials) {
  const person = await Person.at(browser, node.console);
  t.after(async () => {
    await person.page.context().close();
    person.hasSeenNoFault();
  });
  await person.signIn(credentials);
  return person;
}

const NAVIGATION = ["Close", "Cancel", "Refresh", "Previous page", "Next page"];

/** Asserts that the page or dialog that shows `text` has exactly these buttons, and no error. */
export async function offers(person, text, buttons) {
  await person.sees(text);
  await person.page.locator(".loading").first().waitFor({ state: "detached" });
  const found = await person.page
    .locator("main, dialog[open]")
    .last()
    .getByRole("button")
    .evaluateAll((all) => all.map((one) => one.ariaLabel ?? one.textContent));
  assert.deepEqual(
    found.filter((name) => !NAVIGATION.includes(name)),
    buttons,
  );
  assert.deepEqual(await person.page.locator(".note.bad").allTextContents(), []);
}
