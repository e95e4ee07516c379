// Creating buckets and changing their settings. An S3 client verifies each change.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import {
  CONFIRMED,
  element,
  makeVersioned,
  needsConfirmation,
  seesIn,
  setUp,
  texts,
  versioning,
} from "./bucket-settings.js";
import { allow } from "./limited-users.js";
import { until } from "./server.js";

const events = [];
const webhook = createServer(async (request, response) => {
  if (request.method === "POST") events.push(JSON.parse(await text(request)));
  response.writeHead(200, { connection: "close" }).end();
}).listen(0, "127.0.0.1");
await once(webhook, "listening");
after(() => webhook.close());

const { node, person, userWith } = await setUp({
  MINIO_SITE_REGION: "eu-north-9",
  MINIO_KMS_SECRET_KEY: `master:${randomBytes(32).toString("base64")}`,
  MINIO_NOTIFY_WEBHOOK_ENABLE_index: "on",
  MINIO_NOTIFY_WEBHOOK_ENDPOINT_index: `http://127.0.0.1:${webhook.address().port}`,
});
const { page } = person;
const open = (bucket, settings = "") => person.open("buckets", { bucket, settings });

async function headerOfNewObject(bucket, name) {
  await node.put(`/${bucket}/new`, "content");
  return (await node.s3("HEAD", `/${bucket}/new`)).headers.get(name);
}

async function tabTo(target) {
  await target.waitFor();
  for (let tabs = 0; !(await target.evaluate((one) => one.matches(":focus"))); tabs++) {
    assert(tabs < 40, "the keyboard does not reach it");
    await page.keyboard.press("Tab");
  }
}

test("a bucket is made by the keyboard alone, set up and removed", async () => {
  await person.sees("No buckets yet");
  await tabTo(person.role("button", "Create bucket"));
  await page.keyboard.press("Enter");
  await page.locator("dialog input:focus").waitFor();
  await page.keyboard.type("website\n");
  await person.sees("Nothing here yet");
  await tabTo(person.role("navigation", "Bucket").getByText("Settings"));
  await page.keyboard.press("Enter");
  await person.edit("Versioning");
  await person.submit("Save", { "Enable versioning": true });
  assert.match(await node.get("/website?versioning"), /Enabled/);
  await person.edit("Quota");
  await person.submit("Save", { Limit: "1.5" });
  assert.equal(
    JSON.parse(await node.get("/minio/admin/v3/get-bucket-quota?bucket=website")).size,
    1.5 * 2 ** 30,
  );
  await person.edit("Tags");
  await person.submit("Save", { "Name 1": "team", "Value 1": "design" });
  assert.match(await node.get("/website?tagging"), /team.*design/);
  await person.follow("Access");
  await person.edit("Public access block");
  await person.submit("Save", { "Block public ACLs": true });
  assert.match(await node.get("/website?publicAccessBlock"), /<BlockPublicAcls>true/);
  await person.edit("Object ownership");
  await person.field("Rule").selectOption("BucketOwnerEnforced");
  await person.submit("Save");
  assert.match(await node.get("/website?ownershipControls"), /BucketOwnerEnforced/);
  await person.edit("Access policy");
  await person.press("Public read");
  await person.sees("The policy is valid");
  await person.submit("Save");
  await person.press("Add rule");
  await person.submit("Save", { Origins: "https://app.example.com", PUT: true });
  assert.match(await node.get("/website?cors"), /PUT/);
  await node.put("/website/index.html", "hello");
  assert.equal(await (await fetch(`${node.url}/website/index.html`)).text(), "hello");
  await person.open("buckets", { bucket: "website", settings: "access" });
  await person.sees("https://app.example.com");
  await person.sees("Access: public · Versioning: enabled");
  await person.judge("bucket-access");
  await person.follow("General");
  await person.press("Delete bucket");
  await person.fill({ "Type the bucket name to confirm": "website" });
  await person.press("Delete");
  await person.role("alert").waitFor();
  await person.fill({ "Also delete all objects and versions": true });
  await needsConfirmation(person, "Delete");
  await person.submit("Delete", CONFIRMED);
  assert.equal((await node.s3("HEAD", "/website")).status, 404);
});

test("a public prefix opens only its own objects, and marks the bucket", async () => {
  const status = async (path) => (await fetch(`${node.url}/gallery${path}`)).status;
  const badge = person.role("row").filter({ hasText: "gallery" }).getByText("Public");
  const denial = { ...allow("s3:GetObject"), Effect: "Deny", Principal: "*" };
  denial.Resource = ["arn:aws:s3:::gallery/open/draft"];
  await node.put("/gallery");
  await node.put("/gallery?policy", JSON.stringify({ Version: "2012-10-17", Statement: [denial] }));
  const paths = ["/open/a", "/open/draft", "/opened"];
  for (const path of paths) await node.put(`/gallery${path}`, "content");
  await open("gallery", "access");
  await person.press("Add prefix");
  await person.fill({ Prefix: "*" });
  assert(await person.field("Prefix").evaluate((field) => field.matches(":invalid")));
  await person.submit("Make public", { Prefix: "open/" });
  await seesIn(person, "Public prefixes", "open/*");
  assert.deepEqual(await Promise.all([...paths, "/"].map(status)), [200, 403, 403, 403]);
  await person.open("buckets");
  await badge.waitFor();

  await open("gallery", "access");
  await person.press("Delete open/*");
  await person.submit("Delete");
  assert.equal(await status("/open/a"), 403);
  assert.equal(JSON.parse(await node.get("/gallery?policy")).Statement[0].Effect, "Deny");
  await person.open("buckets");
  await person.sees("gallery");
  assert.equal(await badge.count(), 0);
});

test("the server says which prefixes are open", async () => {
  const anybody = (Resource, more) => ({
    ...allow("s3:GetObject"),
    Principal: "*",
    Resource: `arn:aws:s3:::intranet${Resource}`,
    ...more,
  });
  const setPolicy = (...Statement) =>
    node.put("/intranet?policy", JSON.stringify({ Version: "2012-10-17", Statement }));
  await node.put("/intranet");
  await setPolicy(
    anybody("/staff/*", { Condition: { IpAddress: { "aws:SourceIp": "10.0.0.0/8" } } }),
  );
  await open("intranet", "access");
  await person.sees("Access: custom");
  await seesIn(person, "Public prefixes", "Conditional");

  await setPolicy(anybody("/open/*"), anybody("*"));
  await person.open("buckets");
  await open("intranet", "access");
  await person.press("Delete open/*");
  await person.press("Delete");
  await person.sees("still have access through intranet*");
  await person.press("Cancel");
});

test("object lock and a compliance default need confirmation", async () => {
  const mode = () => headerOfNewObject("vault", "x-amz-object-lock-mode");
  await person.open("buckets");
  await person.press("Create bucket");
  await person.fill({ Name: "vault", "Enable object lock": true });
  await needsConfirmation(person, "Create");
  await person.fill(CONFIRMED);
  await person.choose("Default retention", "Compliance");
  await person.fill({ Period: "30" });
  await needsConfirmation(person, "Create");
  await person.fill(CONFIRMED);
  await person.choose("Unit", "Years");
  await person.sees("for 30 years");
  await needsConfirmation(person, "Create");
  await person.choose("Unit", "Days");
  await person.fill({ ...CONFIRMED, Period: "300" });
  await needsConfirmation(person, "Create");
  await person.fill({ Period: "30" });
  await person.judge("bucket-create");
  await person.submit("Create", CONFIRMED);
  assert.equal(await mode(), "COMPLIANCE");
  await open("vault");
  await person.sees("Compliance, 30 days");
  await person.edit("Object lock");
  await needsConfirmation(person, "Save");
  await person.choose("Default retention", "Governance");
  await person.choose("Unit", "Years");
  await person.submit("Save", { Period: "2" });
  assert.match(await node.get("/vault?object-lock"), /GOVERNANCE.*<Years>2</);
  await person.sees("Governance, 2 years");
  await person.judge("bucket-settings");
  await person.edit("Object lock");
  await person.choose("Default retention", "None");
  await person.submit("Save");
  assert.equal(await mode(), null);
});

test("saving keeps versioning exclusions and concurrent changes, and lock is enabled later", async () => {
  const excluded = (prefix) => element("ExcludedPrefixes", element("Prefix", prefix));
  const exclude = (...prefixes) =>
    node.put(
      "/spark?versioning",
      versioning("Enabled", element("ExcludeFolders", true), ...prefixes.map(excluded)),
    );
  await node.put("/spark");
  await exclude("*/_temporary", "a, b ");
  const stored = await node.get("/spark?versioning");
  await open("spark");
  await person.sees("*/_temporary");
  await person.edit("Versioning");
  await person.submit("Save");
  assert.equal(await node.get("/spark?versioning"), stored);
  await person.edit("Versioning");
  await person.sees("overwrites and deletes can be permanent");
  await exclude("staging/");
  await person.press("Save");
  await person.sees("changed elsewhere");
  await person.press("Cancel");
  await person.sees("staging/");

  await person.edit("Object lock");
  await person.fill({ "Enable object lock": true, ...CONFIRMED });
  await person.press("Save");
  await person
    .role("alert")
    .getByText(/versioning/i)
    .waitFor();
  await node.put("/spark?versioning", versioning("Enabled"));
  await person.submit("Save");
  assert.match(await node.get("/spark?object-lock"), /<ObjectLockEnabled>Enabled/);
});

test("default encryption is changed without losing its other settings", async () => {
  const algorithm = () => headerOfNewObject("secrets", "x-amz-server-side-encryption");
  const kept =
    "<BucketKeyEnabled>true</BucketKeyEnabled>" +
    element("BlockedEncryptionTypes", element("EncryptionType", "SSE-C"));
  const aes = element("ApplyServerSideEncryptionByDefault", element("SSEAlgorithm", "AES256"));
  await node.put("/secrets");
  await node.put(
    "/secrets?encryption",
    element("ServerSideEncryptionConfiguration", element("Rule", aes, kept)),
  );
  await open("secrets");
  await person.sees("SSE-S3");
  await person.edit("Default encryption");
  await person.choose("Mode", "SSE-KMS");
  await person.fill({ Key: "unknown" });
  await person.press("Save");
  await person.role("alert").waitFor();
  await person.submit("Save", { Key: "master" });
  assert.equal(await algorithm(), "aws:kms");
  assert((await node.get("/secrets?encryption")).includes(kept));
  await seesIn(person, "Default encryption", "master");
  await person.edit("Default encryption");
  await person.choose("Mode", "Not set");
  await person.submit("Save", { "Block SSE-C uploads": false });
  assert.equal((await node.s3("GET", "/secrets?encryption")).status, 404);
});

test("a notification rule sends events, and is edited and deleted", async () => {
  const stored = async (name) => texts(await node.get("/photos?notification"), name);
  await node.put("/photos");
  await open("photos", "notifications");
  await person.press("Add rule");
  await person.choose("Target", "arn:minio:sqs:eu-north-9:index:webhook");
  await person.judge("notification-form");
  await person.submit("Save", {
    "Object deleted": false,
    "Other event types": "s3:ObjectAccessed:Head",
    Prefix: "in/",
    Suffix: ".jpg",
  });
  await node.put("/photos/in/cat.jpg", "cat");
  await until("the event arrives", () => events.some(({ Key }) => Key === "photos/in/cat.jpg"));
  await person.press("Edit Rule 1");
  await person.submit("Save", { "Rule ID": "thumbnails", Prefix: "" });
  assert.deepEqual(await stored("Event"), ["s3:ObjectCreated:*", "s3:ObjectAccessed:Head"]);
  assert.deepEqual(await stored("Value"), [".jpg"]);
  await person.press("Delete thumbnails");
  await person.submit("Delete");
  assert.deepEqual(await stored("Queue"), []);
});

test("a notification filter in AWS's spelling survives an edit", async () => {
  await node.put("/aws");
  const filter = "<S3Key><FilterRule><Name>Prefix</Name><Value>in/</Value></FilterRule></S3Key>";
  const rule = [
    element("Filter", filter),
    element("Event", "s3:ObjectCreated:*"),
    element("Queue", "arn:minio:sqs:eu-north-9:index:webhook"),
  ];
  await node.put(
    "/aws?notification",
    element("NotificationConfiguration", element("QueueConfiguration", ...rule)),
  );
  await open("aws", "notifications");
  await person.press("Edit Rule 1");
  await person.submit("Save");
  assert.deepEqual(texts(await node.get("/aws?notification"), "Value"), ["in/"]);
});

/** The buttons on the list of buckets and in each section of the settings. None may show an error. */
async function offeredTo(user, bucket) {
  const main = user.page.locator("main");
  const buttons = async (query) => {
    await user.open("buckets", query);
    await user.page.waitForLoadState("networkidle");
    await main.locator(".loading").first().waitFor({ state: "detached" });
    assert.deepEqual(await main.getByRole("alert").allTextContents(), []);
    return main
      .getByRole("button")
      .evaluateAll((all) => all.map((one) => one.ariaLabel ?? one.textContent));
  };
  const offered = { list: await buttons({}) };
  await buttons({ bucket, settings: "" });
  for (const title of await user
    .role("navigation", "Bucket settings")
    .getByRole("link")
    .allTextContents())
    offered[title] = await buttons({ bucket, settings: title.toLowerCase() });
  return offered;
}

test("users are offered only what their policies allow", async () => {
  await makeVersioned(node, "shared");
  const rule = "<ID>old</ID><Status>Enabled</Status><Expiration><Days>9</Days></Expiration>";
  await node.put("/shared?lifecycle", element("LifecycleConfiguration", element("Rule", rule)));

  const readonly = await userWith("readonly");
  assert.deepEqual(await offeredTo(readonly, "shared"), { list: [] });
  await readonly.sees("No settings to show");

  const auditor = await userWith("auditor", allow(["s3:Get*", "s3:List*"]));
  assert.deepEqual(await offeredTo(auditor, "shared"), {
    list: [],
    General: [],
    Access: [],
    Lifecycle: [],
    Replication: [],
    Notifications: [],
  });
  await auditor.follow("General");
  await auditor.sees("Your policies do not allow reading: quota, unfinished uploads.");
  await auditor.judge("bucket-read-only");

  const editor = await userWith(
    "editor",
    allow(
      ["s3:ListBucket", "s3:*LifecycleConfiguration", "s3:*BucketTagging", "s3:*BucketVersioning"],
      "shared",
    ),
    { ...allow("s3:PutBucketVersioning"), Effect: "Deny" },
  );
  assert.deepEqual(await offeredTo(editor, "shared"), {
    list: [],
    General: ["Edit"],
    Lifecycle: ["Add rule", "Edit old", "Delete old"],
  });

  const creator = await userWith("creator", allow("s3:CreateBucket", "team-*"));
  await creator.press("Create bucket");
  await creator.fill({ Name: "team-a" });
  assert.equal(await creator.role("checkbox").count(), 0);
  await creator.submit("Create");
  assert.equal((await node.s3("HEAD", "/team-a")).status, 200);
});
