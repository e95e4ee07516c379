// The pages for tiers and sites, with a second deployment as the remote side.

import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { admin, configure, personWith, shows } from "./background.js";
import { Person, launch } from "./browser.js";
import { ROOT, freePort, newFolder, signIn, startNode, until } from "./server.js";

const env = { MINIO_KMS_SECRET_KEY: `main-key:${Buffer.alloc(32, 7).toString("base64")}` };
const [node, browser] = await Promise.all([startNode({ env }), launch()]);
after(() => Promise.all([browser.close(), node.stop()]));

const person = await Person.at(browser, node.console);
afterEach(() => person.hasSeenNoFault());
await person.signIn();

test("the master key is shown", async () => {
  await person.open("settings", { of: "master_key" });
  await shows(person.front, { Name: "main-key", State: "Decrypts the stored secrets" });
});

test("a tier is added, used, given new credentials, seen failing and deleted", async (t) => {
  const remote = { port: await freePort(), drives: [`${newFolder()}/drive`] };
  let cold = await startNode(remote);
  t.after(() => cold.stop());
  await cold.put("/archive");
  await person.follow("Tiers");
  await person.sees("No tiers");
  await person.press("Add tier");
  await person.fill({
    Name: "COLD",
    Endpoint: cold.url,
    Bucket: "archive",
    Prefix: "lake/",
    "Access key": ROOT.name,
    "Secret key": "wrong secret",
  });
  await person.press("Add");
  await person.sees("credentials must allow");
  await person.judge("tier-form");
  await person.submit("Add", { "Secret key": ROOT.secret });
  await person.sees("Online");

  await node.put("/lake");
  await node.put("/lake/old", "x".repeat(1 << 20));
  await node.put(
    "/lake?lifecycle",
    `<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>
      <Transition><Date>2020-01-01T00:00:00Z</Date><StorageClass>COLD</StorageClass></Transition>
    </Rule></LifecycleConfiguration>`,
  );
  await configure(node, "scanner speed=fastest");
  await shows(person.front, {
    Transitioned: "1",
    Queue: "0",
    "Upload rate": /KiB\/s/,
    Errors: "0",
  });
  await person.sees("1 MiB in 1 version");
  assert.match(await cold.get("/archive"), /<Key>lake\//);
  await person.press("Delete tier COLD");
  await person.press("Delete");
  await person.sees("The tier holds object versions");

  await cold.stop();
  cold = await startNode({ ...remote, env: { MINIO_ROOT_USER: "renamed" } });
  assert.equal(await (await signIn(node)).status("GET", "/lake/old"), 503);
  await person.open("tiers");
  await person.sees("Check failed");
  await person.sees(/Last error.*InvalidAccessKeyId/);
  await person.judge("tiers");
  await person.press("Change credentials of COLD");
  await person.submit("Save", { "Access key": "renamed", "Secret key": ROOT.secret });
  await person.sees("Online");
  assert.equal((await node.get("/lake/old")).length, 1 << 20);

  const viewer = await personWith(browser, node, "ListTier");
  await viewer.follow("Tiers");
  await viewer.sees("Online");
  assert.equal(await viewer.role("main").getByRole("button").count(), 0);
  await viewer.page.close();

  for (const path of ["/lake/old", "/lake"]) await node.s3("DELETE", path);
  await person.press("Delete tier COLD");
  await person.submit("Delete");
  assert.deepEqual(await admin(node, "GET", "tier"), []);
});

test("a site shows its sync state, a resync, and its backlog while it is offline", async (t) => {
  const paris = await startNode({ env: { ...env, MINIO_ROOT_USER: "paris-root" } });
  t.after(() => paris.stop());
  await person.open("sites");
  await person.sees("mc admin replicate add");
  const root = await signIn(node);
  await root.admin("PUT", "site-replication/add", [
    { name: "berlin", endpoints: node.url, accessKey: ROOT.name, secretKey: ROOT.secret },
    { name: "paris", endpoints: paris.url, accessKey: "paris-root", secretKey: ROOT.secret },
  ]);
  const { deploymentID } = (await admin(node, "GET", "site-replication/info")).sites[1];
  await root.admin("PUT", "site-replication/edit", {
    deploymentID,
    defaultbandwidth: { bandwidthLimitPerBucket: 200 << 20, set: true },
  });
  await node.put("/shared");
  await until(
    "the bucket replicates",
    async () => (await node.s3("GET", "/shared?replication")).ok,
  );
  await node.put("/shared/first", "x".repeat(2048));
  await person.open("sites");
  const [own, peer] = ["berlin", "paris"].map((name) => person.role("region", name));
  await shows(peer, {
    "Buckets and identities": "In sync",
    "Sent data": "2 KiB",
    "Limit per bucket": "200 MiB/s",
  });

  // Paris cannot accept a user with the name of its root.
  await root.admin("PUT", "add-user?accessKey=paris-root", {
    secretKey: "a user's secret",
    status: "enabled",
  });
  await person.press("Start resync");
  await person.submit("Start");
  await person.sees("Completed");
  await shows(peer, { Resent: "1 version" });
  await person.sees("User paris-root is missing at paris");

  await paris.stop();
  await node.put("/shared/second", "x".repeat(3072));
  await person.sees("Offline");
  await shows(own, { Queue: "1 change", "Queued data": "3 KiB", "Time left": "Not shrinking" });
  await shows(peer, { "Buckets and identities": "Unknown" });
  await person.sees(/Last error in sending objects.*bucket shared/);
  await person.sees("Last error in syncing metadata");
  await person.press("Start resync");
  await person.submit("Start");
  await person.sees("Running");
  await person.judge("sites");
  await person.press("Cancel resync");
  await person.sees(/^Cancelled/);
  const { aggregated } = await admin(node, "GET", `metrics?types=16&n=1&by-depID=${deploymentID}`);
  assert.equal(aggregated.siteResync.resyncStatus, "Canceled");
});
