// Compares the console's sample of a lifecycle rule with what the server then deletes.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { beforeEach, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { element, makeVersioned, setUp, texts, versioning } from "./bucket-settings.js";
import { putRules, review, rule, save } from "./lifecycle-rules.js";
import { allow } from "./limited-users.js";
import { tarball } from "./samples.js";
import { succeeded, until } from "./server.js";

const DAY_MS = 86_400_000;
/** The longest that one test takes on a heavily loaded machine. */
const TEST_MS_MAX = 360_000;

// More versions become due at midnight UTC, so no test may run across it.
beforeEach(async () => {
  const untilMidnight = DAY_MS - (Date.now() % DAY_MS);
  if (untilMidnight < TEST_MS_MAX) await sleep(untilMidnight + 1000);
});

const { node, person, userWith } = await setUp({
  MINIO_SCANNER_SPEED: "fastest",
  MINIO_PROMETHEUS_AUTH_TYPE: "public",
});
const open = (bucket, user = person) => user.open("buckets", { bucket, settings: "lifecycle" });
const day = (offset) => new Date(Date.now() + offset * DAY_MS).toISOString().slice(0, 10);
const summary = (rows) => rows.map(({ key, effect, when }) => `${key}: ${effect}, ${when}`);

/** Writes a version of a given age in days. Only a replica can bring its own time. */
function writeAged(path, age, { isMarker, size = 5, headers } = {}) {
  return succeeded(
    node.s3(
      isMarker ? "DELETE" : "PUT",
      `${path}?versionId=${randomUUID()}`,
      isMarker ? undefined : "x".repeat(size),
      {
        "x-amz-replication-status": "REPLICA",
        "x-minio-source-replication-request": "true",
        "x-minio-source-mtime": `${day(-age)}T12:00:00Z`,
        ...(isMarker && { "x-minio-source-deletemarker": "true" }),
        ...headers,
      },
    ),
  );
}

async function listed(bucket) {
  const listing = await node.get(`/${bucket}?versions`);
  return ["Version", "DeleteMarker"].flatMap((kind) =>
    texts(listing, kind).map((entry) => {
      const [key, id, time, latest] = ["Key", "VersionId", "LastModified", "IsLatest"].map(
        (name) => texts(entry, name)[0],
      );
      return { kind, key, id, time, isLatest: latest === "true" };
    }),
  );
}

/** What has happened to the versions in `before`, in the sample's words. */
async function effectsSince(before, bucket, shiftDays) {
  const now = await listed(bucket);
  return before.flatMap(({ kind, key, id, time, isLatest }) => {
    const written = new Date(Date.parse(time) + shiftDays * DAY_MS).toISOString().slice(0, 10);
    const left = now.find((one) => one.kind === kind && one.key === key && one.id === id);
    if (left?.isLatest === isLatest) return [];
    const deletion = kind === "Version" ? "Deleted permanently" : "Delete marker removed";
    return `${key} ${written} ${left ? "Gets a delete marker" : deletion}`;
  });
}

async function passes() {
  const metrics = await (await fetch(`${node.url}/minio/v2/metrics/node`)).text();
  return Number(/^basalt_lifecycle_passes_total\S* (\d+)/m.exec(metrics)[1]);
}

/** Changes a bucket without leaving a version. The server scans only buckets that have changed. */
async function touch(bucket) {
  const written = await succeeded(node.s3("PUT", `/${bucket}/scratch`, "x"));
  const id = written.headers.get("x-amz-version-id") ?? "null";
  await succeeded(node.s3("DELETE", `/${bucket}/scratch?versionId=${id}`));
}

/** Asserts that the server does what `rows` predict for the next `days`, and no more. */
async function serverAgrees(rows, bucket, before, days = 0) {
  const due = rows.filter(({ when }) => when === "Now" || when <= day(days));
  const predicted = due.map(
    ({ key, details, effect }) => `${key} ${/written (\S+)/.exec(details)[1]} ${effect}`,
  );
  const actual = () => effectsSince(before, bucket, days);
  await until(
    "the predicted versions expire",
    async () => (await actual()).length >= predicted.length,
  );
  // A bucket has up to two scans, and either may have begun before the last change.
  const enough = (await passes()) + 4;
  await until("the bucket is scanned again", async () => {
    await touch(bucket);
    return (await passes()) >= enough;
  });
  assert.deepEqual((await actual()).sort(), predicted.sort());
  await node.s3("DELETE", `/${bucket}?lifecycle`);
}

const MARKER = { isMarker: true };
const TAGGED = { headers: { "x-amz-tagging": "kind=a%20b%2B&other=1" } };
/** By key, the age and attributes of each version, oldest first. */
const HISTORIES = {
  "due today": [[11, TAGGED]],
  "due tomorrow": [[10, TAGGED]],
  "in five days": [[6]],
  "in six days": [[5]],
  small: [[40, { ...TAGGED, size: 4 }]],
  large: [[40, { ...TAGGED, size: 6 }]],
  rewritten: [[50, TAGGED], [40], [30, MARKER], [11, TAGGED], [8], [2]],
  stale: [[50], [40], [20]],
  deleted: [[50], [40], [12, MARKER]],
  "just deleted": [[50], [7, MARKER]],
  marker: [[30, MARKER]],
  "new marker": [[8, MARKER]],
};

const DAYS = element("Days", 10);
const TAG = "<Tag><Key>kind</Key><Value>a b+</Value></Tag>";
const SIZES = element("ObjectSizeGreaterThan", 4) + element("ObjectSizeLessThan", 6);
const noncurrent = (days, newer) =>
  element(
    "NoncurrentVersionExpiration",
    element("NoncurrentDays", days),
    element("NewerNoncurrentVersions", newer),
  );
/** By ID and prefix, the actions and further conditions. */
const RULES = {
  age: [element("Expiration", DAYS)],
  sizes: [element("Expiration", DAYS), SIZES],
  tags: [element("Expiration", DAYS) + noncurrent(7, 0), TAG],
  count: [element("Expiration", DAYS) + noncurrent(0, 2)],
  both: [noncurrent(10, 1)],
  markers: [element("Expiration", element("ExpiredObjectDeleteMarker", true)) + noncurrent(10, 0)],
  all: [element("Expiration", DAYS, element("ExpiredObjectAllVersions", true))],
  deleted: [element("DelMarkerExpiration", DAYS)],
};

test("the sample predicts what the server deletes today, and in five days", async () => {
  const rules = (status) =>
    Object.entries(RULES).map(([id, [actions, conditions]]) =>
      rule(
        id,
        status,
        element("Filter", element("And", element("Prefix", `${id}/`), conditions)),
        actions,
      ),
    );
  const fill = async (bucket, extraAge) => {
    await makeVersioned(node, bucket);
    await Promise.all(
      Object.keys(RULES).map(async (id) => {
        for (const [key, versions] of Object.entries(HISTORIES))
          for (const [age, attributes] of versions)
            await writeAged(`/${bucket}/${id}/${key}`, age + extraAge, attributes);
      }),
    );
    return listed(bucket);
  };
  const [today, later] = await Promise.all([fill("today", 0), fill("later", 5)]);
  await putRules(node, "today", rules("Disabled"));
  await open("today");
  const rows = [];
  for (const id of Object.keys(RULES)) {
    await person.press(`Edit ${id}`);
    const sample = await review(person, { Enabled: true });
    assert(sample[0].when === "Now" && sample.at(-1).when !== "Now", id);
    rows.push(...sample);
    if (id === "count") await person.judge("lifecycle-sample");
    await save(person);
  }
  const { headers } = await node.s3("HEAD", "/today/age/in six days");
  const expiry = /expiry-date="(.*?)"/.exec(headers.get("x-amz-expiration"))[1];
  assert.equal(
    Date.parse(rows.find(({ key }) => key === "age/in six days").when),
    Date.parse(expiry),
  );
  await serverAgrees(rows, "today", today);
  await putRules(node, "later", rules("Enabled"));
  await serverAgrees(rows, "later", later, 5);
});

async function reviewPastDate(bucket, values) {
  await open(bucket);
  await person.press("Add rule");
  await person.fill({ "Expire current versions": true });
  await person.choose("When", "From a date");
  return review(person, { Date: "2020-01-01", ...values });
}

test("expiry is permanent for null versions unless versioning applies to their key", async () => {
  const exclusions =
    "<ExcludeFolders>true</ExcludeFolders>" +
    element("ExcludedPrefixes", element("Prefix", "*/tmp"));
  for (const [bucket, setting, hidden] of [
    ["unversioned", undefined, []],
    ["suspended", versioning("Suspended"), ["rewritten"]],
    ["excluded", versioning("Enabled", exclusions), ["plain", "rewritten"]],
  ]) {
    await node.put(`/${bucket}`);
    for (const key of ["plain", "folder/", "job/tmp/1", "rewritten"])
      await node.put(`/${bucket}/${key}`, "");
    if (setting) {
      await node.put(`/${bucket}?versioning`, versioning("Enabled"));
      await node.put(`/${bucket}/rewritten`, "again");
      await node.put(`/${bucket}?versioning`, setting);
    }
    const [before, rows] = [await listed(bucket), await reviewPastDate(bucket)];
    assert.deepEqual(
      rows.filter(({ effect }) => effect === "Gets a delete marker").map(({ key }) => key),
      hidden,
    );
    await save(person);
    await serverAgrees(rows, bucket, before);
  }
});

test("unusual filters delete no more than the sample shows", async () => {
  await node.put("/odd");
  for (const key of ["a", "ab", " a", "/a", "a b", "a*"])
    await node.put(`/odd/${encodeURI(key)}`, "x");
  for (const [key, tag] of [
    ["empty", "k="],
    ["space", "k=%20"],
    ["value", "k=v"],
  ])
    await node.put(`/odd/${key}`, "x", { "x-amz-tagging": tag });
  const [before, rows] = [await listed("odd"), []];
  for (const Prefix of [" ", "/", "a ", "a*"]) {
    rows.push(...(await reviewPastDate("odd", { Prefix })));
    await save(person);
  }
  await reviewPastDate("odd");
  await person.press("Cancel");
  await person.press("Add tag");
  rows.push(...(await review(person, { "Name 1": "k" })));
  await save(person);
  await serverAgrees(rows, "odd", before);
  assert.deepEqual(
    rows.map(({ key }) => key),
    [" a", "/a", "a b", "a*", "empty"],
  );
});

test("locks delay a deletion, and the sample says what the user could not read", async () => {
  await node.put("/locked", undefined, { "x-amz-bucket-object-lock-enabled": "true" });
  for (const [key, headers] of Object.entries({
    free: {},
    held: { "x-amz-object-lock-legal-hold": "ON" },
    retained: {
      "x-amz-object-lock-mode": "GOVERNANCE",
      "x-amz-object-lock-retain-until-date": `${day(30)}T08:00:00Z`,
    },
  })) {
    await writeAged(`/locked/${key}`, 20, { headers: { ...TAGGED.headers, ...headers } });
    await writeAged(`/locked/${key}`, 10);
  }
  const before = await listed("locked");
  await putRules(node, "locked", [
    rule("old", "Disabled", element("Filter", TAG), noncurrent(1, 0)),
  ]);
  const reviewAs = async (user) => {
    await open("locked", user);
    await user.press("Edit old");
    return review(user, { Enabled: true });
  };
  const editor = await userWith("editor", allow("s3:*LifecycleConfiguration"));
  assert.deepEqual(await reviewAs(editor), []);
  await editor.sees("Objects were not scanned. Your policies do not allow");
  assert.equal(await editor.front.getByText("deletes nothing").count(), 0);

  const lister = await userWith("lister", allow(["s3:*LifecycleConfiguration", "s3:ListBucket"]));
  assert.equal((await reviewAs(lister)).length, 3);
  await lister.sees("The tags of 6 versions could not be read");
  await lister.sees("Object lock and replication status are unknown for 3 versions");

  const rows = await reviewAs(person);
  assert.deepEqual(summary(rows), [
    "free: Deleted permanently, Now",
    `retained: Deleted permanently, ${day(30)}`,
    "held: Deleted permanently, Blocked",
  ]);
  await save(person);
  await serverAgrees(rows, "locked", before);
});

test("the sample includes uploads, and deletions that follow through another rule", async () => {
  await makeVersioned(node, "chained");
  for (const age of [3, 2]) await writeAged("/chained/report", age);
  await succeeded(node.s3("POST", "/chained/video?uploads"));
  await putRules(node, "chained", [rule("old", "Enabled", noncurrent(7, 0))]);
  const rows = await reviewPastDate("chained", {
    "Abort incomplete multipart uploads": true,
    "Days after the upload began": "2",
  });
  assert.deepEqual(summary(rows), [
    "report: Gets a delete marker, Now",
    `video: Upload aborted, ${day(3)}`,
    `report: Deleted permanently, ${day(8)}`,
  ]);
});

test("the scan of a large bucket is bounded, and says where it stopped", async () => {
  const names = Array.from({ length: 6100 }, (_, at) => `key-${10_001 + at}`);
  await node.put("/large");
  await node.put("/large/all.tar", tarball(names), { "x-amz-meta-snowball-auto-extract": "true" });
  const listings = [];
  person.page.on("request", (one) => one.url().includes("large%3Fversions") && listings.push(one));
  assert.equal((await reviewPastDate("large")).length, 25);
  await person.sees("Scanned the first 5,000 versions");
  await person.sees("The scan stopped at “key-15000”");
  assert.equal(listings.length, 5);
});
