// The readers for text, CSV and JSON Lines: dialects, encodings, compression and limits.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { brotliCompressSync, gzipSync } from "node:zlib";
import { preview, zstd } from "./previews/harness.js";

const LIMIT = 256 << 10;

/** A table in one line: cells are joined by "¦" and rows by " / ". */
async function table(...object) {
  const { names, rows } = await preview(...object);
  return [names, ...rows].map((row) => row.join("¦")).join(" / ");
}
const note = async (...object) => (await preview(...object)).notes.join(" ");

test("CSV fields are kept as written, in every dialect", async () => {
  for (const [text, expected] of [
    ["a,a\n007,12345678901234567890.10", "a¦a / 007¦12345678901234567890.10"],
    ['a,b\r\n"x\r\n""y""", z \r\n\r\n1,', 'a¦b / x\r\n"y"¦ z  / 1¦'],
    ["a|b\r1|2\r", "a¦b / 1¦2"],
    ["price, net;name\n1,5;x\n2;y\n", "price, net¦name / 1,5¦x / 2¦y"],
    ["sep=;\na,b;c\n1,2;3\n", "a,b¦c / 1,2¦3"],
    ["price\n1,5\n\n2,5\n", "price / 1,5 /  / 2,5"],
    ["name\nDoe, Jo\nRoe, Al\n", "name / Doe, Jo / Roe, Al"],
    ['a,b\n"say \\"x\\", y",2\n', 'a¦b / say "x", y¦2'],
    ['a,b\n"C:\\",5" disk\n', 'a¦b / C:\\¦5" disk'],
    ['a\tb\n"x" y\t"\n', 'a¦b / "x" y¦"'],
    ["Report\n\na;b\n1;2\n", "a¦b / 1¦2"],
    ["Report,\n,\na,b\n1,2\n", "a¦b / 1¦2"],
    ["a,\nx,y\nz,w\n", "a¦ / x¦y / z¦w"],
    ["a,b\n  \nx\0,2\n", "a¦b / x\0¦2"],
    ["Report, May\n\na;b\n1;2\n3;4\n", "a¦b / 1¦2 / 3¦4"],
    ["a,b\n1\n1,2,3\n", "a¦b¦ / 1¦«missing»¦«missing» / 1¦2¦3"],
    [`a\n${"x".repeat(499)}🪨`, `a / ${"x".repeat(499)}…«truncated»`],
  ]) {
    assert.equal(await table("a.csv", text), expected);
  }
  assert.equal(await table("a.tsv", "a,b,c\td\n1,2,3\t4"), "a,b,c¦d / 1,2,3¦4");
});

test("irregular files say what is irregular", async () => {
  assert.match(await note("a.csv", "a,b\n1,2\n1,2,3\n"), /row 2 has 3/);
  assert.match(await note("a.csv", "Report\na,b\n1,2\n"), /Above the header: Report/);
  for (const [name, text] of [
    ["a.csv", 'a,b\n1,"2\n3,4\n'],
    ["a.jsonl", '{"a":1}\n{"a":\n'],
    ["a.jsonl", "{}\n[1]"],
  ]) {
    const shown = await preview(name, text);
    assert.equal(shown.text, text);
    assert.match(shown.notes[0], /Shown as text.*line 2/);
  }
});

test("encodings are detected, and a guess is reported", async () => {
  const text = "a,b\nSüd,2\n";
  for (const marked of [text, `\ufeff${text}`]) {
    const wide = () => Buffer.from(marked, "utf16le");
    for (const bytes of [marked, wide(), wide().swap16()])
      assert.equal(await table("a.csv", bytes), "a¦b / Süd¦2");
  }
  const legacy = Buffer.from(text, "latin1");
  assert.match(await note("a.csv", legacy), /shown as Windows-1252/);
  assert.equal(
    await table("a.csv", legacy, { contentType: "text/csv; charset=windows-1251" }),
    "a¦b / Sьd¦2",
  );
  assert.match(await note("a.txt", [...Buffer.from(text), 0xff]), /not valid UTF-8/);
  const cut = await preview("a.txt", "€".repeat(LIMIT));
  assert.deepEqual([cut.text.at(-1), cut.isTruncated, cut.notes], ["€", true, []]);
});

test("JSON Lines keeps digits, repeated keys and types", async () => {
  for (const [text, expected] of [
    [
      '{"a":9007199254740993}\n{"a":[1.10, {"b":1e999}]}',
      'a / 9007199254740993 / [1.10, {"b":1e999}]',
    ],
    ['{"a":1,"a":2}\r\n\r\n{"a":null}\r\n', "a¦a / 1¦2 / «null»¦«missing»"],
    ['{"a":"1"}\n{"a":-0}\n{"a":NaN}', 'a / "1" / -0 / NaN'],
    ['{"__proto__":"\\u00fc\\",:}","1":""}\n{}', '__proto__¦1 / ü",:}¦ / «missing»¦«missing»'],
  ]) {
    for (const name of ["a.jsonl", "a.json", "part-0"])
      assert.equal(await table(name, text), expected);
  }
  const document = '{"a":9007199254740993,"a":1}';
  assert.equal((await preview("a.json", document)).text, document);
});

test("a row that the range cuts is left out", async () => {
  for (const [name, text] of [
    ["a.csv", `a,b\n1,2\n3,${"4".repeat(LIMIT)}\n`],
    ["a.csv", `a,b\n1,2\n3,"${"4,5\n".repeat(LIMIT)}"\n`],
    ["a.jsonl", `{"a":1,"b":2}\n{"a":${"4".repeat(LIMIT)}}\n`],
  ]) {
    const { rows, sheet } = await preview(name, text);
    assert.deepEqual([rows, sheet.totalRows], [[["1", "2"]], undefined]);
  }
});

for (const [ending, compress] of [
  ["gz", gzipSync],
  ["zst", zstd],
]) {
  test(`.${ending} is read across members, within limits`, async () => {
    const name = `a.csv.${ending}`;
    const members = Buffer.concat(["a,b\n1,", "", "2\n3,4\n"].map((part) => compress(part)));
    assert.equal(await table(name, members), "a¦b / 1¦2 / 3¦4");
    await assert.rejects(preview(name, members.subarray(0, -3)), /ends too early/);

    const lines = randomBytes(1 << 20)
      .toString("hex")
      .match(/.{64}/g);
    const large = await preview(name, compress(lines.join("\n")));
    assert.deepEqual(large.rows.flat(), lines.slice(1, 101));
    assert.deepEqual([large.bytesRead, large.sheet.totalRows], [LIMIT, undefined]);

    const gigabytes = Buffer.concat(Array(1000).fill(compress("x".repeat(8 << 20))));
    const { text, isTruncated } = await preview("data", gigabytes);
    assert.deepEqual([text, isTruncated], ["x".repeat(LIMIT), true]);
  });
}

test("damaged compressed data is refused", async () => {
  // From `zstd --long=31`, which adds a checksum and asks for a window of 2 GiB.
  const frame = Buffer.from("28b52ffd04a8410000612c620a312c320a35e7cace", "hex");
  for (const bytes of [frame, gzipSync("a,b\n1,2\n", { level: 0 })]) {
    assert.equal(await table("a.csv", bytes), "a¦b / 1¦2");
    bytes[bytes.indexOf("1,2")] ^= 1;
    await assert.rejects(preview("a.csv", bytes), /checksum does not match/);
  }
});

test("an unsupported compression is named", async () => {
  assert.match(await note("a.csv.bz2", "BZh91AY&SY"), /compressed with bzip2/);
  const brotli = brotliCompressSync("a,b\n1,2\n");
  assert.match(await note("a.csv", brotli, { contentEncoding: "br" }), /compressed with Brotli/);
});
