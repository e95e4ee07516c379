// The erasure sets of two pools are in different states at once. The tests run in order.

import assert from "node:assert/strict";
import { renameSync } from "node:fs";
import { after, afterEach, test } from "node:test";
import { Person, launch } from "./browser.js";
import { newFolder, startNode, until } from "./server.js";

const [folder, browser] = [newFolder(), await launch()];
let node = await startNode({ drives: [`${folder}/old{1...4}`, `${folder}/new{1...4}`] });
after(() => Promise.all([browser.close(), node.stop()]));

const person = await Person.at(browser, node.console);
afterEach(() => person.hasSeenNoFault());
await person.signIn();

const runbookOf = (drive) =>
  person
    .role("listitem")
    .filter({ hasText: `/${drive}` })
    .getByRole("link")
    .getAttribute("href");

test("a worker's erasure set has the same name as on the other pages", async () => {
  await person.open("workers");
  await person.press("healing");
  await person.sees("Erasure set 1 (pool 2)");
});

test("the banner also counts the sets whose state is not the worst", async () => {
  await until("both sets have the cluster records", () =>
    node.log.includes("replicated to all erasure sets"),
  );
  for (const drive of ["old4", "new1", "new2", "new3", "new4"])
    renameSync(`${folder}/${drive}`, `${folder}/unplugged-${drive}`);
  await person.open("drives");
  await person.sees("Erasure set 1 (pool 2) is unavailable: 0 of 4 drives online.");
  await person.sees("Other sets: 1 degraded.");
  await person.judge("partial-outage");
});

test("an offline drive links to the runbook for the state of its set", async () => {
  await person.role("region", "Erasure set 1 (pool 2)").getByText("Unavailable").waitFor();
  assert.equal(await runbookOf("old4"), "runbooks.html#degraded-set");
  assert.equal(await runbookOf("new1"), "runbooks.html#read-only-set");
});

test("the log explains a lost connection, and keeps its lines while the node is down", async () => {
  await person.open("log");
  await person.sees("read quorum lost");
  await node.stop();
  await person.sees("The connection to the node was lost.");
  await person.press("Resume");
  await person.sees("The server cannot be reached.");
  await person.sees("read quorum lost");
});

test("the capacity graph says why it is empty after a restart without a set", async () => {
  node = await node.restart("ready");
  await person.open("overview");
  await person.role("region", "Capacity").getByText("until every erasure set").waitFor();
});
