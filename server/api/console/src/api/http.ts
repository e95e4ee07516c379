// Requests to the server. Each carries the page's token, without which the cookie is worth nothing.

import { type Query, queryText } from "../state";
import * as xml from "./xml";

export class Refusal extends Error {
  /** `status` is 0 where there was no answer. */
  constructor(
    readonly status: number,
    readonly code: string,
    message: string,
  ) {
    super(message);
  }
}

export const unreachable = () => new Refusal(0, "", "The server cannot be reached.");

export function drawPageToken(): string {
  const drawn = [...crypto.getRandomValues(new Uint8Array(32))];
  const token = drawn.map((byte) => byte.toString(16).padStart(2, "0")).join("");
  localStorage.setItem("token", token);
  return token;
}

export const pageToken = () => localStorage.getItem("token") ?? drawPageToken();

export const address = (name: string, query: Query) => `api/${name}${queryText(query)}`;

export interface Sent {
  body?: BodyInit;
  headers?: Record<string, string>;
  signal?: AbortSignal;
}

export async function call(method: string, name: string, query: Query = {}, sent: Sent = {}) {
  const headers = new Headers({ ...sent.headers, "x-console-token": pageToken() });
  const answer = await fetch(address(name, query), { ...sent, method, headers }).catch(() => {
    throw unreachable();
  });
  if (!answer.ok) throw refusal(answer.status, await answer.text());
  return answer;
}

/** A request to the S3 or the admin API, which the server signs for whoever is signed in. */
export const relay = (method: string, to: string, sent?: Sent) =>
  call(method, "relay", { to }, sent);

export const json = async <T>(answer: Promise<Response>): Promise<T> => (await answer).json();

export function refusal(status: number, body: string): Refusal {
  if (status === 401) dispatchEvent(new Event("sessionend"));
  let [code, message] = ["", ""];
  if (body.startsWith("{")) {
    // The Iceberg catalog has its own form.
    const { Code, Message, error } = JSON.parse(body);
    [code, message] = [Code ?? error?.type, Message ?? error?.message];
  } else if (body.startsWith("<?xml")) {
    const error = xml.parse(body);
    code = xml.text(error, "Code");
    message = xml.text(error, "Reason") || xml.text(error, "Message");
  }
  const usual = {
    403: "Your policies do not allow this.",
    404: "The requested item does not exist.",
  }[status];
  return new Refusal(status, code, message || usual || `The server returned status ${status}.`);
}

/** For `catch`: the refusal with this code stands for `value`. */
export const unless =
  <T>(code: string, value: T) =>
  (error: unknown): T => {
    if (error instanceof Refusal && error.code === code) return value;
    throw error;
  };
