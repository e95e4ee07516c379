// Real nodes on loopback, and clients that set the scene and judge from outside the browser.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { AwsClient } from "aws4fetch";

export const ROOT = { name: "operator", secret: "a secret of root" };
export const PATIENCE_MS = Number(process.env.PATIENCE_MS ?? 90_000);

// Each node and each folder has a listener that removes it at the end.
process.setMaxListeners(0);

export async function until(what, holds) {
  for (const end = Date.now() + PATIENCE_MS; !(await holds()); await sleep(100)) {
    assert(Date.now() < end, `waited in vain until ${what}`);
  }
}

// Files of tests run side by side, each in a range of its own, below the ports of tools/harness
// and above those that browsers refuse.
let nextPort = 11_000 + (process.pid % 900) * 20;

export async function freePort() {
  const probe = createServer().listen(nextPort++, "127.0.0.1");
  if (!(await once(probe, "listening").catch(() => false))) return freePort();
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

export function newFolder() {
  mkdirSync(process.env.DRIVES, { recursive: true });
  const folder = mkdtempSync(`${process.env.DRIVES}/`);
  process.on("exit", () => rmSync(folder, { recursive: true, force: true, maxRetries: 5 }));
  return folder;
}

/** With `consolePort: null` the console is given no address. `check` is the health check to wait for. */
export async function startNode({ port, consolePort, drives, env, check = "cluster" } = {}) {
  drives ??= [`${newFolder()}/drive`];
  port ??= await freePort();
  if (consolePort === undefined) consolePort = await freePort();
  const flags = [
    "--address",
    `127.0.0.1:${port}`,
    ...(consolePort ? ["--console-address", `127.0.0.1:${consolePort}`] : []),
  ];
  const child = spawn(process.env.SERVER, ["server", ...flags, ...drives], {
    env: {
      MINIO_ROOT_USER: ROOT.name,
      MINIO_ROOT_PASSWORD: ROOT.secret,
      BASALT_MEMORY: "1GiB",
      ...env,
    },
  });
  process.prependListener("exit", () => child.kill("SIGKILL"));
  const ended = once(child, "exit");
  const client = new AwsClient({
    accessKeyId: ROOT.name,
    secretAccessKey: ROOT.secret,
    service: "s3",
    region: env?.MINIO_SITE_REGION,
  });
  const node = {
    log: "",
    drives,
    /** Starts the node again after `stop`. */
    restart: (check) => startNode({ port, consolePort, drives, env, check }),
    url: `http://127.0.0.1:${port}`,
    console: `http://127.0.0.1:${consolePort}`,
    s3: (method, path, body, headers) => client.fetch(node.url + path, { method, body, headers }),
    put: async (...request) => (await succeeded(node.s3("PUT", ...request))).text(),
    get: async (path) => (await succeeded(node.s3("GET", path))).text(),
    stop: async () => {
      child.kill("SIGKILL");
      await ended;
    },
  };
  for (const output of [child.stdout, child.stderr])
    output.on("data", (text) => (node.log += text));
  await until("the node serves", async () => {
    assert.equal(child.exitCode, null, node.log);
    return node.log.includes("Root user:") && (await fetch(`${node.url}/minio/health/${check}`)).ok;
  });
  return node;
}

/** Two nodes with two drives each. */
export async function startCluster() {
  const [folder, ports] = [newFolder(), [await freePort(), await freePort()]];
  const drives = ports.flatMap((port, node) =>
    [1, 2].map((drive) => `http://127.0.0.1:${port}${folder}/drive${2 * node + drive}`),
  );
  return Promise.all(ports.map((port) => startNode({ port, drives })));
}

export async function succeeded(asked) {
  const answer = await asked;
  if (!answer.ok) assert.fail(`${answer.url}: ${answer.status} ${await answer.text()}`);
  return answer;
}

export const newToken = () => randomBytes(32).toString("hex");

/** Asks the console as its pages do. `with` gives the same visitor with another node, token or cookie. */
export async function signIn(node, shown = ROOT) {
  const visitor = {
    node,
    token: newToken(),
    cookie: "",
    readToken() {
      return createHash("sha256").update(this.token).digest("base64url");
    },
    with(changes) {
      return { ...this, ...changes };
    },
    call(method, name, body, more) {
      const headers = {
        cookie: this.cookie,
        ...(this.token && { "x-console-token": this.token }),
        ...more,
      };
      return fetch(`${this.node.console}/api/${name}`, {
        method,
        headers,
        body: body && JSON.stringify(body),
      });
    },
    relay(method, to, ...rest) {
      return this.call(method, `relay?to=${encodeURIComponent(to)}`, ...rest);
    },
    async status(...request) {
      return (await this.relay(...request)).status;
    },
    admin(method, call, body) {
      return succeeded(this.relay(method, `/minio/admin/v3/${call}`, body));
    },
  };
  const cookies = (await succeeded(visitor.call("POST", "session", shown))).headers.getSetCookie();
  return visitor.with({ cookie: cookies.map((cookie) => cookie.split(";")[0]).join("; ") });
}
