// Uploads, copies and deletes destroy only the data that the user has seen and confirmed.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import {
  CONFIRMED,
  makeVersioned,
  needsConfirmation,
  setUp,
  texts,
  versioning,
} from "./bucket-settings.js";
import { uploadFiles, uploadText } from "./object-steps.js";
import { newFolder } from "./server.js";

const { node, person, userWith } = await setUp();
const writer = await userWith("writeonly");
const open = (bucket, key, tab = "Details") => person.open("buckets", { bucket, key, tab });
const header = async (path, name) => (await node.s3("HEAD", path)).headers.get(name);
await node.put("/plain");

test("an upload replaces the only copy of an object only after confirmation", async () => {
  const sizes = { small: 5, medium: 8 << 20, multipart: 9 << 20, skipped: 9 << 20, fresh: 1 };
  const [folder, names] = [newFolder(), Object.keys(sizes)];
  for (const name of names) {
    writeFileSync(`${folder}/${name}`, Buffer.alloc(sizes[name]));
    if (name !== "fresh") await node.put(`/plain/${name}`, "old");
  }
  const stored = () =>
    Promise.all(
      names.map(async (name) => Number(await header(`/plain/${name}`, "content-length"))),
    );
  await person.open("buckets", { bucket: "plain" });
  await uploadFiles(
    person,
    names.map((name) => `${folder}/${name}`),
  );
  await person.sees("4 objects already exist");
  await person.sees("1 of 5 files uploaded");
  assert.deepEqual(await stored(), [3, 3, 3, 3, 1]);
  await person.judge("upload-conflicts");
  await person.press("Cancel skipped");
  await person.sees("3 objects already exist");
  await person.press("Replace");
  await needsConfirmation(person, "Replace");
  await person.judge("upload-replace");
  await person.submit("Replace", CONFIRMED);
  await person.sees("4 of 4 files uploaded");
  assert.deepEqual(await stored(), Object.values({ ...sizes, skipped: 3 }));
});

test("an upload asks unless versioning is known to keep the object", async () => {
  await makeVersioned(node, "inbox");
  await node.put("/inbox/note", "old");
  await person.open("buckets", { bucket: "inbox" });
  await uploadText(person, "note");
  await person.sees("1 of 1 file uploaded");
  await node.put("/inbox?versioning", versioning("Suspended"));
  await node.put("/inbox/note", "only copy");
  await writer.open("buckets", { bucket: "inbox" });
  for (const user of [person, writer]) {
    await uploadText(user, "note");
    await user.press("Skip");
    await user.role("button", "Skip").waitFor({ state: "detached" });
  }
  assert.equal(await node.get("/inbox/note"), "only copy");
});

test("a large file is not sent in vain, and replaces nothing that the user may not read", async () => {
  const file = `${newFolder()}/disk`;
  writeFileSync(file, Buffer.alloc(9 << 20));
  await node.put("/plain/disk", "old");
  const hasParts = async () => (await node.get("/plain?uploads")).includes("<Upload>");
  for (const user of [person, writer]) {
    await user.open("buckets", { bucket: "plain" });
    await uploadFiles(user, file);
    await user.sees("1 object already exists");
    assert.equal(await hasParts(), user === writer);
  }
  assert.equal(await node.get("/plain/disk"), "old");
  await writer.press("Replace");
  await writer.submit("Replace", CONFIRMED);
  await writer.sees("1 of 1 file uploaded");
  assert.equal(Number(await header("/plain/disk", "content-length")), 9 << 20);
});

test("a restore that destroys the null version needs confirmation", async () => {
  await makeVersioned(node, "paused");
  for (const text of ["draft", "revised"]) await node.put("/paused/thesis", text);
  await open("paused", "thesis", "Versions");
  await person.press("Restore");
  await person.sees("Existing versions do not change");
  await node.put("/paused?versioning", versioning("Suspended"));
  await node.put("/paused/thesis", "final");
  await person.press("Restore");
  await person.sees("has changed since you opened it");
  await open("paused", "thesis", "Versions");
  await person.press("Restore");
  await person.sees("permanently replaces");
  await needsConfirmation(person, "Restore");
  assert.equal(await node.get("/paused/thesis"), "final");
  await person.submit("Restore", CONFIRMED);
  assert.equal(await node.get("/paused/thesis"), "revised");
});

test("a delete spares an object that was replaced after it was shown", async () => {
  for (const [button, values] of [
    ["Delete", {}],
    ["Delete version null", CONFIRMED],
  ]) {
    await node.put("/plain/export", "obsolete");
    await open("plain", "export", "Versions");
    await person.press(button);
    await person.role("heading", /^Delete/).waitFor();
    await person.fill(values);
    await node.put("/plain/export", "today's");
    await person.press("Delete");
    await person.sees("has changed since you opened it");
    assert.equal(await node.get("/plain/export"), "today's");
  }
  await open("plain", "export", "Versions");
  await person.press("Delete version null");
  await person.submit("Delete", CONFIRMED);
  assert.equal((await node.s3("HEAD", "/plain/export")).status, 404);
});

test("a copy does not overwrite an object that is written while it runs", async () => {
  for (const key of ["model", "snapshot"]) await node.put(`/plain/${key}`, "old");
  await open("plain", "model");
  await person.edit("Metadata");
  // A running copy cannot be held. The snapshot stands for the source that it has already opened.
  await person.page.route(/plain%2Fmodel$/, async (route) => {
    if (route.request().method() !== "PUT") return route.continue();
    await node.put("/plain/model", "new");
    const headers = { ...route.request().headers(), "x-amz-copy-source": "/plain/snapshot" };
    await route.continue({ headers });
  });
  await person.fill({ "Content type": "text/csv" });
  await person.press("Save");
  await person.sees("has changed since you opened it");
  assert.equal(await node.get("/plain/model"), "new");
});

test("editing metadata keeps untouched values exactly", async () => {
  const metadata = {
    "x-amz-meta-lines": "=?UTF-8?Q?one=0Atwo?=",
    "x-amz-meta-author": "=?UTF-8?Q?Zo=C3=AB?=",
  };
  await node.put("/plain/photo", "pixels", metadata);
  const stored = () =>
    Promise.all(Object.keys(metadata).map((name) => header("/plain/photo", name)));
  const before = await stored();
  await open("plain", "photo");
  await person.edit("Metadata");
  await person.submit("Save", { "Content type": "image/png" });
  assert.deepEqual(await stored(), before);
});

test("a repeated metadata name is rejected", async () => {
  await node.put("/plain/scan", "pixels", { "x-amz-meta-team": "legal" });
  await open("plain", "scan");
  await person.edit("Metadata");
  await person.press("Add entry");
  await person.fill({ "Name 2": "Team", "Value 2": "design" });
  await person.press("Save");
  await person.sees("Each entry needs a different name");
  assert.equal(await header("/plain/scan", "x-amz-meta-team"), "legal");
});

test("deleting a folder with an unusual name deletes nothing else", async () => {
  await node.put("/odd");
  for (const key of ["/a", " /a", "*/a", "a", "b/a"]) await node.put(`/odd/${encodeURI(key)}`, "x");
  await person.open("buckets", { bucket: "odd" });
  await person.sees("5 entries");
  await person.fill({ "Select all on this page": true, "Select a": false, "Select b/": false });
  await person.press("Delete");
  await person.submit("Delete");
  assert.deepEqual(texts(await node.get("/odd"), "Key"), ["a", "b/a"]);
});
