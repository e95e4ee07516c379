// The admin API. The server seals and opens the bodies that `mc` would.

import { type Query, queryText } from "../state";
import { json, relay } from "./http";

const target = (call: string, query: Query) => `/minio/admin/v3/${call}${queryText(query)}`;

export const admin = (method: string, call: string, query: Query = {}, body?: string | object) =>
  relay(method, target(call, query), {
    body: typeof body === "object" ? JSON.stringify(body) : body,
  });

export const tell = <T>(call: string, query?: Query) => json<T>(admin("GET", call, query));

/** The documents of an answer without end, as they come; none at first, to say that it has begun. */
export async function* follow<T>(
  call: string,
  query: Query,
  signal: AbortSignal,
  method = "GET",
): AsyncGenerator<T[]> {
  const answer = await relay(method, target(call, query), { signal });
  const reader = answer.body!.pipeThrough(new TextDecoderStream()).getReader();
  yield [];
  let rest = "";
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    const lines = (rest + read.value).split("\n");
    rest = lines.pop()!.trimStart();
    if (lines.length > 0) yield lines.map((line) => JSON.parse(line));
  }
}
