// Notification targets, workers, settings and healing on a cluster of two nodes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, afterEach, test } from "node:test";
import { admin, configure, personWith, shows } from "./background.js";
import { Person, launch } from "./browser.js";
import { freePort, signIn, startCluster, until } from "./server.js";

const [[node, peer], browser] = await Promise.all([startCluster(), launch()]);
const hook = { status: 503, accepted: 0, port: await freePort() };
const receiver = createServer((request, response) => {
  if (hook.status === 200 && request.method === "POST") hook.accepted++;
  request.resume();
  response.writeHead(hook.status).end();
});
await once(receiver.listen(hook.port, "127.0.0.1"), "listening");
after(() => Promise.all([browser.close(), node.stop(), peer.stop(), receiver.close()]));

const person = await Person.at(browser, node.console);
afterEach(() => person.hasSeenNoFault());
await person.signIn();
await node.put("/photos");
await node.put("/photos/first", "x");

const peerHost = new URL(peer.url).host;
const endpoint = `http://127.0.0.1:${hook.port}/secret-path`;
const activity = async () => (await admin(node, "GET", "activity")).nodes;

test("a webhook shows the queue and last error of another node, and then its recovery", async () => {
  await person.follow("Notification targets");
  await person.press("Add event target");
  await person.submit("Save", { Name: "index", endpoint });
  await node.put(
    "/photos?notification",
    `<NotificationConfiguration><QueueConfiguration>
      <Queue>arn:minio:sqs::index:webhook</Queue><Event>s3:ObjectAccessed:Get</Event>
    </QueueConfiguration></NotificationConfiguration>`,
  );
  await Promise.all([1, 2, 3].map(() => peer.get("/photos/first")));
  const target = person.role("group", "index");
  await person.sees("Failing on 1 of 2 nodes");
  await shows(target, { Queue: "3", Delivered: "0", "Time left": "Not shrinking" });
  hook.status = 200;
  await person.judge("targets");
  await shows(target, { Queue: "0", Delivered: "3" });
  assert.equal(hook.accepted, 3);
  await person.sees("Delivering");
  await person.sees(`${peerHost}the endpoint returned 503`);
  assert.doesNotMatch(JSON.stringify(await activity()), /secret-path/);
});

test("a webhook is not overwritten by a new one, and can be disabled and deleted", async () => {
  await configure(node, `audit_webhook:siem endpoint=${endpoint}`);
  const isActive = async () => JSON.stringify(await activity()).includes("audit_webhook:siem");
  await until("it is active", isActive);
  await person.open("targets");
  await person.press("Add audit target");
  await person.fill({ Name: "siem", endpoint: `${endpoint}/other` });
  await person.press("Save");
  await person.sees("already exists");
  await person.press("Cancel");
  await person.press("Edit audit target siem");
  await person.submit("Save", { enable: "off" });
  await person.sees("Disabled");
  assert.equal(await isActive(), false);
  await person.press("Delete audit target siem");
  await person.submit("Delete");
  await person.role("group", "siem").waitFor({ state: "detached" });
});

test("a broker is added from the targets, and a wrong address is named", async () => {
  const address = `127.0.0.1:${await freePort()}`;
  await person.open("targets");
  await person.follow("Redis");
  await person.press("Add another");
  await person.fill({ Name: "cache", address, key: "objects" });
  await person.press("Save");
  await person.sees(`notify_redis:cache cannot use redis://${address}`);
  await person.press("Cancel");
});

test("compression shows the space that all nodes have saved", async () => {
  await configure(node, "compression enable=on");
  await Promise.all([node, peer].map((one) => one.put("/photos/a.log", "line\n".repeat(1 << 18))));
  await person.open("settings");
  await person.follow("Compression");
  await shows(person.role("region", "Space saved"), { Compressed: "2.5 MiB" });
  await person.sees("(99 %)");
  await person.judge("compression");
});

test("settings show comments and keys without effect, and notice a concurrent change", async () => {
  await configure(node, 'site name=berlin comment="<b>rack</b> 7"');
  await person.open("settings");
  await person.sees("<b>rack</b> 7");
  await person.page.getByText("Accepted only for compatibility").click();
  await person.sees("berlin");
  await person.judge("settings-unused");
  await person.follow("Other");
  await person.role("region", "ILM").waitFor();
  await person.follow("Master key");
  await person.sees("There is no master key");
  await person.follow("Scanner");
  await person.edit("Scanner");
  await configure(peer, "scanner speed=slow");
  await person.fill({ speed: "fast" });
  await person.press("Save");
  await person.sees("have changed since the page loaded");
  const stored = await (await signIn(node)).admin("GET", "get-config-kv?key=scanner");
  assert.match(await stored.text(), /speed=slow /);
});

test("workers are listed for both nodes, and a freeze is shown and ended", async () => {
  await admin(peer, "POST", "service?action=freeze");
  const waiting = peer.get("/photos/first");
  await person.open("workers");
  await person.sees(new RegExp(`S3 requests are frozen on .*${peerHost}`));
  await person.judge("workers");
  await person.press("Unfreeze");
  assert.equal(await waiting, "x");
  await person.press("scrub");
  await person.sees("4 of 4");
  await person.judge("worker");
  await person.fill({ "Filter instances": peerHost });
  await person.sees("2 of 4");
});

test("rate and time left add up over nodes, and survive a restart of the counters", async (t) => {
  // Real healing holds no steady pace, so the answers are changed on their way.
  const [nodes, status] = [await activity(), await admin(node, "POST", "background-heal/status")];
  Object.assign(status.sets[0].disks[1], {
    healing: true,
    heal_info: {
      started: "2031-01-01T10:00:00Z",
      last_update: "2031-01-01T10:17:04Z",
      objects_total_size: 4 * 2 ** 30,
      bytes_done: 2 ** 30,
    },
  });
  const report = (seconds, processed, backlog) => {
    for (const one of nodes) {
      one.time = new Date(seconds * 1000).toISOString();
      Object.assign(one.workers.find(({ name }) => name === "healing").progress, {
        processed,
        backlog,
      });
    }
  };
  t.after(() => person.page.unrouteAll());
  await person.page.route(/activity$/, (route) => route.fulfill({ json: { nodes } }));
  await person.page.route(/background-heal/, (route) => route.fulfill({ json: status }));
  const card = person.role("region", "Progress");
  report(0, 9000, 6100);
  await person.open("healing");
  await shows(card, { Queue: "6,100 keys", Rate: "Measuring…" });
  report(10, 9050, 6000);
  await shows(card, { Rate: "10 keys/s", "Time left": "10 min" });
  report(20, 0, 5900);
  await shows(card, { Healed: "0 keys", Rate: "Measuring…" });
  report(30, 20, 5800);
  await shows(card, { Rate: "4 keys/s" });
  await shows(card.getByRole("group"), {
    Rebuilt: "1 GiB of 4 GiB",
    Rate: "1 MiB/s",
    "Time left": "51 min",
  });
  await person.judge("healing");
});

test("a decommission shows its share, rate and time left", async (t) => {
  // A real one with all drives online ends too quickly, so the answer is changed on its way.
  const json = await admin(node, "GET", "pools/list");
  const info = Object.assign(json[0].decommissionInfo, {
    startTime: "2031-01-01T10:00:00Z",
    totalSize: 10 * 2 ** 40,
    currentSize: 5 * 2 ** 40,
    bytesLeft: 3 * 2 ** 40,
    bytesDecommissioned: 2 ** 40,
  });
  t.after(() => person.page.unrouteAll());
  await person.page.route(/pools%2Flist$/, (route) => {
    info.bytesDecommissioned += 2 ** 28;
    return route.fulfill({ json });
  });
  await person.open("pools");
  await person.sees("25 %");
  await shows(person.role("group", "Pool 1"), { Rate: /MiB\/s$/, "Time left": /\d h/ });
});

for (const [action, pages] of Object.entries({
  ServerInfo: {
    Healing: "4 of 4 drives online",
    Pools: "Raw in use",
    "Notification targets": "Delivered",
  },
  Heal: { Healing: "4 of 4 drives online" },
  ConfigUpdate: { "Notification targets": "No status" },
  Rebalance: { Pools: "with another pool" },
})) {
  test(`a user with only admin:${action} sees pages without errors`, async (t) => {
    const user = await personWith(browser, node, action);
    t.after(() => user.page.close());
    user.page.on("response", (response) => {
      if (response.status() === 403 && response.url().includes("admin"))
        user.faults.push(response.url());
    });
    for (const [link, text] of Object.entries(pages)) {
      await user.follow(link);
      await user.sees(text);
      assert.equal(await user.role("alert").count(), 0);
      assert.equal(await user.role("button", "Scan").count(), Number(action === "Heal"));
      assert.equal(
        await user.role("button", "Add event target").count(),
        Number(action === "ConfigUpdate"),
      );
    }
    user.hasSeenNoFault();
  });
}

test("with a node down, pages say what they omit, and degraded objects are listed in pages", async () => {
  const body = "x".repeat(200_000);
  for (let key = 100; key < 203; key++) await node.put(`/photos/raw/${key}`, body);
  await peer.stop();
  await person.open("workers");
  for (const [link, text] of [
    ["Workers", "orphan-sweep"],
    ["Notification targets", "Dropped"],
    ["Pools", "Raw in use"],
    ["Healing", "Waiting for 2 drives"],
  ]) {
    await person.follow(link);
    await person.sees(text);
    await person.sees(`omit 1 node: ${peerHost}`);
  }
  await person.fill({ Bucket: "photos", Prefix: "raw/" });
  await person.press("Scan");
  await person.sees("photos/raw/199");
  await person.press("Next");
  await person.sees("Scan complete: 103 found in 103 versions");
  await person.sees("photos/raw/202");
  assert.equal(await person.role("cell", /^photos/).count(), 3);
  await shows(person.front, { State: "Degraded", Shards: "2 present, 2 needed" });
  await person.judge("degraded");
});
