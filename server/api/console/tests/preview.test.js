// Previews of tables, as a person sees them in Chromium.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, afterEach, test } from "node:test";
import { gzipSync } from "node:zlib";
import { Person, launch } from "./browser.js";
import { writeParquet, zstd } from "./previews/harness.js";
import { startNode } from "./server.js";

const folder = writeParquet();
const file = (name) => readFileSync(`${folder}/${name}`);
const [node, browser] = await Promise.all([startNode(), launch()]);
after(() => Promise.all([browser.close(), node.stop()]));

const person = await Person.at(browser, node.console);
afterEach(() => person.hasSeenNoFault());
await person.signIn();
await node.put("/lake");

async function open(key, body, headers) {
  await node.put(`/lake/${key}`, body, headers);
  await person.open("buckets", { bucket: "lake" });
  await person.follow(key);
}

/** The text as it is rendered, after CSS. */
async function cells(selector = "td") {
  await person.role("group", "Rows").waitFor();
  return person.role("group", "Rows").locator(selector).allInnerTexts();
}

const loadedReaders = () =>
  person.page.evaluate(() =>
    performance
      .getEntriesByType("resource")
      .flatMap(({ name }) => name.match(/(?:text|parquet|brotli)\.js$/) ?? []),
  );

test("Parquet is exact under any name", async () => {
  for (const key of ["a.csv", "a.png", "a.pdf", "000000_0"]) {
    await open(key, file("payments"), { "content-type": "text/plain" });
    assert.deepEqual(await cells("tr:first-child td"), [
      "12345678901234567890.123456789",
      "2024-02-29",
      "2024-02-29 12:34:56.123456Z",
    ]);
  }
  assert.deepEqual(await loadedReaders(), ["parquet.js"]);
  await person.judge("parquet");
});

test("every primitive type is rendered as pyarrow reads it", async () => {
  await open("types.parquet", file("brotli-2.0"));
  const expected = JSON.parse(file("brotli-2.0.json")).map(([, [first]]) =>
    first.replace(/[«»]/g, ""),
  );
  assert.deepEqual(await cells("tr:first-child td"), expected);
  assert.deepEqual(await loadedReaders(), ["parquet.js", "brotli.js"]);
});

test("compressed CSV and JSON Lines are tables", async () => {
  const csv = gzipSync(Buffer.from("city;price\nS\xfcd;1,50 \x80\n", "latin1"));
  await open("export", csv, { "content-type": "text/csv", "content-encoding": "gzip" });
  assert.deepEqual(await cells(), ["Süd", "1,50 €"]);
  await person.sees("shown as Windows-1252");
  await person.judge("encoding");
  await open("events.jsonl.zst", zstd('{"id":9007199254740993}\n'));
  assert.deepEqual(await cells(), ["9007199254740993"]);
  assert.deepEqual(await loadedReaders(), ["text.js"]);
  await open("events.jsonl.bz2", "BZh91AY&SY");
  await person.sees("compressed with bzip2");
});

test("spaces, control characters, nulls and truncation are visible", async () => {
  const values = [
    "  a   b ",
    "a\nb",
    "\u202e123",
    "<b>x</b>",
    "null",
    null,
    undefined,
    "9".repeat(501),
  ];
  await open("odd.jsonl", values.map((value, id) => JSON.stringify({ id, value })).join("\n"));
  assert.deepEqual(await cells("td:last-child"), [
    "  a   b ",
    "a\\nb",
    "U+202E123",
    "<b>x</b>",
    "null",
    "null",
    "missing",
    `${"9".repeat(500)}…truncated`,
  ]);
  assert.deepEqual(await cells(".remark"), ["\\n", "U+202E", "null", "missing", "truncated"]);
  const clipped = await person
    .role("cell")
    .evaluateAll((all) => all.filter((cell) => cell.scrollWidth > cell.clientWidth).length);
  assert.equal(clipped, 0);
  await person.judge("marks");
});
