// Lock, encryption, expiry, tier and replication of objects, on a node with a real remote.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { after, afterEach, test } from "node:test";
import { Person, launch } from "./browser.js";
import { driveWithCustomerKeyObject } from "./customer-key.js";
import {
  CONFIRM,
  FAR,
  HOLD,
  MODE,
  UNTIL,
  WITH_LOCK,
  configure,
  dropFiles,
  statusRow,
  uploadText,
} from "./object-steps.js";
import { ROOT, newFolder, signIn, startNode, until } from "./server.js";

const SSE = "x-amz-server-side-encryption";
const BYPASS = "Bypass governance retention";

const env = {
  MINIO_KMS_SECRET_KEY: `master:${randomBytes(32).toString("base64")}`,
  MINIO_SCANNER_SPEED: "fastest",
};
const drives = [await driveWithCustomerKeyObject("private", "diary.txt", "dear diary", env)];
// The remote has no master key, so it rejects encrypted replicas.
const [node, remote, browser] = await Promise.all([
  startNode({ env, drives }),
  startNode(),
  launch(),
]);
after(() => Promise.all([browser.close(), node.stop(), remote.stop()]));

const [root, person] = await Promise.all([signIn(node), Person.at(browser, node.console)]);
afterEach(() => person.hasSeenNoFault());
await person.signIn();
await node.put("/vault", undefined, WITH_LOCK);

const open = (bucket, key, tab = "Details") => person.open("buckets", { bucket, key, tab });
const header = async (path, name) => (await node.s3("HEAD", path)).headers.get(name);
const setLifecycle = (bucket, id, action) =>
  configure(
    node,
    `/${bucket}?lifecycle`,
    `<LifecycleConfiguration><Rule><ID>${id}</ID><Status>Enabled</Status><Filter/>${action}</Rule></LifecycleConfiguration>`,
  );

/** The form does not submit until the box is ticked. */
async function confirm(verb, box = CONFIRM) {
  await person.press(verb);
  await person.field(box).and(person.page.locator(":invalid:focus")).waitFor();
  await person.submit(verb, { [box]: true });
}

test("a locked, encrypted, expiring object with failed replication shows all of that", async () => {
  for (const one of [node, remote]) await one.put("/records", undefined, WITH_LOCK);
  const target = await root.admin("PUT", "set-remote-target?bucket=records", {
    type: "replication",
    endpoint: new URL(remote.url).host,
    targetbucket: "records",
    credentials: { accessKey: ROOT.name, secretKey: ROOT.secret },
  });
  await configure(
    node,
    "/records?replication",
    `<ReplicationConfiguration><Rule><Status>Enabled</Status><Priority>1</Priority><Filter/>
      <DeleteMarkerReplication><Status>Disabled</Status></DeleteMarkerReplication>
      <Destination><Bucket>${await target.json()}</Bucket></Destination>
    </Rule></ReplicationConfiguration>`,
  );
  await setLifecycle(
    "records",
    "année",
    "<Expiration><Date>2080-06-15T00:00:00Z</Date></Expiration>",
  );
  const path = "/records/deed.txt";
  const reaches = (status) =>
    until(status, async () => (await header(path, "x-amz-replication-status")) === status);
  await node.put(path, "draft");
  await reaches("COMPLETED");
  await node.put(path, "signed", {
    [MODE]: "COMPLIANCE",
    [UNTIL]: FAR,
    [HOLD]: "ON",
    [SSE]: "aws:kms",
  });
  await reaches("FAILED");

  const everything =
    /^Replication failed\nCompliance retention until \d+ Jun 2090.*\nLegal hold\nEncrypted with SSE-KMS\nExpires \d+ Jun 2080.*$/;
  await person.open("buckets", { bucket: "records" });
  await person.follow("deed.txt");
  assert.match(await person.role("list", "Status").innerText(), everything);
  await person.follow("Details");
  for (const text of [
    "by rule année",
    "Key: master",
    "Expiry adds a delete marker. This version remains while it is locked or awaits replication",
    "Check the target",
  ])
    await person.sees(text);
  await person.judge("object-status");
  await person.follow("Versions");
  const versions = person.role("group", "Versions").getByRole("list");
  assert.match(await versions.first().innerText(), everything);
  assert.equal(await versions.last().innerText(), "Replicated");
  await person.judge("object-versions");
  await person.press(/Delete version/);
  await person.sees("not even root");
  await person.sees("Lift the hold");
  assert.equal(await person.role("button", "Delete").count(), 0);
  await open("records", "deed.txt");
  await person.follow("Lifecycle rules");
  await person.page.locator("dialog").waitFor({ state: "detached" });
  await person.sees("année");
});

test("noncurrent versions show when they expire, and by which rule", async () => {
  await node.put("/drafts", undefined, WITH_LOCK);
  const limits =
    "<NoncurrentDays>30</NoncurrentDays><NewerNoncurrentVersions>1</NewerNoncurrentVersions>";
  await setLifecycle(
    "drafts",
    "prune",
    `<NoncurrentVersionExpiration>${limits}</NoncurrentVersionExpiration>`,
  );
  for (const text of ["oldest", "kept"]) await node.put("/drafts/essay", text);
  const due = new Date(await header("/drafts/essay", "last-modified"));
  due.setUTCHours(31 * 24, 0, 0, 0);
  // Node and Chromium may abbreviate a month differently.
  const day = await person.page.evaluate(
    (date) => date.toLocaleDateString("en-GB", { dateStyle: "medium" }),
    due,
  );
  await node.put("/drafts/essay", "current");
  await open("drafts", "essay", "Versions");
  await person.role("row").last().getByText(`Expires ${day}`).waitFor();
  assert.equal(await person.front.getByText("Expires").count(), 1);
  await person.role("row").last().getByRole("link").click();
  await person.sees("oldest");
  await person.follow("Details");
  assert.match(await statusRow(person, "Expiry").innerText(), new RegExp(`^${day}.*by rule prune`));
});

test("governance retention is weakened only by a bypass, and compliance is only extended", async () => {
  const path = "/vault/contract";
  await node.put(path, "text", { [MODE]: "GOVERNANCE", [UNTIL]: FAR });
  const edit = async (shown) => {
    await statusRow(person, "Retention").getByText(shown).waitFor();
    await person.press("Edit retention");
  };
  await open("vault", "contract");
  await edit("2090");
  await person.submit("Save");
  assert.equal(await header(path, UNTIL), FAR);
  await edit("2090");
  await person.fill({ "Retain until": "2085-06-15T12:00" });
  await confirm("Save", BYPASS);
  assert.match(await header(path, UNTIL), /^2085/);
  await edit("2085");
  await person.choose("Mode", "No retention");
  await confirm("Save", BYPASS);
  assert.equal(await header(path, MODE), null);
  await edit("None");
  await person.choose("Mode", "Compliance");
  await person.fill({ "Retain until": "2086-06-15T12:00" });
  await person.judge("object-retention");
  await confirm("Save");
  assert.equal(await header(path, MODE), "COMPLIANCE");
  await edit("2086");
  await person.fill({ "Retain until": "2084-06-15T12:00", [CONFIRM]: true });
  assert.equal(await person.field("Mode").count(), 0);
  await person.press("Save");
  await person.sees("Choose a date after");
  await person.fill({ "Retain until": "2087-06-15T12:00" });
  await confirm("Save");
  assert.equal(await header(path, UNTIL), new Date("2087-06-15T12:00").toISOString());
});

test("a lock applies to the version that was shown, and a concurrent change is noticed", async () => {
  await node.put("/vault/memo", "shown");
  const versionId = await header("/vault/memo", "x-amz-version-id");
  const shown = `/vault/memo?versionId=${versionId}`;
  await open("vault", "memo");
  await person.press("Edit legal hold");
  await node.put("/vault/memo", "newer");
  await person.choose("Status", "On");
  await person.submit("Save");
  assert.deepEqual([await header(shown, HOLD), await header("/vault/memo", HOLD)], ["ON", null]);

  await person.open("buckets", { bucket: "vault", key: "memo", versionId, tab: "Details" });
  await person.press("Edit retention");
  await configure(
    node,
    `${shown}&retention`,
    `<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>${FAR}</RetainUntilDate></Retention>`,
  );
  await person.fill({ "Retain until": "2095-06-15T12:00" });
  await person.press("Save");
  await person.sees("has changed since you opened it");
  assert.equal(await header(shown, UNTIL), FAR);
  await person.press("Cancel");
  await person.press("Edit legal hold");
  await person.choose("Status", "Off");
  await person.submit("Save");
  await person.press("Delete");
  await person.fill({ [BYPASS]: true });
  await confirm("Delete");
  assert.equal((await node.s3("HEAD", shown)).status, 404);
  assert.equal(await node.get("/vault/memo"), "newer");
});

test("changing encryption and class keeps the stored headers, which are all shown", async () => {
  const stored = {
    "cache-control": "max-age=9",
    "content-disposition": "inline",
    "content-encoding": "identity",
    "content-language": "nb",
    "content-type": "text/markdown",
    expires: "Thu, 15 Jun 2090 12:00:30 GMT",
    "x-amz-website-redirect-location": "/moved",
    "x-amz-meta-team": "design",
  };
  const path = "/plain/page";
  await node.put("/plain");
  await node.put(path, "content", stored);
  await open("plain", "page");
  for (const [row, field, name, value, shown] of [
    ["Encryption", "Type", SSE, "aws:kms", "SSE-KMS"],
    ["Encryption", "Type", SSE, "AES256", "SSE-S3"],
    ["Storage class", "Class", "x-amz-storage-class", "REDUCED_REDUNDANCY", "REDUCED"],
    ["Encryption", "Type", SSE, "", "None"],
  ]) {
    await person.press(`Edit ${row.toLowerCase()}`);
    await person.field(field).selectOption(value);
    await person.submit("Save");
    assert.equal(await header(path, name), value || null);
    await statusRow(person, row).getByText(shown).waitFor();
  }
  for (const [name, value] of Object.entries(stored)) {
    assert.equal(await header(path, name), value);
    assert.equal(await statusRow(person, name.replace("x-amz-meta-", "")).innerText(), value);
  }
  await person.edit("Metadata");
  await node.put(path, "content", { "x-amz-meta-team": "legal" });
  await person.press("Save");
  await person.sees("has changed since you opened it");
  assert.equal(await header(path, "x-amz-meta-team"), "legal");
  await person.press("Cancel");
  await person.press("Delete");
  await person.sees("Deleting is permanent");
});

test("every write that gets a compliance retention is confirmed", async () => {
  await node.put("/ledgers", undefined, WITH_LOCK);
  await person.open("buckets", { bucket: "ledgers" });
  await person.sees("Nothing here yet");
  await configure(
    node,
    "/ledgers?object-lock",
    `<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>
      <Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Years>7</Years></DefaultRetention></Rule>
    </ObjectLockConfiguration>`,
  );
  await uploadText(person, "mistake.txt");
  await person.sees("can delete the uploaded files for 7 years");
  await person.press("Cancel");
  await person.press("New folder");
  await person.sees("for 7 years");
  await person.press("Cancel");
  await person.page.locator("dialog").waitFor({ state: "detached" });
  const folder = `${newFolder()}/2031`;
  mkdirSync(folder);
  writeFileSync(`${folder}/q1`, "sums");
  assert(await dropFiles(person, [folder]));
  await confirm("Upload");
  await person.sees("1 of 1 file uploaded");
  assert.deepEqual((await node.get("/ledgers")).match(/(?<=<Key>)[^<]*/g), ["2031/q1"]);

  const end = await header("/ledgers/2031/q1", UNTIL);
  await open("ledgers", "2031/q1");
  await person.press("Edit encryption");
  await person.choose("Type", "SSE-S3");
  await person.fill({ "Give the copy the same retention": false });
  await person.sees("can delete the copy for 7 years");
  await person.fill({ "Give the copy the same retention": true });
  await person.judge("object-copy");
  await confirm("Save");
  assert.equal(await header("/ledgers/2031/q1", SSE), "AES256");
  assert.equal(await header("/ledgers/2031/q1", UNTIL), end);
});

test("an SSE-C object is described and locked without its key", async () => {
  await open("private", "diary.txt", "Preview");
  for (const text of ["Encrypted with SSE-C", "10 B ·", "customer-provided key"])
    await person.sees(text);
  assert.equal(await person.role("link", "Download").count(), 0);
  await person.judge("object-sse-c");
  await person.follow("Details");
  assert.match(await statusRow(person, "Expiry").innerText(), /^Unknown/);
  await person.press("Edit legal hold");
  await person.choose("Status", "On");
  await person.submit("Save");
  assert.match(await node.get("/private/diary.txt?legal-hold"), />ON</);
  assert.equal(await person.role("alert").count(), 0);
});

test("an object on a tier is restored, for some days or permanently", async () => {
  await Promise.all([remote.put("/cold"), node.put("/archive")]);
  const MinIO = {
    Endpoint: remote.url,
    AccessKey: ROOT.name,
    SecretKey: ROOT.secret,
    Bucket: "cold",
  };
  await root.admin("PUT", "tier", { Version: "v1", Type: "minio", Name: "COLD", MinIO });
  await setLifecycle(
    "archive",
    "cool",
    "<Transition><Days>0</Days><StorageClass>COLD</StorageClass></Transition>",
  );
  for (const path of ["/archive/first", "/archive/second"]) {
    await node.put(path, "old");
    await until(
      "it is on the tier",
      async () => (await header(path, "x-amz-storage-class")) === "COLD",
    );
  }
  await node.s3("DELETE", "/archive?lifecycle");
  await person.open("buckets", { bucket: "archive" });
  await person.sees("Tier COLD");
  await open("archive", "first");
  await person.press("Restore from tier");
  await person.submit("Restore", { "Days to keep the copy": "3" });
  await person.sees("Restored until");
  assert.match(await header("/archive/first", "x-amz-restore"), /expiry-date/);
  await person.judge("object-tier");
  await person.press("Edit storage class");
  await person.submit("Save");
  assert.equal(await header("/archive/first", "x-amz-storage-class"), null);
  await remote.stop();
  await open("archive", "second");
  await person.press("Restore from tier");
  await person.submit("Restore");
  await person.sees("A restore is in progress");
});
