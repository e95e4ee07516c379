// Measures the first view: from asking for the address until the form to sign in is painted, in a new
// tab of a browser that runs already, with nothing cached or stored. A page of one word, measured
// in turns with it, shows what the browser takes by itself. Nothing here is judged.

import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { launch } from "./browser.js";
import { startNode } from "./server.js";

const TURNS = 11;
/** Opening a tab, and looking into it, take processor time that is not the page's. */
const REST_MS = 700;

const bare = createServer((_, answer) => answer.end("<!doctype html><h1>Basalt</h1>"));
await once(bare.listen(0, "127.0.0.1").unref(), "listening");
const [node, browser] = await Promise.all([startNode(), launch()]);
const context = await browser.newContext();
const devtools = await context.newCDPSession(await context.newPage());

async function visit(url) {
  await devtools.send("Network.clearBrowserCache");
  const page = await context.newPage();
  await sleep(REST_MS);
  await page.goto(url);
  await sleep(REST_MS);
  const seen = await page.evaluate(async () => {
    const painted = () => performance.getEntriesByName("first-contentful-paint")[0];
    while (!painted()) await new Promise(requestAnimationFrame);
    localStorage.clear();
    const bytes = performance.getEntries().reduce((sum, one) => sum + (one.transferSize ?? 0), 0);
    return { ms: Math.round(painted().startTime), bytes };
  });
  await page.close();
  return seen;
}

const pages = [
  ["the first view", node.console, []],
  ["a page of one word", `http://127.0.0.1:${bare.address().port}`, []],
];
for (let turn = 0; turn < TURNS; turn++) {
  for (const [, url, visits] of pages) visits.push(await visit(url));
}
for (const [name, , visits] of pages) {
  const { ms, bytes } = visits.sort((one, other) => one.ms - other.ms)[TURNS >> 1];
  const spread = `${visits[0].ms} to ${visits.at(-1).ms}`;
  console.log(`${name}: ${ms} ms (median of ${TURNS}, ${spread}), ${Math.ceil(bytes / 1024)} KiB`);
}
await Promise.all([browser.close(), node.stop()]);
