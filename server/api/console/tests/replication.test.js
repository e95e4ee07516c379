// Bucket replication between real deployments, set up and watched in the console.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import {
  CONFIRMED,
  makeVersioned,
  needsConfirmation,
  seesIn,
  setUp,
  texts,
} from "./bucket-settings.js";
import { review, save } from "./lifecycle-rules.js";
import { allow, visit } from "./limited-users.js";
import { ROOT, startNode, until } from "./server.js";

const [{ node, root, browser, person, userWith }, remote] = await Promise.all([
  setUp({ MINIO_SCANNER_SPEED: "fastest" }),
  startNode(),
]);
after(() => remote.stop());

const open = (bucket, user = person) => user.open("buckets", { bucket, settings: "replication" });
const targets = async (bucket) =>
  JSON.parse(await node.get(`/minio/admin/v3/list-remote-targets?bucket=${bucket}`));
const login = (server, bucket) => ({
  Endpoint: server.url,
  "Remote bucket": bucket,
  "Access key": ROOT.name,
  "Secret key": ROOT.secret,
});

async function isRejected(values, reason) {
  await person.fill(values);
  await person.press("Save");
  await person.role("alert").getByText(reason).waitFor();
}

async function beginRule(bucket, server = remote) {
  await Promise.all([makeVersioned(node, bucket), makeVersioned(server, bucket)]);
  await open(bucket);
  await person.press("Add rule");
  await person.fill({ "Rule ID": "backup", ...login(server, bucket) });
}

test("a rule and its target are added together, edited and removed", async () => {
  await beginRule("lake");
  await node.put("/lake/raw/existing", "content");
  await isRejected({ Endpoint: `${remote.url}/lake` }, "The endpoint must be");
  await isRejected({ Endpoint: remote.url, "Secret key": "a wrong secret" }, /signature/i);
  await person.front.getByText("Connection options").click();
  await person.judge("replication-form");
  await person.choose("Storage class", "STANDARD");
  await person.submit("Save", {
    "Secret key": ROOT.secret,
    Prefix: "raw/",
    "Permanent deletes": false,
    "Bandwidth per second": "20",
    "Health check interval in seconds": "7",
  });
  await until(
    "the object is replicated",
    async () => (await remote.s3("HEAD", "/lake/raw/existing")).ok,
  );
  await seesIn(person, "Replication status", "1 version, 7 B");

  await person.press(`Edit ${remote.url}/lake`);
  await isRejected({ "Access key": "another" }, "Enter the secret key");
  await person.submit("Save", {
    "Access key": ROOT.name,
    "Synchronous: writes wait for the target": true,
  });
  const [target] = await targets("lake");
  assert.deepEqual(
    [target.replicationSync, target.bandwidthlimit, target.healthCheckDuration],
    [true, 20 << 20, 7e9],
  );
  await node.put("/lake?replication-reset");
  for (const text of ["20 MiB/s", /^Online$/, "Completed · started"])
    await seesIn(person, "Targets", text);

  const stored = await node.get("/lake?replication");
  assert.match(stored, /<Prefix>raw\/<.*STANDARD.*<DeleteReplication><Status>Disabled/);
  await person.press("Edit backup");
  await person.submit("Save", { Enabled: false });
  assert.equal(await node.get("/lake?replication"), stored.replace("Enabled", "Disabled"));
  await seesIn(person, "Replication rules", "Disabled");
  await person.press("Delete backup");
  await person.submit("Delete");
  await person.sees("No rules");
  assert.deepEqual(await targets("lake"), []);
});

test("a rejected rule leaves no target behind, and an unused target can be removed", async () => {
  await beginRule("twice");
  await person.submit("Save");
  await makeVersioned(remote, "second");
  await person.role("button", "Edit backup").waitFor();
  await person.press("Add rule");
  await person.choose("Target", "New target");
  await isRejected(login(remote, "twice"), "This target exists already");
  await isRejected({ "Remote bucket": "second", Priority: "1" }, "Two rules have the priority 1");
  assert.equal((await targets("twice")).length, 1);
  await person.submit("Save", { Priority: "2" });
  await person.press("Delete backup");
  await person.submit("Delete");
  await person.press(`Delete ${remote.url}/twice`);
  await person.submit("Delete");
  assert.deepEqual(
    (await targets("twice")).map((one) => one.targetbucket),
    ["second"],
  );
});

test("a target moves to another address, and a pending version becomes a replica there", async (t) => {
  const former = await startNode();
  t.after(() => former.stop());
  await beginRule("moved", former);
  // At this rate, the version stays pending for hours.
  await person.front.getByText("Connection options").click();
  await person.choose("Bandwidth per second, unit", "KiB");
  await person.submit("Save", { "Bandwidth per second": "1" });
  await node.put("/moved/video", Buffer.alloc(8 << 20));
  await person.open("buckets", { bucket: "moved", key: "video" });
  await person.sees("Replication pending");
  await person.open("buckets");
  assert.doesNotMatch(await person.role("row", /moved/).innerText(), /Replicated/);

  await makeVersioned(remote, "moved");
  await open("moved");
  await person.press(`Edit ${former.url}/moved`);
  await isRejected({ Endpoint: remote.url, "Bandwidth per second": "" }, "Enter the secret key");
  await person.submit("Save", { "Secret key": ROOT.secret });
  await former.stop();
  await until("the replica arrives", async () => (await remote.s3("HEAD", "/moved/video")).ok);
  const there = await visit(t, browser, remote);
  await there.open("buckets", { bucket: "moved", key: "video" });
  assert.equal(await there.role("list", "Status").innerText(), "Replica");
});

test("a rule changes its target after confirmation", async () => {
  await beginRule("switch");
  await person.submit("Save", { Prefix: "a/" });
  await makeVersioned(remote, "other");
  await person.role("button", "Edit backup").waitFor();
  await person.press("Add rule");
  await person.choose("Target", "New target");
  await person.submit("Save", { ...login(remote, "other"), Prefix: "b/" });
  await node.put("/switch/a/existing", "content");
  await seesIn(person, "Targets", `${remote.url}/other`);
  await person.press("Edit backup");
  await person.choose("Target", `${remote.url}/other`);
  await needsConfirmation(person, "Save");
  await person.submit("Save", CONFIRMED);
  await until("the replica arrives", async () => (await remote.s3("HEAD", "/other/a/existing")).ok);
  await seesIn(person, "Targets", "Unused");
});

test("a target that rejects transfers shows the error", async () => {
  await beginRule("rejecting");
  await person.submit("Save");
  const quota = JSON.stringify({ size: 1, quotatype: "hard" });
  await remote.put("/minio/admin/v3/set-bucket-quota?bucket=rejecting", quota);
  await node.put("/rejecting/report.csv", "content");
  for (const text of [/^Failing$/, /quota/i]) await seesIn(person, "Targets", text);
});

test("an offline target shows its backlog, which also blocks lifecycle deletions", async (t) => {
  const failing = await startNode();
  t.after(() => failing.stop());
  await beginRule("outage", failing);
  await person.submit("Save", { "Existing objects": false });
  await failing.stop();
  for (const text of ["first", "second"]) await node.put("/outage/report.csv", text);
  await seesIn(person, "Targets", "Offline since");
  await seesIn(person, "Replication rules", "Target offline");
  await seesIn(person, "Replication status", "2 changes");
  await seesIn(person, "Replication status", /[1-9]\d* in total/);
  await person.judge("replication");
  await person.press("Show backlog");
  await person.sees("report.csv");
  await person.sees("Failed");
  await person.judge("replication-backlog");
  await person.press("Close");

  const auditor = await userWith("auditor", allow(["s3:Get*", "s3:List*"]));
  await open("outage", auditor);
  await auditor.sees("2 changes");
  await seesIn(auditor, "Replication rules", (await targets("outage"))[0].arn);
  assert.equal(await auditor.page.locator("main").locator("button, [role=alert]").count(), 0);

  await person.follow("Lifecycle");
  await person.role("heading", "Lifecycle rules").waitFor();
  await person.press("Add rule");
  await person.fill({ "Expire current versions": true });
  await person.choose("When", "From a date");
  const rows = await review(person, {
    Date: "2020-01-01",
    "Delete noncurrent versions": true,
    "Noncurrent versions to keep": "1",
  });
  assert.deepEqual(
    rows.map(({ effect, when }) => [effect, when]),
    [
      ["Gets a delete marker", "Now"],
      ["Deleted permanently", "Blocked"],
    ],
  );
  await save(person);
  await until(
    "the object expires",
    async () => (await node.s3("HEAD", "/outage/report.csv")).status === 404,
  );
  assert.equal(texts(await node.get("/outage?versions"), "Version").length, 2);
});

test("the rules of site replication are read-only", async (t) => {
  const site = await startNode();
  t.after(() => site.stop());
  await node.put("/everywhere");
  const sites = Object.entries({ berlin: node, paris: site }).map(([name, { url }]) => ({
    name,
    endpoints: url,
    accessKey: ROOT.name,
    secretKey: ROOT.secret,
  }));
  await root.admin("PUT", "site-replication/add", sites);
  await until(
    "the bucket has its rule",
    async () => (await node.s3("GET", "/everywhere?replication")).ok,
  );
  await open("everywhere");
  await person.sees("Site replication manages");
  await seesIn(person, "Targets", `${site.url}/everywhere`);
  assert.deepEqual(await person.page.locator("main button").allTextContents(), ["Show backlog"]);
});
