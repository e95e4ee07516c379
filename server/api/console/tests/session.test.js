// Who is let in, for how long, and by what nobody is; and where the console listens.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync, readdirSync } from "node:fs";
import { createServer, request } from "node:http";
import { json } from "node:stream/consumers";
import { after, afterEach, test } from "node:test";
import { gunzipSync } from "node:zlib";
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

test("the first view is small and strict; signing out leaves nothing", async () => {
  const person = await Person.at(browser, node.console);
  const { page } = person;
  await person.sees("not encrypted");
  await until("the frame has come too", () =>
    page.evaluate(() => performance.getEntries().some(({ name }) => name.endsWith("/frame.js"))),
  );
  const bytes = await page.evaluate(() =>
    performance.getEntries().reduce((sum, one) => sum + (one.transferSize ?? 0), 0),
  );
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

test("the form waits for no answer, and a late one ends no session", async () => {
  const person = await Person.at(browser, "about:blank");
  const { page } = person;
  let held;
  await page.route(/api\/session/, (route) => (held ? route.continue() : void (held = route)));
  await page.goto(node.console);
  await until("the page has asked", () => held);
  await person.signIn();
  await held.fulfill({ json: { providers: [] } });
  await person.follow("files");
  await person.sees("Page 1 · 2 entries");
  person.hasSeenNoFault();
});

test("every file is served as built, and cached until it changes; no other answer is", async () => {
  const tags = new Set();
  for (const file of readdirSync("dist")) {
    const get = (headers) => fetch(`${node.console}/${file.slice(0, -3)}`, { headers });
    const built = gunzipSync(readFileSync(`dist/${file}`));
    const { headers } = await get();
    const etag = headers.get("etag");
    assert.deepEqual(
      [headers.get("cache-control"), headers.get("vary")],
      ["no-cache", "Accept-Encoding"],
    );
    assert(!tags.has(etag), file);
    tags.add(etag);
    assert.equal((await get({ "if-none-match": etag })).status, 304);
    for (const encoding of ["gzip", "identity"]) {
      const answer = await get({ "accept-encoding": encoding, "if-none-match": 'W/"former"' });
      assert.equal(answer.headers.get("content-encoding") ?? "identity", encoding);
      assert(built.equals(Buffer.from(await answer.arrayBuffer())), file);
    }
  }
  await node.put("/files/lasting", "1", { "cache-control": "public, max-age=600" });
  for (const call of ["session", "relay?to=/files/lasting"]) {
    assert.equal((await root.call("GET", call)).headers.get("cache-control"), "no-store");
  }
});

test("sign-ins and what follows them are audited, without secrets", async (t) => {
  const entries = [];
  const receiver = createServer(async (asked, answer) => {
    entries.push(await json(asked).catch(() => ({})));
    answer.end();
  });
  await once(receiver.listen(0, "127.0.0.1").unref(), "listening");
  const other = await started(t, {
    env: {
      MINIO_AUDIT_WEBHOOK_ENABLE: "on",
      MINIO_AUDIT_WEBHOOK_ENDPOINT: `http://127.0.0.1:${receiver.address().port}`,
    },
  });
  await until("audits arrive", async () => (await other.get("/")) && entries.length > 0);
  await assert.rejects(signIn(other, { ...ROOT, secret: "mistyped secret" }));
  const visitor = await signIn(other);
  await visitor.relay("PUT", "/audited");
  const told = () => entries.filter(({ api }) => /ConsoleSignIn|Bucket$/.test(api?.name));
  await until("all three have arrived", () => told().length === 3);
  assert.deepEqual(
    told()
      .map((one) => [one.api.name, one.api.statusCode, one.accessKey, one.remotehost])
      .sort(),
    [
      ["ConsoleSignIn", 200, ROOT.name, "127.0.0.1"],
      ["ConsoleSignIn", 403, undefined, "127.0.0.1"],
      ["PutBucket", 200, ROOT.name, "127.0.0.1"],
    ],
  );
  const signature = /~([\w-]{43})/.exec(visitor.cookie)[1];
  for (const secret of [ROOT.secret, "mistyped", visitor.token, signature]) {
    assert(!JSON.stringify(entries).includes(secret), secret);
  }
});

test("documents, the keys of a zip and the zips at once have their limits", async () => {
  const begin = (call, headers) =>
    request(`${node.console}/api/${call}`, {
      method: "POST",
      agent: false,
      headers: { cookie: root.cookie, "x-console-token": root.token, ...headers },
    }).on("error", () => {});
  const announce = (call, bytes) =>
    begin(call, { "content-length": bytes, expect: "100-continue" });
  for (const [call, limit] of [
    ["session", 16 << 10],
    ["check", 256 << 10],
    ["archive", 8 << 20],
  ]) {
    const [answer] = await once(announce(call, limit + 1), "response");
    assert.equal((await json(answer)).Message, `The request body exceeds ${limit} bytes.`);
  }
  const zip = async (names) => {
    const wanted = JSON.stringify({ bucket: "files", prefix: "", names });
    const [answer] = await once(
      begin("archive").end(`${new URLSearchParams({ wanted })}`),
      "response",
    );
    return answer.resume().statusCode;
  };
  assert.equal(await zip(Array(50_001).fill("open")), 400);
  const waiting = Array.from({ length: 8 }, () => announce("archive", 100));
  await Promise.all(waiting.map((one) => once(one, "continue")));
  assert.equal(await zip(["open"]), 503);
  waiting.forEach((one) => one.destroy());
  await until("who has left makes room", async () => (await zip(["open"])) === 200);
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
  const link = await person.field("Link").inputValue();
  await assert.rejects(page.goto(link), /Download is starting/);
  // The link wraps a URL of the S3 port, where the page does run.
  await page.goto(Buffer.from(link.split("/").pop(), "base64url").toString());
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
  await other.sees("started in another browser");
  await person.follow("Allow");
  assert.equal(await person.role("group", "Content").textContent(), "open");
  assert.equal((await person.page.context().cookies()).length, 2);
  await person.press("Share");
  const link = await person.field("Link").inputValue();
  assert.equal(await (await other.page.goto(link)).text(), "open");
  await person.open("users");
  await person.sees("grace");
  await person.sees("It needs the permission admin:ListUsers.");
  const status = await person.page.evaluate(async () => {
    const headers = { "x-console-token": localStorage.getItem("token") };
    return (await fetch("api/relay?to=/minio/admin/v3/list-users", { headers })).status;
  });
  assert.equal(status, 403);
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
  await until("it warns", () => other.log.includes("the console cannot listen on"));
  await node.stop();
  await until("it listens", () => other.log.includes("the console is now listening"));
  assert.equal(
    (await fetch(other.url, AS_BROWSER)).headers.get("location"),
    env.MINIO_BROWSER_REDIRECT_URL,
  );
});
