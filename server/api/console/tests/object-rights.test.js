// The object browser offers each user exactly what the user's policies allow.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { launch } from "./browser.js";
import { allow, createUser, deny, offers, policy, visit } from "./limited-users.js";
import {
  CONFIRM,
  FAR,
  HOLD,
  MODE,
  UNTIL,
  WITH_LOCK,
  dropFiles,
  statusRow,
  uploadText,
} from "./object-steps.js";
import { signIn, startNode } from "./server.js";

const [node, browser] = await Promise.all([startNode(), launch()]);
after(() => Promise.all([browser.close(), node.stop()]));

const root = await signIn(node);
await Promise.all([node.put("/files"), node.put("/vault", undefined, WITH_LOCK)]);
for (const key of ["notes", "salaries", "home/ann/todo"]) await node.put(`/files/${key}`, "text");
await node.put("/vault/deed", "text", { [MODE]: "GOVERNANCE", [UNTIL]: FAR, [HOLD]: "ON" });

const UPLOAD = ["New folder", "Upload folder", "Upload files"];
const as = async (t, ...user) => visit(t, browser, node, await createUser(root, ...user));

test("readonly opens an object by name, and its lock is unknown instead of off", async (t) => {
  const person = await as(t, "readonly");
  await person.open("buckets", { bucket: "vault" });
  await offers(person, "You may not list this folder", ["Open"]);
  assert.equal(await dropFiles(person, [import.meta.filename]), false);
  await person.fill({ "Open by name": "deed" });
  await person.press("Open");
  await person.follow("Details");
  await offers(person, "Protection and storage", ["Share"]);
  for (const row of ["Retention", "Legal hold"])
    assert.match(await statusRow(person, row).innerText(), /^Unknown/);
  assert.deepEqual(await person.role("link").allTextContents(), ["Download", "Preview", "Details"]);
  await person.judge("object-readonly");
});

test("writeonly uploads, and is warned where a default retention may apply", async (t) => {
  const person = await as(t, "writeonly");
  await person.open("buckets", { bucket: "files", prefix: "home/" });
  await offers(person, "You can still upload", [...UPLOAD, "Open"]);
  await uploadText(person, "report");
  await person.sees("1 of 1 file uploaded");
  assert.equal(await node.get("/files/home/report"), "report");
  await person.open("buckets", { bucket: "vault" });
  await uploadText(person, "scan");
  await person.sees("you may not read its default retention");
  await person.submit("Upload", { [CONFIRM]: true });
  await person.sees("1 of 1 file uploaded");
  await person.open("buckets", { bucket: "vault", key: "scan", tab: "Details" });
  await offers(person, "No read access", []);
  for (const row of ["Encryption", "Expiry", "Storage class", "Replication", "Size"])
    assert.match(await statusRow(person, row).innerText(), /^Unknown/);
});

test("a user who is confined to a prefix is led there", async (t) => {
  const home = "home/${aws:username}/*";
  const person = await as(
    t,
    "ann",
    allow("s3:ListBucket", "files", { StringLike: { "s3:prefix": home } }),
    allow(["s3:GetObject", "s3:PutObject"], `files/${home}`),
  );
  await person.open("buckets", { bucket: "files" });
  await offers(person, "home/ann/", ["Open"]);
  await person.judge("object-unlisted");
  await person.follow("home/ann/");
  await person.fill({ "Select home/ann/todo": true });
  await offers(person, "Download as zip", [...UPLOAD, "Download as zip", "Share home/ann/todo"]);
  await uploadText(person, "list");
  await person.sees("This bucket may have object lock");
  await person.submit("Upload", { [CONFIRM]: true });
  await uploadText(person, "plan");
  await person.sees("2 of 2 files uploaded");
  await person.follow("todo");
  await person.sees("4 B ·");
  await person.follow("Versions");
  await offers(person, "Current", ["Share"]);
});

test("an explicit Deny removes the action that it covers", async (t) => {
  const person = await as(
    t,
    "clerk",
    allow("s3:*"),
    deny("s3:DeleteObject", "files/salaries"),
    deny(["s3:BypassGovernanceRetention", "s3:PutObjectLegalHold"]),
  );
  await person.open("buckets", { bucket: "files" });
  await person.fill({ "Select notes": true });
  await person.role("button", "Delete").waitFor();
  await person.fill({ "Select salaries": true });
  await person.role("button", "Delete").waitFor({ state: "detached" });
  await person.follow("salaries");
  await offers(person, "4 B ·", ["Share"]);
  await person.open("buckets", { bucket: "vault", key: "deed", tab: "Details" });
  await person.role("button", "Edit retention").waitFor();
  assert.equal(await person.role("button", "Edit legal hold").count(), 0);
  await person.press("Edit retention");
  await person.sees("you can only extend");
  await person.submit("Save", { "Retain until": "2091-06-15T12:00" });
  assert.match(await node.get("/vault/deed?retention"), /2091/);
  await person.follow("Versions");
  await person.press(/Delete version/);
  await offers(person, "requires s3:BypassGovernanceRetention", []);
});

test("a restricted access key of root is offered only what its own policy allows", async (t) => {
  const [name, secret] = ["auditing", "secret of the key"];
  await root.admin("PUT", "add-service-account", {
    accessKey: name,
    secretKey: secret,
    policy: policy(allow("s3:ListBucket")),
  });
  const person = await visit(t, browser, node, { name, secret });
  await person.open("buckets", { bucket: "files" });
  await offers(person, "salaries", []);
  assert.equal(await person.role("checkbox", /Select/).count(), 0);
  await person.follow("notes");
  await offers(person, "You may not read this object", []);
  await person.open("keys");
  await offers(person, "You may not list access keys", []);
});

test("a folder can be selected by a user who has rights only inside it", async (t) => {
  await node.put("/files/home/bob/old", "text");
  const person = await as(
    t,
    "bob",
    allow("s3:ListBucket"),
    allow("s3:*Object", "files/home/bob/*"),
  );
  await person.open("buckets", { bucket: "files", prefix: "home/" });
  await person.role("link", "bob/").waitFor();
  assert.equal(await person.field("Select home/bob/").count(), 1);
  await person.fill({ "Select home/bob/": true });
  await person.press("Delete");
  await person.submit("Delete");
  assert.equal((await node.s3("HEAD", "/files/home/bob/old")).status, 404);
});
