// A decoded value, and its text in a cell. Collections are lazy, so only what fits a cell is decoded.

import { CELL_CHARACTERS_MAX, type Cell, NULL, cell } from "../sheet";

export type Member = [key: Value, value: Value];

/** A string is quoted inside a collection. A `Cell` is any other scalar, already formatted. */
export type Value =
  null | string | Cell | { items: Iterable<Value> } | { members: Iterable<Member> };

export function* lazily<T>(length: number, item: (at: number) => T) {
  for (let at = 0; at < length; at++) yield item(at);
}

/** Stops as soon as the text is too long for a cell. */
export function joinForCell(parts: Iterable<string>): string {
  let text = "";
  for (const part of parts) {
    text += part;
    if (text.length > CELL_CHARACTERS_MAX) break;
  }
  return text;
}

export function* enclosed<T>(
  brackets: string,
  items: Iterable<T>,
  write: (item: T) => Iterable<string>,
) {
  yield brackets[0];
  let separator = "";
  for (const item of items) {
    yield separator;
    yield* write(item);
    separator = ", ";
  }
  yield brackets[1];
}

function* writeMember([key, value]: Member) {
  yield* write(key);
  yield ": ";
  yield* write(value);
}

function write(value: Value): Iterable<string> {
  if (value === null || typeof value === "string") return [JSON.stringify(value)];
  if ("items" in value) return enclosed("[]", value.items, write);
  if ("members" in value) return enclosed("{}", value.members, writeMember);
  return [value.text, value.mark ? `<${value.mark}>` : ""];
}

export function toCell(value: Value): Cell {
  if (value === null) return NULL;
  if (typeof value === "string") return cell(value);
  if (!("text" in value)) return cell(joinForCell(write(value)));
  const { text, mark } = cell(value.text);
  const marks = [value.mark, mark].filter(Boolean).join(", ");
  return marks ? { text, mark: marks } : { text };
}

/** For places where a string must not look like a value of another type. */
export const quoted = (value: Value): Value =>
  typeof value === "string" ? { text: JSON.stringify(value) } : value;
