// A cluster of two nodes goes through an outage and a drive replacement. The tests run in order.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdirSync, renameSync } from "node:fs";
import { after, afterEach, test } from "node:test";
import { Person, launch } from "./browser.js";
import { signIn, startCluster, until } from "./server.js";

const OBJECT_BYTES = 16 << 20;
const READER = { name: "reader", secret: "secret of the reader" };

const browser = await launch();
let [node, peer] = await startCluster();
after(() => Promise.all([browser.close(), node.stop(), peer.stop()]));

const root = await signIn(node);
await root.admin("PUT", "add-user?accessKey=reader", {
  secretKey: READER.secret,
  status: "enabled",
});
await node.put("/data");
const person = await Person.at(browser, node.console);
afterEach(() => person.hasSeenNoFault());
await person.signIn();

const banner = (of) => of.page.getByRole("region", { name: "Cluster health" });
const driveTile = (name) => person.role("listitem").filter({ hasText: name });
const samples = async () => (await (await root.call("GET", "figures?seconds=900")).json()).samples;
const pathOf = (number) => new URL(node.drives[number - 1]).pathname;

async function sampleWhere(what, holds) {
  let sample;
  await until(what, async () => (sample = (await samples()).at(-1)) && holds(sample));
  return sample;
}

let beforeOutage;

test("the graphs count requests that went to the other node", async () => {
  await sampleWhere("both nodes report", (sample) => !sample.missingNodes);
  await peer.put("/data/object", randomBytes(OBJECT_BYTES));
  beforeOutage = await sampleWhere(
    "the upload is counted",
    (sample) => sample.receivedBytes >= OBJECT_BYTES && sample.usedBytes >= 2 * OBJECT_BYTES,
  );
  assert(beforeOutage.receivedBytes < 2 * OBJECT_BYTES);
  await person.open("overview");
  await person.sees("On all nodes");
  await banner(person).locator(".note").waitFor({ state: "detached" });
});

test("used capacity and past load stay when a node goes offline", async () => {
  await peer.stop();
  await banner(person).getByText("(pool 1) is read-only: 2 of 4 drives online").waitFor();
  const noticedMs = Date.now();
  const sample = await sampleWhere("the outage is sampled", ({ atMs }) => atMs > noticedMs);
  assert(sample.usedBytes >= 0.9 * beforeOutage.usedBytes, JSON.stringify([beforeOutage, sample]));
  assert(sample.receivedBytes >= OBJECT_BYTES);
  await person.sees("estimated for 2 offline drives");
  await person.sees("1 node is not reporting");
  const tile = person.page.locator(".tile", { hasText: "Capacity in use" }).locator("progress");
  assert((await tile.evaluate((bar) => bar.value)) >= 0.9 * beforeOutage.usedBytes);
  await person.judge("outage");
});

test("every page has the banner, which leads to the runbook", async () => {
  for (const link of await person.role("navigation", "Main").getByRole("link").all()) {
    await link.click();
    await link.and(person.page.locator("[aria-current]")).waitFor();
    await banner(person).getByText("Writes and deletes fail").waitFor();
  }
  const opened = person.page.context().waitForEvent("page");
  await person.follow("Open the runbook");
  const tab = new Person(await opened, person.url);
  await tab.role("heading", "An erasure set is read-only").waitFor();
  await tab.judge("runbook");
  await tab.follow("Replace a drive");
  await tab.role("heading", "Replace a block device").waitFor();
  const deadLinks = await tab.page.evaluate(() =>
    [...document.querySelectorAll("main a")]
      .map((link) => link.hash.slice(1))
      .filter((id) => !document.getElementById(id)),
  );
  assert.deepEqual(deadLinks, []);
  tab.hasSeenNoFault();
  await tab.page.close();
});

test("the sign-in page and a user without rights see the state, but no drives", async () => {
  const reader = await Person.at(browser, node.console);
  await reader.sees("An erasure set is read-only.");
  await reader.judge("outage-sign-in");
  await reader.signIn(READER);
  await reader.open("drives");
  await reader.sees("It needs the permission admin:ServerInfo.");
  await reader.sees("An erasure set is read-only.");
  assert.deepEqual(await banner(reader).getByRole("link").allTextContents(), ["Open the runbook"]);
  reader.hasSeenNoFault();
  await reader.page.close();
});

test("an empty drive of another node says what it waits for, and its command works", async () => {
  await person.open("drives");
  await driveTile("drive4").getByText("its node is offline").waitFor();
  renameSync(pathOf(4), `${pathOf(4)}.old`);
  mkdirSync(pathOf(4));
  peer = await peer.restart();
  await driveTile("drive4").getByText("If nothing is mounted there within 10 minutes").waitFor();
  await banner(person).getByText("is degraded: 3 of 4 drives online").waitFor();
  await person.judge("empty-drive");
  const command = await driveTile("drive4").getByRole("textbox").inputValue();
  execFileSync("sh", ["-c", `basalt() { "$SERVER" "$@"; }; ${command}`]);
  await driveTile("drive4").getByText("Online", { exact: true }).waitFor();
  await banner(person)
    .getByRole("link", { name: "Open the runbook" })
    .waitFor({ state: "detached" });
  const received = (await samples()).map((sample) => sample.receivedBytes);
  assert.deepEqual(
    received,
    received.toSorted((one, other) => one - other),
  );
});

test("the banner reports an unavailable set, and then a node that does not respond", async () => {
  await peer.stop();
  renameSync(pathOf(2), `${pathOf(2)}.old`);
  await banner(person).getByText("is unavailable: 1 of 4 drives online").waitFor();
  await node.stop();
  await person.sees("This node does not respond.");
});
