// The form of a lifecycle rule. An S3 client verifies what it stores.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import {
  CONFIRMED,
  element,
  needsConfirmation,
  setUp,
  texts,
  versioning,
} from "./bucket-settings.js";
import { putRules, review, rule, save } from "./lifecycle-rules.js";
import { ROOT, startNode, until } from "./server.js";

const [{ node, root, person }, cold] = await Promise.all([
  setUp({ MINIO_SCANNER_SPEED: "fastest" }),
  startNode(),
]);
after(() => cold.stop());
await cold.put("/archive");
await root.admin("PUT", "tier", {
  Type: "minio",
  Name: "COLD",
  MinIO: { Endpoint: cold.url, AccessKey: ROOT.name, SecretKey: ROOT.secret, Bucket: "archive" },
});
const open = (bucket) => person.open("buckets", { bucket, settings: "lifecycle" });
const TIER = element("StorageClass", "COLD");
const EXPIRY = element("Expiration", element("Days", 90));

test("a rule is checked, reviewed, confirmed, disabled and deleted", async () => {
  const stored = () => node.s3("GET", "/lake?lifecycle");
  await node.put("/lake");
  await open("lake");
  await person.press("Add rule");
  await person.press("Review");
  await person.sees("Select at least one action");
  await person.press("Add tag");
  await person.fill({
    "Rule ID": "logs",
    Prefix: "<logs>/",
    "Larger than": "1.5",
    "Name 1": "kind",
    "Value 1": "raw",
    "Expire current versions": true,
    "Age in days": "90",
    "Move noncurrent versions to a tier": true,
    "Days after becoming noncurrent": "3",
    "Abort incomplete multipart uploads": true,
    "Days after the upload began": "2",
  });
  await person.choose("Tier", "COLD");
  await person.judge("lifecycle-form");
  await person.field("Rule ID").press("Enter");
  await person.sees("cannot be filtered by tag or size");
  assert((await person.role("alert").boundingBox()).y < person.page.viewportSize().height);
  await review(person, { "Abort incomplete multipart uploads": false });
  await needsConfirmation(person, "Save");
  await person.press("Cancel");
  assert.equal((await stored()).status, 404);
  await review(person);
  await save(person);
  await person.role("button", "Add rule").and(person.page.locator(":focus")).waitFor();
  const conditions =
    "<Prefix>&lt;logs&gt;/</Prefix><Tag><Key>kind</Key><Value>raw</Value></Tag>" +
    element("ObjectSizeGreaterThan", 1.5 * 2 ** 20);
  const isStoredAs = async (status) => {
    const expected = rule(
      "logs",
      status,
      element("Filter", element("And", conditions)),
      EXPIRY,
      element("NoncurrentVersionTransition", element("NoncurrentDays", 3), TIER),
    );
    assert.deepEqual(texts(await (await stored()).text(), "Rule"), texts(expected, "Rule"));
  };
  await isStoredAs("Enabled");
  await person.press("Edit logs");
  await person.fill({ Enabled: false });
  await person.press("Review");
  await save(person, {});
  await isStoredAs("Disabled");
  await person.sees("Disabled");
  await person.press("Delete logs");
  await person.submit("Delete");
  assert.equal((await stored()).status, 404);
});

test("saving a rule unchanged alters nothing in the configuration", async () => {
  const date = element("Date", "2099-03-01T00:00:00Z");
  const counts = element("NoncurrentDays", 4) + element("NewerNoncurrentVersions", 2);
  const sizes = element("ObjectSizeGreaterThan", 0) + element("ObjectSizeLessThan", 1_000_000_001);
  const rules = {
    dates: [
      element("Prefix", " a&amp;b/"),
      element("Expiration", date),
      element("Transition", date, TIER),
    ],
    sizes: [
      element("Filter", element("And", "<Prefix/>", sizes)),
      element("Transition", TIER),
      element("Expiration", element("ExpiredObjectDeleteMarker", false)),
    ],
    noncurrent: [
      "<Filter/>",
      element("NoncurrentVersionExpiration", counts),
      element("NoncurrentVersionTransition", counts, TIER),
      element("Expiration", element("ExpiredObjectDeleteMarker", true)),
    ],
    purge: [
      element("Expiration", element("Days", 5), element("ExpiredObjectAllVersions", true)),
      element("DelMarkerExpiration", element("Days", 6)),
      element("AbortIncompleteMultipartUpload", element("DaysAfterInitiation", 7)),
    ],
  };
  const [header, minimum] = [
    "x-amz-transition-default-minimum-object-size",
    "all_storage_classes_128K",
  ];
  await node.put("/managed");
  await putRules(
    node,
    "managed",
    Object.entries(rules).map(([id, content]) => rule(id, "Enabled", ...content)),
    { [header]: minimum },
  );
  const before = await node.get("/managed?lifecycle");
  await open("managed");
  await person.sees("Move to COLD after 4 days, except the newest 2.");
  await person.judge("lifecycle-rules");
  for (const id of Object.keys(rules)) {
    await person.press(`Edit ${id}`);
    await review(person);
    await save(person);
  }
  const response = await node.s3("GET", "/managed?lifecycle");
  assert.equal(await response.text(), before);
  assert.equal(response.headers.get(header), minimum);
});

test("concurrent changes to the rules are not overwritten", async () => {
  const stored = async (name) => texts(await node.get("/busy?lifecycle"), name);
  const mine = rule("mine", "Enabled", EXPIRY);
  await node.put("/busy");
  await putRules(node, "busy", [mine]);
  await open("busy");
  await person.press("Edit mine");
  await review(person, { "Age in days": "60" });
  await putRules(node, "busy", [rule("theirs", "Enabled", EXPIRY), mine]);
  await save(person);
  assert.deepEqual(await stored("Days"), ["90", "60"]);
  await person.sees("Expire after 60 days");
  await person.press("Delete mine");
  await putRules(node, "busy", [mine]);
  await person.press("Delete");
  await person.sees("changed elsewhere");
  assert.deepEqual(await stored("ID"), ["mine"]);
});

test("a transition rule moves the data that it selects, which stays readable", async () => {
  const classOf = async (key) =>
    (await node.s3("HEAD", `/moving/${key}`)).headers.get("x-amz-storage-class");
  await node.put("/moving");
  for (const key of ["hot/a", "old/a"]) await node.put(`/moving/${key}`, `content of ${key}`);
  await open("moving");
  await person.press("Add rule");
  await person.fill({ Prefix: "old/", "Move current versions to a tier": true });
  await person.choose("Tier", "COLD");
  await review(person, { "Age in days": "0" });
  await save(person);
  await until("it is on the tier", async () => (await classOf("old/a")) === "COLD");
  assert.equal(await classOf("hot/a"), null);
  assert.match(await cold.get("/archive"), /<Key>/);
  await person.open("buckets", { bucket: "moving", key: "old/a" });
  for (const text of ["Tier COLD", "content of old/a"]) await person.sees(text);
});

test("a rule is not saved if versioning has changed since its sample", async () => {
  await node.put("/stale");
  await node.put("/stale/only", "copy");
  await node.put("/stale?versioning", versioning("Enabled"));
  await open("stale");
  await person.press("Add rule");
  const [before] = await review(person, { "Expire current versions": true, "Age in days": "1" });
  assert.equal(before.effect, "Gets a delete marker");
  await node.put("/stale?versioning", versioning("Suspended"));
  await person.fill(CONFIRMED);
  await person.press("Save");
  await person.sees("Versioning has changed");
  assert.equal((await node.s3("GET", "/stale?lifecycle")).status, 404);
  await person.press("Cancel");
  assert.equal((await review(person))[0].effect, "Deleted permanently");
});
