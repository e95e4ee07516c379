// The list of an object's versions, and what the console says and changes about each of them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { CONFIRMED, element, makeVersioned, setUp, texts, versioning } from "./bucket-settings.js";
import { putRules, rule } from "./lifecycle-rules.js";
import { allow } from "./limited-users.js";
import { WITH_LOCK, statusRow } from "./object-steps.js";

const { node, person, userWith } = await setUp();
const open = (bucket, key, tab, user = person) => user.open("buckets", { bucket, key, tab });
const ids = async (bucket) => texts(await node.get(`/${bucket}?versions`), "VersionId");
const EXPIRY = rule(
  "end",
  "Enabled",
  element("Expiration", element("Date", "2080-06-15T00:00:00Z")),
);

test("versions are paged to the oldest, which can be deleted and restored", async () => {
  await makeVersioned(node, "history");
  for (let edit = 1; edit <= 40; edit++) await node.put("/history/log", `edit ${edit}`);
  const all = await ids("history");
  await node.put("/history/log.bak", "another key");
  const shows = async (expected) => {
    await person.sees(expected[0]);
    assert.deepEqual(await person.front.locator("small.mono").allTextContents(), expected);
  };
  await open("history", "log", "Versions");
  await shows(all.slice(0, 20));
  await person.press("Older");
  await shows(all.slice(20));
  assert(await person.role("button", "Older").isDisabled());
  await person.press(`Delete version ${all[39]}`);
  await person.submit("Delete", CONFIRMED);
  assert.deepEqual((await ids("history")).slice(0, -1), all.slice(0, 39));
  await person.role("row").filter({ hasText: all[38] }).getByText("Restore").click();
  await person.submit("Restore");
  assert.equal(await node.get("/history/log"), "edit 2");
  await person.press("Newest");
  await shows((await ids("history")).slice(0, 20));
});

test("tags, which lifecycle rules act on, go to the version that was shown", async () => {
  await makeVersioned(node, "tagged");
  await node.put("/tagged/report", "obsolete");
  const [shown] = await ids("tagged");
  await open("tagged", "report", "Details");
  await person.edit("Tags");
  await node.put("/tagged/report", "newer");
  await person.submit("Save", { "Name 1": "expire", "Value 1": "yes" });
  assert.doesNotMatch(await node.get("/tagged/report?tagging"), /expire/);
  assert.match(await node.get(`/tagged/report?tagging&versionId=${shown}`), /expire/);
});

test("a null version that an expiry's delete marker will replace shows that date", async () => {
  await node.put("/paused");
  await node.put("/paused/plan", "null version");
  await node.put("/paused?versioning", versioning("Enabled"));
  await node.put("/paused/plan", "current");
  await node.put("/paused?versioning", versioning("Suspended"));
  await putRules(node, "paused", [EXPIRY]);
  await open("paused", "plan", "Versions");
  assert.match(await person.role("row").filter({ hasText: "null" }).innerText(), /Expires.*2080/);
});

test("an expiry is shown before the server's reads report a bucket's first rule", async () => {
  await node.put("/fresh");
  await node.put("/fresh/plan", "text");
  await putRules(node, "fresh", [EXPIRY]);
  // That state ends with the next listing, so it cannot be held.
  await person.page.route(/fresh%2Fplan$/, (route) =>
    route.fulfill({
      body: "text",
      headers: { etag: '"1"', "last-modified": new Date().toUTCString() },
    }),
  );
  await open("fresh", "plan", "Details");
  assert.match(await statusRow(person, "Expiry").innerText(), /2080.*by rule end/);
});

test("the form does not present an unknown legal hold as on", async () => {
  await node.put("/vault", undefined, WITH_LOCK);
  await node.put("/vault/deed", "text");
  const clerk = await userWith("clerk", allow(["s3:GetObject", "s3:PutObjectLegalHold"]));
  await open("vault", "deed", "Details", clerk);
  await clerk.press("Edit legal hold");
  assert.equal(await clerk.role("combobox", "Status").inputValue(), "");
  await clerk.choose("Status", "On");
  await clerk.submit("Save");
  assert.match(await node.get("/vault/deed?legal-hold"), />ON</);
});
