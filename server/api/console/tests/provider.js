// As much of a provider of OpenID Connect as a browser's way there and back needs.

import { createHash, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";

const encoded = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");

export async function startProvider(claims) {
  const { publicKey, privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const codes = new Map();
  const routes = {
    "/configuration": () => ({
      issuer,
      authorization_endpoint: `${issuer}/authorize`,
      token_endpoint: `${issuer}/token`,
      jwks_uri: `${issuer}/keys`,
    }),
    "/keys": () => ({ keys: [{ ...publicKey.export({ format: "jwk" }), kid: "1", alg: "RS256" }] }),
    "/authorize": (asked) => {
      const code = randomUUID();
      codes.set(code, asked);
      return `<a href="${asked.redirect_uri}?code=${code}&state=${asked.state}">Allow</a>`;
    },
    "/token": ({ code, code_verifier, redirect_uri }) => {
      const asked = codes.get(code);
      const challenge = createHash("sha256").update(code_verifier).digest("base64url");
      if (
        !codes.delete(code) ||
        asked.code_challenge !== challenge ||
        asked.redirect_uri !== redirect_uri
      )
        return;
      const iat = Math.floor(Date.now() / 1000);
      const said = {
        ...claims,
        iss: issuer,
        aud: asked.client_id,
        nonce: asked.nonce,
        iat,
        exp: iat + 3600,
      };
      const signed = `${encoded({ alg: "RS256", kid: "1" })}.${encoded(said)}`;
      return {
        id_token: `${signed}.${sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}`,
      };
    },
  };
  const server = createServer(async (request, answer) => {
    const { pathname, search } = new URL(request.url, issuer);
    const told = routes[pathname]?.(
      Object.fromEntries(new URLSearchParams(search || (await text(request)))),
    );
    const isPage = typeof told === "string";
    answer.writeHead(told ? 200 : 400, {
      "content-type": isPage ? "text/html" : "application/json",
      connection: "close",
    });
    answer.end(isPage ? told : JSON.stringify(told ?? { error: "invalid_grant" }));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const issuer = `http://127.0.0.1:${server.address().port}`;
  return {
    MINIO_IDENTITY_OPENID_CONFIG_URL: `${issuer}/configuration`,
    MINIO_IDENTITY_OPENID_CLIENT_ID: "basalt",
    MINIO_IDENTITY_OPENID_DISPLAY_NAME: "Acme",
  };
}
