// The list of buckets during an outage, when the server can count only part of their contents.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { launch } from "./browser.js";
import { visit } from "./limited-users.js";
import { freePort, newFolder, startNode, until } from "./server.js";

// Two pools, each on its own node.
const [folder, ports] = [newFolder(), [await freePort(), await freePort()]];
const drives = ports.map((port) => `http://127.0.0.1:${port}${folder}/${port}-{1...2}`);
const [browser, node, other] = await Promise.all([
  launch(),
  ...ports.map((port) => startNode({ port, drives, env: { BASALT_CONFIRM: "pools" } })),
]);
after(() => Promise.all([browser.close(), node.stop(), other.stop()]));

test("usage that lacks an erasure set is unknown instead of too small", async (t) => {
  await node.put("/lake");
  await node.put("/lake/table", "rows");
  const person = await visit(t, browser, node);
  await other.stop();
  await until(
    "the usage is incomplete",
    async () => JSON.parse(await node.get("/minio/admin/v3/accountinfo")).UsageIncomplete,
  );
  await person.open("buckets");
  assert.match(await person.role("row", /lake/).innerText(), /Unknown\s+Unknown/);
  await person.sees("1 bucket · usage unknown");
});
