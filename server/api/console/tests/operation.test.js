// A cluster of two nodes, as an operator runs it.

import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { Person, launch } from "./browser.js";
import { signIn, startCluster, until } from "./server.js";

const [[node, peer], browser] = await Promise.all([startCluster(), launch()]);
after(() => Promise.all([browser.close(), node.stop(), peer.stop()]));

const person = await Person.at(browser, node.console);
const { page } = person;
afterEach(() => person.hasSeenNoFault());
await person.signIn();
await node.put("/my-bucket");
await node.put("/my-bucket/object", "x".repeat(1 << 20));

async function remove(name) {
  await person.press(`Delete ${name}`);
  await person.submit("Delete");
  await person.role("button", name).waitFor({ state: "detached" });
}

test("a session is good on every node", async () => {
  assert.equal(await (await signIn(node)).with({ node: peer }).status("HEAD", "/my-bucket"), 200);
});

test("a policy, a group and a user are made, take effect, and are removed", async () => {
  await person.follow("Policies");
  await person.press("Create policy");
  const template = await person.field("Policy document").inputValue();
  await person.fill({
    Name: "reading",
    "Policy document": template.replace("GetObject", "GetObjekt"),
  });
  await person.sees(/Not valid.*GetObjekt/);
  await person.press(/Go to line/);
  const selected = (area) => area.value.slice(area.selectionStart, area.selectionEnd).trim();
  assert.equal(
    await person.field("Policy document").evaluate(selected),
    '"Action": ["s3:GetObjekt"],',
  );
  await person.judge("policy-editor");
  await person.submit("Create", { "Policy document": template });
  await person.judge("policies");
  await person.follow("Groups");
  await person.press("Create group");
  await person.submit("Create", { Name: "analysts", reading: true });
  await person.judge("groups");
  await person.follow("Users");
  await person.press("Create user");
  await person.fill({ Name: "ada", Secret: "secret of ada", analysts: true, diagnostics: true });
  await person.judge("user-form");
  await person.submit("Create");
  await person.sees("diagnostics");
  await person.judge("users");
  await person.press("ada");
  await person.submit("Save", { diagnostics: false });

  const ada = await Person.at(browser, peer.console);
  await ada.signIn({ name: "ada", secret: "secret of ada" });
  await ada.sees("Read only");
  assert.deepEqual(await ada.role("navigation", "Main").getByRole("link").allTextContents(), [
    "Buckets",
    "Access keys",
  ]);
  await ada.press("Change your secret");
  await ada.submit("Save", {
    "Current secret": "secret of ada",
    "New secret": "another secret",
    "Confirm new secret": "another secret",
  });
  await signIn(node, { name: "ada", secret: "another secret" });
  await ada.follow("my-bucket");
  await ada.sees("1 entry");
  await remove("ada");
  await ada.press("Refresh");
  await ada.sees("Your session has ended");
  ada.hasSeenNoFault();
  await person.follow("Groups");
  await remove("analysts");
  await person.follow("Policies");
  await remove("reading");
});

test("an access key is made with a policy, keeps that when it is renamed, and is removed", async () => {
  await person.open("keys");
  await person.press("Create access key");
  const Expires = new Date(Date.now() + 30 * 86_400_000).toISOString().slice(0, 16);
  await person.submit("Create", {
    Name: "backup",
    Expires,
    "Restrict with a policy": true,
  });
  const [name, secret] = [
    await person.field("Access key").inputValue(),
    await person.field("Secret key").inputValue(),
  ];
  await person.press("Close");
  await person.press(name);
  await person.submit("Save", { Name: "nightly" });
  await person.sees("nightly");
  assert.equal(await person.role("cell", "Never").count(), 0);
  await person.judge("keys");
  const key = await signIn(peer, { name, secret });
  assert.deepEqual(
    [await key.status("HEAD", "/my-bucket/object"), await key.status("PUT", "/my-bucket/new")],
    [200, 403],
  );
  await remove(name);
});

test("a setting is changed, holds on the other node, and is reset", async () => {
  await person.open("settings");
  await person.follow("API");
  await person.edit("API");
  await person.fill({ stale_uploads_expiry: "soon" });
  await person.press("Save");
  await person.role("alert").waitFor();
  await person.submit("Save", {
    stale_uploads_expiry: "48h",
    cors_allow_origin: "https://app.example.com",
  });
  await person.sees("48h");
  const isOpen = async () =>
    (
      await peer.s3("HEAD", "/my-bucket", undefined, { origin: "https://other.example.com" })
    ).headers.has("access-control-allow-origin");
  await until("it holds", async () => !(await isOpen()));
  await person.judge("settings");
  await person.press("Reset");
  await person.submit("Reset");
  await until("it is reset", isOpen);
  await person.follow("OpenID and LDAP");
  await person.sees("config_url");
  await person.follow("LDAP");
  await person.sees("server_addr");
});

test("the trace tells of the other node, and of sign-ins without their secrets", async () => {
  await person.open("trace");
  await person.fill({ "Include admin calls": true });
  await until("a sign-in is traced", async () => {
    await signIn(peer);
    return person.role("button", /ConsoleSignIn/).count();
  });
  await peer.s3("GET", "/my-bucket/missing");
  await person.sees("/my-bucket/missing");
  await person.press("Pause");
  await person.judge("trace");
  await person.press(/ConsoleSignIn/);
  const whole = await person.role("group", "Trace details").textContent();
  assert.match(whole, /"accessKey": "operator"/);
  assert.doesNotMatch(whole, /[0-9a-f]{64}|a secret of root/);
  await person.press("Close");
  await person.follow("Log");
  await person.role("cell", new URL(peer.url).host).first().waitFor();
  await person.judge("log");
});

test("the overview has health, capacity and graphs", async () => {
  await person.open("overview");
  for (const text of ["Healthy", "2 of 2 nodes online", "1 object in 1 bucket"])
    await person.sees(text);
  await until("the graphs show the load", async () => {
    await node.get("/my-bucket/object");
    return (
      (await person
        .role("img", /^(Requests|Throughput|Capacity) .* at most (0\.)?[1-9]/)
        .count()) === 3
    );
  });
  await person.judge("overview");
});

test("healing is shown with its time left", async () => {
  // A real one is over before it is drawn: the answer is changed on its way.
  const json = JSON.parse(await node.get("/minio/admin/v3/info"));
  const heal_info = {
    started: "2031-01-01T10:00:00Z",
    last_update: "2031-01-01T10:30:00Z",
    objects_total_size: 4 * 2 ** 30,
    bytes_done: 2 ** 30,
  };
  Object.assign(json.servers[0].drives[1], { healing: true, heal_info });
  await page.route(/v3%2Finfo$/, (route) => route.fulfill({ json }));
  await person.open("drives");
  await person.sees("25 % of 4 GiB healed · 1 h 30 min left");
  await person.judge("drives");
  await page.unrouteAll();
});

test("root signs in and sees what is wrong while half of the drives are gone", async () => {
  await person.press("Sign out");
  await peer.stop();
  await person.signIn();
  await page.setViewportSize({ width: 375, height: 760 });
  await person.press("Menu");
  await person.follow("Nodes and drives");
  await person.sees("2 of 4 drives online");
  await person.sees("Read-only");
  await person.role("region", "Nodes").getByText("Offline").waitFor();
});
