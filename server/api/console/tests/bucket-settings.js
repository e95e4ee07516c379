// What the tests of bucket settings share: a signed-in person, users with policies, and locators.

import assert from "node:assert/strict";
import { after, afterEach } from "node:test";
import { Person, launch } from "./browser.js";
import { createUser } from "./limited-users.js";
import { signIn, startNode } from "./server.js";

export const CONFIRMED = { "I understand that this cannot be undone": true };

export const element = (name, ...content) => `<${name}>${content.join("")}</${name}>`;
export const texts = (document, name) =>
  document.match(new RegExp(`(?<=<${name}>).*?(?=</${name}>)`, "g")) ?? [];
export const versioning = (status, ...more) =>
  element("VersioningConfiguration", element("Status", status), ...more);

export async function makeVersioned(node, bucket) {
  await node.put(`/${bucket}`);
  await node.put(`/${bucket}?versioning`, versioning("Enabled"));
}

export const seesIn = (person, card, text) =>
  person.role("region", card).getByText(text).first().waitFor();

/** Presses the button, which must not submit the form while the confirmation is missing. */
export async function needsConfirmation(person, verb) {
  await person.press(verb);
  assert(
    await person.field(Object.keys(CONFIRMED)[0]).evaluate((box) => box.matches(":invalid:focus")),
  );
}

export async function setUp(env) {
  const [node, browser] = await Promise.all([startNode({ env }), launch()]);
  after(() => Promise.all([browser.close(), node.stop()]));
  const people = [];
  afterEach(() => people.forEach((person) => person.hasSeenNoFault()));
  const root = await signIn(node);
  const visit = async (credentials) => {
    const person = await Person.at(browser, node.console);
    people.push(person);
    await person.signIn(credentials);
    return person;
  };
  const userWith = async (...user) => visit(await createUser(root, ...user));
  return { node, root, browser, userWith, person: await visit() };
}
