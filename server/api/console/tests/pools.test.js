// Rebalancing, decommissioning, lost objects and the conversion from MinIO, on real drives.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readdirSync, renameSync, rmSync, truncateSync } from "node:fs";
import { after, test } from "node:test";
import { admin, shows } from "./background.js";
import { Person, launch } from "./browser.js";
import { freePort, newFolder, startNode } from "./server.js";

const browser = await launch();
after(() => browser.close());

async function visit(t, node, path) {
  const person = await Person.at(browser, node.console);
  t.after(() => person.page.close());
  await person.signIn();
  await person.open(path);
  return person;
}

test("rebalancing is paused and resumed, and a decommission is followed to its end", async (t) => {
  const [folder, port, consolePort] = [newFolder(), await freePort(), await freePort()];
  const drives = [`${folder}/old{1...4}`, `${folder}/new{1...4}`];
  let node = await startNode({ port, consolePort, drives: [drives[0]] });
  t.after(() => node.stop());
  await node.put("/data");
  for (let key = 0; key < 24; key++) await node.put(`/data/${key}`, "x".repeat(1 << 18));
  await node.stop();
  for (const drive of [1, 2, 3, 4]) mkdirSync(`${folder}/new${drive}`);
  // A move cannot finish while a drive of the old pool is missing.
  renameSync(`${folder}/old4`, `${folder}/unplugged`);
  node = await startNode({ port, consolePort, drives });

  const person = await visit(t, node, "pools");
  const status = async () => (await admin(node, "GET", "rebalance/status")).pools[0].status;
  const pool = person.role("group", "Pool 1");
  await shows(pool, { "Drives online": "3 of 4", "Raw capacity": /iB$/ });
  await shows(person.role("region", "Rebalancing"), { "Keys moved": /^[1-9]/, Rate: /B\/s$/ });
  await person.sees("Moves wait for the offline drives");
  await person.press("Pause rebalancing");
  await person.sees(/^Paused/);
  assert.equal(await status(), "Stopped");
  await person.press("Resume rebalancing");
  await person.sees(/^Running/);
  assert.equal(await status(), "Started");
  await pool.getByText("Decommission pool 1").click();
  await person.sees(`mc admin decommission start ALIAS '${drives[0]}'`);
  await person.judge("rebalance");

  await admin(node, "POST", `pools/decommission?pool=${encodeURIComponent(drives[0])}`);
  await person.sees("mc admin decommission cancel");
  await shows(pool, { "Time left": "Unknown" });
  assert.equal(await person.role("button", "Pause rebalancing").count(), 0);
  await person.judge("decommission");
  await node.stop();
  rmSync(`${folder}/old4`, { recursive: true, force: true });
  renameSync(`${folder}/unplugged`, `${folder}/old4`);
  node = await startNode({ port, consolePort, drives });
  await person.sees(/MiB have moved. Remove the pool from the command line/);
  assert((await admin(node, "GET", "pools/list"))[0].decommissionInfo.complete);
  await person.sees(/^Completed/);
  assert.equal(await person.role("region", "Rebalancing").getByText("0 B").count(), 0);
  await person.follow("Healing");
  await person.sees("4 of 4 drives online");
  person.hasSeenNoFault();
});

test("an object that has lost more shards than its parity is listed as unrecoverable", async (t) => {
  const folder = newFolder();
  const drives = [`${folder}/drive{1...4}`];
  // A write skips a slow drive. With EC:1, the object would survive the loss of that drive and another.
  let node = await startNode({ drives, env: { MINIO_STORAGE_CLASS_RRS: "EC:0" } });
  t.after(() => node.stop());
  await node.put("/data");
  await node.put("/data/safe", "x".repeat(1 << 20));
  await node.put("/data/%3Cb%3Elost", "x".repeat(1 << 20), {
    "x-amz-storage-class": "REDUCED_REDUNDANCY",
  });
  await node.stop();
  for (const drive of [`${folder}/drive3`, `${folder}/drive4`]) {
    rmSync(drive, { recursive: true });
    mkdirSync(drive);
    execFileSync(process.env.SERVER, ["replace", drive]);
  }
  node = await startNode({ drives });

  const person = await visit(t, node, "buckets");
  await person.follow("Show healing");
  await person.sees("4 of 4 drives online, 0 being rebuilt");
  await person.sees("If this lasts, scan for unrecoverable objects");
  await person.fill({ Bucket: "absent" });
  await person.press("Scan");
  await person.sees("does not exist");
  await person.fill({ Bucket: "" });
  await person.choose("State", "Unrecoverable");
  await person.press("Scan");
  await person.sees("Scan complete: 1 found in 2 versions");
  await person.sees("data/<b>lost");
  await person.judge("unrecoverable");
  await person.choose("State", "Unavailable");
  await person.press("Scan");
  await person.sees("Scan complete: 0 found");

  await person.choose("State", "Any");
  await person.press("Scan");
  await person.follow("data/<b>lost");
  await person.page.getByRole("dialog", { name: "<b>lost" }).waitFor();
  person.hasSeenNoFault();
});

const IMAGES = process.env.BASALT_MINIO_IMAGES;

test(
  "a conversion keeps its limit when it is resumed, and lists its skipped keys",
  { skip: !IMAGES && "set BASALT_MINIO_IMAGES" },
  async (t) => {
    const folder = newFolder();
    execFileSync("tar", [
      "-C",
      folder,
      "--zstd",
      "--no-same-owner",
      "-xf",
      `${IMAGES}/single.tar.zst`,
    ]);
    const damaged = `${folder}/data/d1/plain/size/1048577`;
    const part = readdirSync(damaged, { recursive: true }).find((name) => name.endsWith("part.1"));
    truncateSync(`${damaged}/${part}`, 100);
    const node = await startNode({
      drives: [`${folder}/data/d1`],
      env: { BASALT_CONFIRM: "minio" },
    });
    t.after(() => node.stop());

    const person = await visit(t, node, "pools");
    const [card, status] = [
      person.role("region", "Conversion from MinIO"),
      () => admin(node, "GET", "takeover/status"),
    ];
    await person.sees(/basalt minio convert start http/);
    await admin(node, "POST", "takeover/convert?bytes-per-second=204800");
    await shows(card, { Limit: "200 KiB/s", "Time left": /\d (s|min)$/ });
    await person.press("Pause conversion");
    await person.sees(/^Paused/);
    assert((await status()).isPaused);
    await person.press("Resume conversion");
    await person.sees(/^Converting/);
    const { isPaused, limitBytesPerSecond } = await status();
    assert.deepEqual([isPaused, limitBytesPerSecond], [false, 204800]);
    await person.judge("conversion");

    await admin(node, "POST", "takeover/convert");
    await person.sees(/^Finished/);
    await person.press("Show skipped keys");
    await person.sees("plain/size/1048577");
    await person.judge("kept-keys");
    person.hasSeenNoFault();
  },
);
