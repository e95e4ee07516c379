// A minimal LDAP server: it accepts every bind, and finds entries by DN or by their first value.

import { once } from "node:events";
import { createServer } from "node:net";

const [SEQUENCE, INTEGER, STRING, ENUMERATED] = [0x30, 0x02, 0x04, 0x0a];
const [BIND, BIND_DONE, SEARCH, ENTRY, SEARCH_DONE, EQUALITY] = [
  0x60, 0x61, 0x63, 0x64, 0x65, 0xa3,
];

function encode(tag, ...parts) {
  const body = Buffer.concat(parts.map((part) => Buffer.from(part)));
  return Buffer.concat([Buffer.from([tag, 0x82, body.length >> 8, body.length]), body]);
}

/** The complete BER elements at the start of `bytes`. */
function* decode(bytes) {
  while (bytes.length >= 2) {
    const start = bytes[1] < 0x80 ? 2 : bytes[1] - 0x80 + 2;
    if (bytes.length < start) return;
    const size = start + (start === 2 ? bytes[1] : bytes.readUIntBE(2, start - 2));
    if (bytes.length < size) return;
    yield { tag: bytes[0], body: bytes.subarray(start, size), size };
    bytes = bytes.subarray(size);
  }
}

const success = (tag) => encode(tag, encode(ENUMERATED, [0]), encode(STRING), encode(STRING));

function respond({ tag, body }, entries) {
  if (tag === BIND) return [success(BIND_DONE)];
  if (tag !== SEARCH) return [];
  const { 0: base, 6: filter } = [...decode(body)];
  const first =
    filter.tag === EQUALITY && [...decode(filter.body)].map((one) => one.body).join("=");
  const dn = first ? `${first},${base.body}` : String(base.body);
  const found = entries.includes(dn) ? [encode(ENTRY, encode(STRING, dn), encode(SEQUENCE))] : [];
  return [...found, success(SEARCH_DONE)];
}

/** Takes DNs directly below `dc=example`, and returns a node's environment. */
export async function startDirectory(entries) {
  const server = createServer((socket) => {
    let pending = Buffer.alloc(0);
    socket.on("error", () => socket.destroy());
    socket.on("data", (bytes) => {
      pending = Buffer.concat([pending, bytes]);
      for (const message of decode(pending)) {
        pending = pending.subarray(message.size);
        const [id, request] = decode(message.body);
        for (const response of respond(request, entries))
          socket.write(encode(SEQUENCE, encode(INTEGER, id.body), response));
      }
    });
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return {
    MINIO_IDENTITY_LDAP_SERVER_ADDR: `127.0.0.1:${server.address().port}`,
    MINIO_IDENTITY_LDAP_SERVER_INSECURE: "on",
    MINIO_IDENTITY_LDAP_LOOKUP_BIND_DN: "cn=reader,dc=example",
    MINIO_IDENTITY_LDAP_LOOKUP_BIND_PASSWORD: "secret of reader",
    MINIO_IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN: "dc=example",
    MINIO_IDENTITY_LDAP_USER_DN_SEARCH_FILTER: "(uid=%s)",
    MINIO_IDENTITY_LDAP_GROUP_SEARCH_BASE_DN: "dc=example",
    MINIO_IDENTITY_LDAP_GROUP_SEARCH_FILTER: "(member=%d)",
  };
}
