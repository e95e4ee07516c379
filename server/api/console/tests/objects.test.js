// Buckets and objects, as a person handles them. What was done is judged by a client of S3.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { after, afterEach, test } from "node:test";
import { crc32, gzipSync } from "node:zlib";
import { strFromU8, unzipSync } from "fflate";
import { parquetWriteBuffer } from "hyparquet-writer";
import { Person, launch } from "./browser.js";
import { pdf, tarball } from "./samples.js";
import { newFolder, signIn, startNode, until } from "./server.js";

const env = {
  MINIO_SITE_REGION: "eu-north-9",
  MINIO_KMS_SECRET_KEY: `master:${randomBytes(32).toString("base64")}`,
};
const [node, browser] = await Promise.all([startNode({ env }), launch()]);
after(() => Promise.all([browser.close(), node.stop()]));

const person = await Person.at(browser, node.console);
const { page } = person;
afterEach(() => person.hasSeenNoFault());
await person.signIn();
const local = newFolder();

async function openNew(bucket, objects = {}) {
  await node.put(`/${bucket}`);
  await Promise.all(
    Object.entries(objects).map(([key, body]) => node.put(`/${bucket}/${key}`, body)),
  );
  await person.open("buckets", { bucket });
}

async function choose(button, files) {
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), person.press(button)]);
  await chooser.setFiles(files);
}

async function downloaded(begin) {
  const [download] = await Promise.all([page.waitForEvent("download"), begin()]);
  return { name: download.suggestedFilename(), bytes: readFileSync(await download.path()) };
}

/** The requests for this object from now on. */
function requestsFor(method, key) {
  const seen = [];
  page.on(
    "request",
    (one) =>
      one.method() === method &&
      one.url().includes("api/relay") &&
      one.url().includes(key) &&
      seen.push(one),
  );
  return seen;
}

async function bytesOf(requests) {
  const answers = await Promise.all(requests.map((one) => one.response()));
  return answers
    .map((one) => Number(one.headers()["content-length"]))
    .reduce((sum, size) => sum + size);
}

test("a folder is browsed page by page and by prefix, and deleted", async () => {
  const keys = Array.from({ length: 105 }, (_, at) => [`2031/line-${100 + at}`, "x"]);
  await openNew("logs", { ...Object.fromEntries(keys), "2031.txt": "stays" });
  await person.follow("2031/");
  await person.sees("Page 1 · 100 entries");
  await person.press("Next page");
  await person.sees("Page 2 · 5 entries");
  await person.fill({ "Find by prefix": "line-15" });
  await person.sees("Page 1 · 10 entries");
  await person.press("New folder");
  await person.submit("Create", { Name: "old" });
  await person.sees("Nothing here yet");
  await person.follow("logs");
  await person.fill({ "Select 2031/": true });
  await person.press("Delete");
  await person.submit("Delete");
  assert.deepEqual((await node.get("/logs")).match(/(?<=<Key>)[^<]*/g), ["2031.txt"]);
});

test("a page costs the same among 30,000 keys as among 300", async (t) => {
  const cost = async (bucket, keys) => {
    const names = Array.from({ length: keys }, (_, at) => `all/${100_000 + at}`);
    await node.put(`/${bucket}`);
    await node.put(`/${bucket}/all.tar`, tarball(names), {
      "x-amz-meta-snowball-auto-extract": "true",
    });
    const asked = requestsFor("GET", `${bucket}%3Fprefix`);
    const steps = [
      [() => person.open("buckets", { bucket }), "all/"],
      [() => person.follow("all/"), "100099"],
      [() => person.press("Next page"), "100199"],
      [() => person.fill({ "Find by prefix": `${999 + keys / 100}` }), `${99_999 + keys}`],
    ];
    const costs = [];
    for (const [step, last] of steps) {
      await step();
      await person.role("link", last).waitFor();
      const elements = await page.locator("*").count();
      costs.push({ requests: asked.length, bytes: await bytesOf(asked.splice(0)), elements });
    }
    return costs;
  };
  const [small, large] = [await cost("small", 300), await cost("large", 30_000)];
  assert.deepEqual(large, small);
  t.diagnostic(`a page: ${JSON.stringify(large[2])}`);
});

test("files and folders are dropped or chosen, and come back alone or as a zip", async () => {
  const files = { "trip/day 1/plan.txt": "plan", "trip/empty": "", "résumé.md": "mine" };
  mkdirSync(`${local}/trip/day 1`, { recursive: true });
  for (const [name, text] of Object.entries(files)) writeFileSync(`${local}/${name}`, text);
  await openNew("documents");
  await person.sees("Drop files or folders anywhere");
  const devtools = await page.context().newCDPSession(page);
  const data = { items: [], files: [`${local}/trip`, `${local}/résumé.md`], dragOperationsMask: 1 };
  const drag = (type, x = 700) =>
    devtools.send("Input.dispatchDragEvent", { type, x, y: 400, data });
  await drag("dragEnter");
  await drag("dragOver");
  await person.sees("Drop to upload");
  // On another element, which has had no dragover event yet.
  await drag("drop", 50);
  await person.sees("3 of 3 files uploaded");
  await choose("Upload folder", `${local}/trip/day 1`);
  await person.sees("4 of 4 files uploaded");
  await person.sees("3 entries");
  assert.equal(await node.get("/documents/day 1/plan.txt"), "plan");
  await person.fill({ "Select trip/": true, "Select résumé.md": true });
  await person.judge("objects");
  const zip = await downloaded(() => person.press("Download as zip"));
  assert.equal(zip.name, "documents.zip");
  assert.deepEqual(
    Object.fromEntries(
      Object.entries(unzipSync(zip.bytes)).map(([name, bytes]) => [name, strFromU8(bytes)]),
    ),
    files,
  );
  // What is stored compressed is saved as it is stored.
  await node.put("/documents/résumé.md", gzipSync("mine"), { "content-encoding": "gzip" });
  assert.deepEqual(await downloaded(() => person.follow("Download résumé.md")), {
    name: "résumé.md",
    bytes: gzipSync("mine"),
  });
});

test("a zip that would lack an object fails", async () => {
  await openNew("fleeting", { here: "1", vanishing: "2" });
  await person.fill({ "Select all on this page": true });
  await node.s3("DELETE", "/fleeting/vanishing");
  // The browser tells of it where the download had begun, and else the page does.
  let failure;
  page.once("download", async (download) => (failure = await download.failure()));
  await person.press("Download as zip");
  await until(
    "it has failed",
    () => failure || person.front.getByText("An object was deleted").count(),
  );
});

test("a large upload is paused, survives the page, and sends only parts that lack or differ", async () => {
  const content = randomBytes(17 << 20);
  writeFileSync(`${local}/disk.img`, content);
  await openNew("backups");
  await page.route(/partNumber%3D3/, () => {});
  await choose("Upload files", `${local}/disk.img`);
  await person.sees("16 MiB of 17 MiB");
  const upload = `/backups/disk.img?uploadId=${/<UploadId>([^<]+)/.exec(await node.get("/backups?uploads"))[1]}`;
  await until(
    "two parts are there",
    async () => (await node.get(upload)).match(/<Part>/g)?.length === 2,
  );
  await person.press("Pause disk.img");
  await person.sees("Paused at 16 MiB");
  await page.reload();
  await page.unrouteAll();
  const checksum = (bytes) =>
    Buffer.from(crc32(bytes).toString(16).padStart(8, "0"), "hex").toString("base64");
  await node.put(`${upload}&partNumber=2`, "other", { "x-amz-checksum-crc32": checksum("other") });
  const sent = requestsFor("PUT", "disk.img");
  await choose("Upload files", `${local}/disk.img`);
  await person.sees(`CRC32 ${checksum(content)} verified`);
  assert.deepEqual(sent.map((one) => one.url().at(-1)).sort(), ["2", "3"]);
  assert(content.equals((await downloaded(() => person.follow("Download disk.img"))).bytes));
});

test("a body that changes on its way is refused, and can be sent again", async () => {
  await openNew("inbox");
  await page.route(/note\.txt/, (route) => route.continue({ postData: "wrong" }), { times: 1 });
  await choose("Upload files", {
    name: "note.txt",
    mimeType: "text/plain",
    buffer: Buffer.from("right"),
  });
  await person.sees("1 failed");
  assert.equal((await node.s3("HEAD", "/inbox/note.txt")).status, 404);
  await person.press("Resume note.txt");
  await person.sees("1 of 1 file uploaded");
  assert.equal(await node.get("/inbox/note.txt"), "right");
});

test("names are text, and mean exactly their object", async () => {
  const names = ["<img src=x onerror=alert(1)>", `a+b %41 &?#"'`, "雪 ☃", ".."];
  const root = await signIn(node);
  await node.put("/names");
  for (const name of names) await root.relay("PUT", `/names/${encodeURIComponent(name)}`, name);
  await person.open("buckets", { bucket: "names" });
  for (const name of names) {
    await person.follow(name);
    assert.equal(await person.role("group", "Content").textContent(), JSON.stringify(name));
    await person.role("heading", name).waitFor();
    await person.press("Close");
  }
  assert.equal(await page.locator("main img").count(), 0);
  await person.fill({ "Select all on this page": true });
  await person.press("Delete");
  await person.submit("Delete");
  assert.doesNotMatch(await node.get("/names"), /<Key>/);
});

test("images and video are shown", async () => {
  const video = await page.evaluate(async () => {
    const canvas = document.createElement("canvas");
    const painting = setInterval(
      () => canvas.getContext("2d").fillRect(0, 0, 300 * Math.random(), 150),
      30,
    );
    const [recorder, pieces] = [
      new MediaRecorder(canvas.captureStream(), { mimeType: "video/webm;codecs=vp8" }),
      [],
    ];
    recorder.ondataavailable = ({ data }) =>
      data.size > 0 && pieces.push(data) === 4 && recorder.stop();
    recorder.start(50);
    await new Promise((resolve) => (recorder.onstop = resolve));
    clearInterval(painting);
    return [...new Uint8Array(await new Blob(pieces).arrayBuffer())];
  });
  await openNew("media", {
    "screen.png": await page.screenshot({ caret: "initial" }),
    "logo.svg": '<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9" onload="alert(1)"/>',
    "film.webm": Buffer.from(video),
  });
  const ofVideo = requestsFor("GET", "film.webm");
  for (const name of ["screen.png", "logo.svg", "film.webm"]) {
    await person.follow(name);
    await until(`${name} is shown`, () =>
      person.front.locator(".preview").evaluate((one) => one.naturalWidth || one.videoWidth),
    );
    await person.press("Close");
  }
  assert.equal((await ofVideo[0].response()).status(), 206);
});

test("of a PDF only the pages that are looked at are read", async () => {
  await openNew("papers", {
    "paper.pdf": pdf(80, 100 << 10),
    "page.pdf": "<!doctype html><script>alert(1)</script>",
  });
  const asked = requestsFor("GET", "paper.pdf");
  await person.follow("paper.pdf");
  await person.sees("Chapter 1");
  await person.fill({ Page: "40" });
  await person.sees("Chapter 40");
  await person.press("Next page");
  await person.sees("Chapter 41");
  const middle = (canvas) => [
    ...canvas.getContext("2d").getImageData(canvas.width / 2, canvas.height / 2, 1, 1).data,
  ];
  assert.deepEqual(await page.locator("canvas").evaluate(middle), [0, 0, 0, 255]);
  assert((await bytesOf(asked)) < 1 << 20);
  await person.judge("pdf");
  await node.put("/papers/paper.pdf", pdf(1, 0));
  await person.fill({ Page: "60" });
  await person.role("alert").waitFor();
  await person.press("Close");
  await until("the worker has ended", () => page.workers().length === 0);
  await person.follow("paper.pdf");
  await person.press("Open in viewer");
  await until("the viewer has opened", () =>
    page.frames().some((frame) => frame.url().startsWith("chrome-extension:")),
  );
  await person.press("Close");
  await person.follow("page.pdf");
  await person.role("alert").waitFor();
  await person.press("Open in viewer");
  await until("a page is taken for nothing but a PDF", () =>
    page
      .locator("iframe")
      .evaluate((frame) => frame.contentDocument?.contentType === "application/pdf"),
  );
});

test("CSV and Parquet are tables, of which little is read", async () => {
  const column = (name, type, value) => ({
    name,
    type,
    data: Array.from({ length: 40_000 }, (_, at) => value(at)),
  });
  const parquet = parquetWriteBuffer({
    rowGroupSize: 2000,
    columnData: [
      column("id", "INT64", BigInt),
      column("fare", "DOUBLE", (at) => at + 0.25),
      column("rider", "STRING", () => randomBytes(24).toString("hex")),
    ],
  });
  await openNew("lake", {
    "rides.parquet": parquet,
    "broken.parquet": "this is no table",
    "cities.csv": 'city;people\r\n"Au; ""Süd""";1200\r\nOslo;\r\n',
    "long.csv": `a,b\n${"1,2\n".repeat(500_000)}`,
  });
  await person.follow("cities.csv");
  await person.sees("2 columns · 2 rows");
  assert.deepEqual(await person.role("cell").allTextContents(), ['Au; "Süd"', "1200", "Oslo", ""]);
  await person.sees("integer");
  await person.judge("table");
  for (const [name, ...texts] of [
    ["long.csv", "first 100 rows"],
    ["rides.parquet", "first 100 of 40,000 rows", "int64", "99.25"],
  ]) {
    const asked = requestsFor("GET", name);
    await person.press("Close");
    await person.follow(name);
    for (const text of texts) await person.sees(text);
    assert((await bytesOf(asked)) < 1 << 20, name);
  }
  await person.press("Close");
  await person.follow("broken.parquet");
  await person.role("alert").waitFor();
});

test("restoring a version and editing metadata keep encryption, class and protection", async () => {
  await node.put("/vault", undefined, { "x-amz-bucket-object-lock-enabled": "true" });
  for (const algorithm of ["AES256", "aws:kms"]) {
    const [key, attributes] = [
      algorithm.replace(":", "-"),
      {
        "x-amz-server-side-encryption": algorithm,
        "x-amz-storage-class": "REDUCED_REDUNDANCY",
        "x-amz-website-redirect-location": "/elsewhere",
        "x-amz-object-lock-legal-hold": "ON",
        "x-amz-object-lock-mode": "GOVERNANCE",
        "x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00.000Z",
      },
    ];
    const hasKept = async () => {
      const answer = await node.s3("GET", `/vault/${key}`);
      assert.equal(await answer.text(), "first");
      const found = Object.keys(attributes).map((name) => [name, answer.headers.get(name)]);
      assert.deepEqual(Object.fromEntries(found), attributes);
    };
    await node.put(`/vault/${key}`, "first", attributes);
    await node.put(`/vault/${key}`, "second");
    await person.open("buckets", { bucket: "vault" });
    await person.follow(key);
    await person.follow("Versions");
    await person.press("Restore");
    await person.submit("Restore");
    await hasKept();
    await person.follow("Details");
    await person.sees("Governance, until");
    await person.edit("Metadata");
    await person.press("Add entry");
    await person.submit("Save", { "Name 1": "state", "Value 1": "reviewed" });
    await person.sees("reviewed");
    await hasKept();
  }
});

test("a deleted object is restored, described and shared", async () => {
  const object = "/reports/q1 plan.txt";
  await openNew("reports");
  await node.put(
    "/reports?versioning",
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
  );
  for (const text of ["first", "second"])
    await node.put(object, text, { "cache-control": "max-age=7", "x-amz-meta-state": "draft" });
  await person.press("Refresh");
  await person.follow("q1 plan.txt");
  await person.press("Delete");
  await person.submit("Delete");
  await person.sees("Nothing here yet");
  await person.fill({ "Show deleted": true });
  await person.follow("q1 plan.txt");
  await person.role("button", "Restore").nth(1).click();
  await person.submit("Restore");
  assert.equal(await node.get(object), "first");
  await person.sees("Current");
  await person.judge("versions");
  await person.follow("Details");
  await person.edit("Tags");
  await person.submit("Save", { "Name 1": "year", "Value 1": "2031" });
  await person.edit("Metadata");
  await person.press("Add entry");
  await person.submit("Save", { "Name 2": "author", "Value 2": "Zoë 雪" });
  await person.sees("Zoë 雪");
  const { headers } = await node.s3("GET", object);
  assert.deepEqual(
    ["cache-control", "x-amz-meta-state", "x-amz-tagging-count"].map((name) => headers.get(name)),
    ["max-age=7", "draft", "1"],
  );
  await person.judge("details");
  await person.press("Share");
  await person.field("Expires after").selectOption("1 hour");
  const link = () => person.field("Link").inputValue();
  await until("the link is for an hour", async () =>
    Buffer.from((await link()).split("/").pop(), "base64url").includes("X-Amz-Expires=3600&"),
  );
  await person.press("Copy");
  await person.sees("Copied");
  await person.judge("share");
  const stranger = await Person.at(browser, await link());
  await stranger.sees("first");
  await person.open("buckets");
  await person.judge("buckets");
});
