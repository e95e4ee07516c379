// The benchmark page, on a cluster of two nodes.

import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { Person, launch } from "./browser.js";
import { signIn, startCluster, until } from "./server.js";

const [[node, peer], browser] = await Promise.all([startCluster(), launch()]);
after(() => Promise.all([browser.close(), node.stop(), peer.stop()]));

const root = await signIn(node);
const person = await Person.at(browser, node.console);
afterEach(() => person.hasSeenNoFault());
await person.signIn();
await person.follow("Benchmark");

const RUN = "bench/run?duration=100ms&connections=1&sizes=4KiB";
const hasTestBucket = async () => (await node.get("/")).includes("basalt-bench-");
const lastLine = async (answer) =>
  JSON.parse((await (await answer).text()).trim().split("\n").at(-1));

test("a run that would take too much memory or time is refused", async () => {
  await person.fill({ "Object sizes": "1GiB" });
  await person.press("Start");
  await person.sees(/"1GiB" is not an object size .* at most 64 MiB/);
  await person.fill({ "Object sizes": Array(9).fill("4KiB").join() });
  await person.press("Start");
  await person.sees("at most 8 object sizes");
});

test("a run shows charts and leaves no bucket behind", async () => {
  await person.fill({ "Seconds per step": "0.3", "Object sizes": "4KiB, 1MiB", Connections: "2" });
  await person.press("Start");
  const chart = person.role("region", "S3 throughput");
  await chart.waitFor();
  assert.deepEqual(await chart.getByRole("term").allTextContents(), [
    "PUT 4 KiB",
    "GET 4 KiB",
    "PUT 1 MiB",
    "GET 1 MiB",
  ]);
  for (const speed of await chart.getByRole("definition").allTextContents())
    assert.match(speed, /^[1-9][\d.,]* \w+\/s$/);
  assert.equal(
    await person
      .role("region", "Drive speed")
      .getByText(/drive\d/)
      .count(),
    4,
  );
  assert.equal(
    await person
      .role("region", /^Network/)
      .getByRole("term")
      .count(),
    2,
  );
  assert.equal(await hasTestBucket(), false);
  await person.judge("benchmark");
});

test("a run survives a visit to another page, excludes a second one, and can be stopped", async () => {
  // Unless it is stopped, this run takes over five minutes.
  const sizes = Array(8).fill("4KiB").join();
  await person.fill({
    Drives: false,
    Network: false,
    "Seconds per step": "20",
    "Object sizes": sizes,
  });
  await person.press("Start");
  await person.sees(/requests\/s · about \d+ min left/);
  await person.follow("Buckets");
  await person.sees("basalt-bench-");
  assert.match((await lastLine(root.admin("POST", RUN))).failure.cause, /running another one/);
  await person.follow("Benchmark");
  await person.press("Stop");
  await person.sees("You stopped the benchmark");
  await until("the test bucket is deleted", async () => !(await hasTestBucket()));
});

test("a run has only the rights of its user", async () => {
  const user = { name: "monitor", secret: "secret of the monitor" };
  await root.admin("PUT", "add-user?accessKey=monitor", {
    secretKey: user.secret,
    status: "enabled",
  });
  const monitor = await signIn(peer, user);
  assert.equal(await monitor.status("POST", `/minio/admin/v3/${RUN}`), 403);
  await root.admin(
    "PUT",
    "set-user-or-group-policy?userOrGroup=monitor&isGroup=false&policyName=diagnostics",
  );
  const { failure } = await lastLine(monitor.admin("POST", RUN));
  assert.match(failure.remedy, /allow this user s3:\*/);
  assert.equal(await hasTestBucket(), false);
});

test("a node that is down causes one warning, and the other is measured", async () => {
  await peer.stop();
  await person.open("benchmark");
  await person.fill({ "S3 requests": false, "Seconds per step": "0.1" });
  await person.press("Start");
  await person.role("region", "Drive speed").getByText("drive1").waitFor();
  assert.equal(await person.page.getByText("Not measured").count(), 1);
  await person.page.getByText(/^\d+ more$/).click();
  await person.sees(`network of ${new URL(peer.url).host}`);
  await person.judge("benchmark-node-down");
});
