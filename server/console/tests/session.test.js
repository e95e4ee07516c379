// Who is let in, for how long, and by what nobody is; and where the console listens.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { after, afterEach, test } from "node:test";
import { Person, byName, launch } from "./browser.js";
import { startProvider } from "./provider.js";
import { ROOT, newToken, signIn, startNode, until } from "./server.js";

// So many groups that the session does not fit into one cookie.
const groups = Array.from({ length: 100 }, () => randomBytes(18).toString("hex"));
const env = await startProvider({
  sub: "17",
  preferred_username: "grace",
  policy: "readonly",
  groups,
});
const [node, browser] = await Promise.all([startNode({ env }), launch()]);
after(() => Promise.all([browser.close(), node.stop()]));
afterEach(() => Promise.all(browser.contexts().map((context) => context.close())));

const root = await signIn(node);
await node.put("/files");
await node.put("/files/open", "open");
await node.put("/files/private", "private");

const AS_BROWSER = {
  redirect: "manual",
  headers: { accept: "text/html", "user-agent": "Mozilla/5.0" },
};
const policy = (statement) => ({ Version: "2012-10-17", Statement: [statement] });

async function started(t, options) {
  const other = await startNode(options);
  t.after(other.stop);
  return other;
}

test("a wrong secret and an unknown name are refused alike", async () => {
  const wrong = [
    { ...ROOT, secret: "wrong" },
    { ...ROOT, secret: "" },
    { ...ROOT, name: "nobody" },
    { name: "", secret: "" },
  ];
  await Promise.all(
    wrong.map((shown) => assert.rejects(signIn(node, shown), /403.*name or the secret is wrong/)),
  );
});

test("neither half of a session lets anybody in", async () => {
  const read = ["GET", "/files/private"];
  assert.equal(await root.status(...read), 200);
  assert.equal(await root.with({ token: "" }).status(...read), 403);
  assert.equal(await root.with({ token: newToken() }).status(...read), 401);
  assert.equal(await root.status(...read, undefined, { "sec-fetch-site": "same-site" }), 403);
  for (const call of ["GET relay", "GET figures", "POST link", "POST archive", "POST check"]) {
    assert.equal((await root.with({ cookie: "" }).call(...call.split(" "))).status, 401, call);
  }
  const headers = { cookie: root.cookie, "x-console-token": root.token };
  assert.equal((await fetch(`${node.url}/files/private`, { headers })).status, 403);
});

test("a token in the address only reads, and no answer is open to another origin", async () => {
  for (const method of ["PUT", "POST", "DELETE", "OPTIONS", "GET"]) {
    const answer = await root
      .with({ token: "" })
      .call(method, `relay?to=/files/open&token=${root.readToken()}`, undefined, {
        origin: node.url,
      });
    assert.equal(answer.status, method === "GET" ? 200 : 403, method);
    assert.equal(answer.headers.get("access-control-allow-origin"), null);
  }
  const ofAdmin = `relay?to=/minio/admin/v3/info&token=${root.readToken()}`;
  assert.equal((await root.with({ token: "" }).call("GET", ofAdmin)).status, 403);
  assert.equal(await root.with({ token: root.readToken() }).status("PUT", "/files/open"), 403);
});

test("a key of root is held to its own policy in everything, and its session ends with it", async () => {
  const bounds = policy({
    Effect: "Allow",
    Action: "s3:GetObject",
    Resource: "arn:aws:s3:::files/open",
    Condition: { IpAddress: { "aws:SourceIp": "127.0.0.1/32" } },
  });
  await root.admin("PUT", "add-service-account", {
    accessKey: "bound",
    secretKey: "secret of bound",
    policy: bounds,
  });
  const key = await signIn(node, { name: "bound", secret: "secret of bound" });
  assert.equal(await key.status("GET", "/files/open"), 200);
  for (const asked of ["GET /files/private", "PUT /files/open", "GET /minio/admin/v3/list-users"]) {
    assert.equal(await key.status(...asked.split(" ")), 403, asked);
  }
  assert.equal((await key.call("GET", "figures?seconds=1")).status, 403);
  assert.deepEqual((await (await key.call("GET", "session")).json()).session.actions, []);
  const link = await (await key.call("POST", "link?to=/files/private&seconds=600")).json();
  assert.equal((await fetch(link.url)).status, 403);
  const zip = async (...names) => {
    const body = new URLSearchParams({
      wanted: JSON.stringify({ bucket: "files", prefix: "", names }),
    });
    return (
      await fetch(`${node.console}/api/archive?token=${key.readToken()}`, {
        method: "POST",
        headers: { cookie: key.cookie },
        body,
      })
    ).text();
  };
  assert.match(await zip("open"), /^PK/);
  await assert.rejects(zip("open", "private"));
  const cookie = key.cookie.replace(
    ...["bound", ROOT.name].map((name) => Buffer.from(name).toString("base64url")),
  );
  assert.equal(await key.with({ cookie }).status("GET", "/files/open"), 401);
  await root.admin("DELETE", "delete-service-account?accessKey=bound");
  assert.equal(await key.status("GET", "/files/open"), 401);
});

test("a session follows its user's policies, secret and status", async () => {
  const put = (secretKey) =>
    root.admin("PUT", "add-user?accessKey=ann", { secretKey, status: "enabled" });
  const reads = (visitor) => visitor.status("GET", "/files/open");
  await put("first secret");
  const ann = await signIn(node, { name: "ann", secret: "first secret" });
  assert.equal(await reads(ann), 403);
  await root.admin("POST", "idp/builtin/policy/attach", { user: "ann", policies: ["readonly"] });
  assert.equal(await reads(ann), 200);
  await ann.admin("PUT", "add-service-account", {
    accessKey: "of-ann",
    secretKey: "secret of key",
  });
  await put("second secret");
  assert.equal(await reads(ann), 401);
  const shown = [
    { name: "ann", secret: "second secret" },
    { name: "of-ann", secret: "secret of key" },
  ];
  const both = await Promise.all(shown.map((one) => signIn(node, one)));
  assert.deepEqual(await Promise.all(both.map(reads)), [200, 200]);
  await root.admin("PUT", "set-user-status?accessKey=ann&status=disabled");
  assert.deepEqual(await Promise.all(both.map(reads)), [401, 401]);
  await assert.rejects(signIn(node, shown[0]), /403/);
});

test("revoking the tokens of a user ends its sessions", async () => {
  await root.admin("PUT", "add-user?accessKey=ben", {
    secretKey: "secret of ben",
    status: "enabled",
  });
  const ben = await signIn(node, { name: "ben", secret: "secret of ben" });
  assert.equal(await ben.status("GET", "/files/open"), 403);
  await root.admin("POST", "revoke-tokens/builtin?user=ben&fullRevoke=true");
  assert.equal(await ben.status("GET", "/files/open"), 401);
});

test("the first view is small and strict; signing out leaves nothing", async (t) => {
  const person = await Person.at(browser, node.console);
  const { page } = person;
  await person.sees("not encrypted");
  const bytes = await page.evaluate(() =>
    performance.getEntries().reduce((sum, one) => sum + (one.transferSize ?? 0), 0),
  );
  const painted = await page.evaluate(async () => {
    await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
    return performance.getEntriesByName("first-contentful-paint")[0]?.startTime;
  });
  t.diagnostic(`first view: ${bytes} bytes, ${Math.round(painted)} ms`);
  assert(bytes > 10_000 && bytes < 150 << 10);
  const csp = (await fetch(node.console)).headers.get("content-security-policy");
  assert.match(csp, /default-src 'none'; script-src 'self';.*frame-ancestors 'none'/);
  await person.fill({ "User or access key": ROOT.name, "Password or secret key": "wrong" });
  await person.press("Sign in");
  await person.sees("is wrong");
  await person.judge("sign-in");
  await person.signIn();
  const [{ httpOnly, sameSite }] = await page.context().cookies();
  assert.deepEqual([httpOnly, sameSite], [true, "Strict"]);
  await person.press("Sign out");
  await person.role("heading", "Sign in").waitFor();
  assert.deepEqual(await page.context().cookies(), []);
  person.hasSeenNoFault();
});

test("a stored page runs nothing in the console, and has no use of its cookie", async () => {
  const script = "<script>document.title = 'ran'</script>";
  await node.put("/files/page.html", script, {
    "content-type": "text/html",
    "content-disposition": "inline",
  });
  for (const as of ["", "html", "svg", "pdf"]) {
    const { headers } = await root.call(
      "GET",
      `relay?as=${as}&to=${encodeURIComponent("/files/page.html?response-content-type=text/javascript")}`,
    );
    assert.match(headers.get("content-security-policy"), /; sandbox$/);
    assert.doesNotMatch(headers.get("content-type"), /html|script/);
    assert.equal(headers.get("x-content-type-options"), "nosniff");
    assert.match(headers.get("content-disposition"), /^attachment/);
  }
  const person = await Person.at(browser, node.console);
  await person.signIn();
  await person.open("buckets", { bucket: "minio", prefix: "admin/v3/" });
  await person.role("heading", "Buckets").waitFor();
  await person.open("buckets", { bucket: "files", key: "page.html" });
  await person.sees(script);
  await person.press("Share");
  const { page } = person;
  await page.goto(await person.field("Link").inputValue());
  assert.equal(await page.title(), "ran");
  assert.deepEqual(await page.evaluate(() => [document.cookie, localStorage.length]), ["", 0]);
  const answered = page.waitForResponse(/api\/relay/);
  await page.evaluate(
    (url) => void location.assign(url),
    `${person.url}/api/relay?to=/files/private`,
  );
  assert.match(await (await answered).request().headerValue("cookie"), /basalt-console/);
  assert.equal((await answered).status(), 403);
});

test("OpenID lets in the browser that began, with the guest's rights", async () => {
  const person = await Person.at(browser, node.console);
  await person.open("buckets", { bucket: "files", key: "open" });
  await person.press("Continue with Acme");
  const other = await Person.at(browser, await person.role("link", "Allow").getAttribute("href"));
  await other.sees("begun in another browser");
  await person.follow("Allow");
  assert.equal(await person.role("group", "Content").textContent(), "open");
  assert.equal((await person.page.context().cookies()).length, 2);
  await person.press("Share");
  const link = await person.field("Link").inputValue();
  assert.equal(await (await other.page.goto(link)).text(), "open");
  await person.open("users");
  await person.sees("grace");
  await person.sees(/denied/i);
  assert.equal(await person.role("link", "Users").count(), 0);
  person.hasSeenNoFault();
});

test("only browsers at / are sent to the console, and every bucket name stays", async () => {
  assert.equal((await fetch(node.url, AS_BROWSER)).headers.get("location"), `${node.console}/`);
  assert.equal((await fetch(node.url, { redirect: "manual" })).status, 403);
  for (const bucket of ["api", "console", "console.js"]) {
    await node.put(`/${bucket}`);
    assert.equal((await fetch(`${node.url}/${bucket}/`, AS_BROWSER)).status, 403);
  }
  assert.match(
    await (await node.s3("GET", "/", undefined, AS_BROWSER.headers)).text(),
    /<Name>api</,
  );
  assert.equal((await fetch(`${node.console}/browser/files`)).url, `${node.console}/`);
});

test("without an address it takes a spare port, and OpenID comes back by that of S3", async (t) => {
  const other = await started(t, { consolePort: null, env });
  const person = await Person.at(browser, other.url);
  assert.equal(person.page.url(), `${byName(/Console: +(\S+)/.exec(other.log)[1])}/`);
  await person.press("Continue with Acme");
  assert((await person.role("link", "Allow").getAttribute("href")).startsWith(person.url));
  await person.follow("Allow");
  await person.sees("grace");
});

test("below a path of the proxy that serves S3 too, stored pages lose their origin", async (t) => {
  const proxy = createServer((asked, answer) => {
    const { url, method, headers } = asked;
    const to = url.startsWith("/minio/ui/")
      ? other.console + url.slice("/minio/ui".length)
      : other.url + url;
    const passed = request(to, { method, headers }, (told) =>
      told.pipe(answer.writeHead(told.statusCode, told.headers)),
    );
    asked.pipe(passed.on("error", () => answer.destroy()));
  });
  await once(proxy.listen(0, "127.0.0.1").unref(), "listening");
  const url = byName(`http://127.0.0.1:${proxy.address().port}`);
  const other = await started(t, {
    env: { MINIO_SERVER_URL: url, MINIO_BROWSER_REDIRECT_URL: `${url}/minio/ui/` },
  });
  await other.put("/site");
  await other.put("/site/page", "<script>document.title = origin</script>", {
    "content-type": "text/html",
  });
  const person = await Person.at(browser, url);
  await person.signIn();
  await person.follow("site");
  await person.press("Share page");
  await person.page.goto(await person.field("Link").inputValue());
  assert.equal(await person.page.title(), "null");
  await assert.rejects(
    person.page.evaluate(() => localStorage.length),
    /sandboxed/,
  );
  await person.page.goto(`http://127.0.0.1:${proxy.address().port}/minio/ui/`);
  await person.sees("set MINIO_BROWSER_REDIRECT_URL");
});

test("MINIO_BROWSER=off leaves it out", async (t) => {
  const other = await started(t, {
    env: { MINIO_BROWSER: "off", MINIO_BROWSER_REDIRECT_URL: "https://127.0.0.1/ui" },
  });
  assert.match((await fetch(other.url)).headers.get("content-security-policy"), /^sandbox/);
  await assert.rejects(fetch(other.console));
  assert.equal((await fetch(other.url, AS_BROWSER)).status, 403);
});

test("a node whose console address is taken serves S3, and the console once it is free", async (t) => {
  const env = { MINIO_BROWSER_REDIRECT_URL: "https://basalt.test/ui/" };
  const other = await started(t, { consolePort: new URL(node.console).port, env });
  await until("it warns", () => other.log.includes("there is no console until"));
  await node.stop();
  await until("it listens", () => other.log.includes("the console listens now"));
  assert.equal(
    (await fetch(other.url, AS_BROWSER)).headers.get("location"),
    env.MINIO_BROWSER_REDIRECT_URL,
  );
});
