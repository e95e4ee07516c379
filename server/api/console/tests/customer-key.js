// Prepares a drive that holds an SSE-C object. Writing one requires HTTPS, which the other test
// nodes do not serve.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { text } from "node:stream/consumers";
import { AwsClient } from "aws4fetch";
import { ROOT, freePort, newFolder, until } from "./server.js";

const OPENSSL =
  "req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -keyout private.key -out public.crt";
const SSE_C = "x-amz-server-side-encryption-customer";

/** The bucket has object lock. */
export async function driveWithCustomerKeyObject(bucket, key, content, env) {
  const [certs, drive, address] = [
    newFolder(),
    `${newFolder()}/drive`,
    `127.0.0.1:${await freePort()}`,
  ];
  execFileSync("openssl", OPENSSL.split(" "), { cwd: certs, stdio: "pipe" });
  const child = spawn(
    process.env.SERVER,
    ["server", "--address", address, "--certs-dir", certs, drive],
    {
      env: {
        MINIO_ROOT_USER: ROOT.name,
        MINIO_ROOT_PASSWORD: ROOT.secret,
        MINIO_BROWSER: "off",
        BASALT_MEMORY: "1GiB",
        ...env,
      },
      stdio: "ignore",
    },
  );
  const ended = once(child, "exit");
  const client = new AwsClient({
    accessKeyId: ROOT.name,
    secretAccessKey: ROOT.secret,
    service: "s3",
  });
  const send = async (method, path, headers, body) => {
    const signed = await client.sign(`https://${address}${path}`, { method, headers, body });
    const options = {
      method,
      headers: Object.fromEntries(signed.headers),
      ca: readFileSync(`${certs}/public.crt`),
      agent: false,
    };
    const [response] = await once(request(signed.url, options).end(body), "response");
    assert.equal(response.statusCode, 200, await text(response));
    return true;
  };
  try {
    await until("the node serves HTTPS", () =>
      send("GET", "/minio/health/cluster").catch(() => false),
    );
    await send("PUT", `/${bucket}`, { "x-amz-bucket-object-lock-enabled": "true" });
    const secret = randomBytes(32);
    const headers = {
      [`${SSE_C}-algorithm`]: "AES256",
      [`${SSE_C}-key`]: secret.toString("base64"),
      [`${SSE_C}-key-md5`]: createHash("md5").update(secret).digest("base64"),
    };
    await send("PUT", `/${bucket}/${key}`, headers, content);
  } finally {
    child.kill();
    await ended;
  }
  return drive;
}
