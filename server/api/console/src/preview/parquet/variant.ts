// Decodes variants, by VariantEncoding.md and VariantShredding.md of the Parquet format.

import { signedBigEndian, take, unsigned, viewOf } from "../bytes";
import * as scalars from "./scalars";
import type { Node, Slice } from "./schema";
import { primitiveOf } from "./types";
import { type Member, type Value, lazily, quoted } from "./value";

const integer = (bytes: Uint8Array, length: number, from = 0) =>
  signedBigEndian(take(bytes, from, length).toReversed());
const decimal = (bytes: Uint8Array, length: number) =>
  scalars.decimal(integer(bytes, length, 1), bytes[0]);
const sized = (bytes: Uint8Array) => take(bytes, 4, unsigned(bytes, 0, 4));

const LONG_STRING = 16;
const PRIMITIVES: Record<number, (bytes: Uint8Array) => string | bigint> = {
  0: () => "null",
  1: () => "true",
  2: () => "false",
  3: (bytes) => integer(bytes, 1),
  4: (bytes) => integer(bytes, 2),
  5: (bytes) => integer(bytes, 4),
  6: (bytes) => integer(bytes, 8),
  7: (bytes) => scalars.double(viewOf(bytes).getFloat64(0, true)),
  8: (bytes) => decimal(bytes, 4),
  9: (bytes) => decimal(bytes, 8),
  10: (bytes) => decimal(bytes, 16),
  11: (bytes) => scalars.date(Number(integer(bytes, 4))),
  12: (bytes) => scalars.timestamp(integer(bytes, 8), 6, true),
  13: (bytes) => scalars.timestamp(integer(bytes, 8), 6, false),
  14: (bytes) => scalars.float(viewOf(bytes).getFloat32(0, true)),
  15: (bytes) => scalars.binary(sized(bytes)),
  17: (bytes) => scalars.time(integer(bytes, 8), 6, false),
  18: (bytes) => scalars.timestamp(integer(bytes, 8), 9, true),
  19: (bytes) => scalars.timestamp(integer(bytes, 8), 9, false),
  20: (bytes) => scalars.uuid(take(bytes, 0, 16)),
};

function keyOf(metadata: Uint8Array, id: number): Value {
  const width = (metadata[0] >> 6) + 1;
  const field = (at: number) => unsigned(metadata, 1 + at * width, width);
  if (id >= field(0)) throw new Error("a variant is damaged");
  const [from, to] = [field(id + 1), field(id + 2)];
  return scalars.string(take(metadata, 1 + (field(0) + 2) * width + from, to - from));
}

function decode(metadata: Uint8Array, bytes: Uint8Array): Value {
  const kind = ["primitive", "string", "object", "array"][unsigned(bytes, 0, 1) & 3];
  const [header, body] = [bytes[0] >> 2, bytes.subarray(1)];
  if (kind === "string") return scalars.string(take(body, 0, header));
  if (kind === "primitive") {
    if (header === LONG_STRING) return scalars.string(sized(body));
    if (!PRIMITIVES[header]) throw new Error("a variant has an unknown type");
    return { text: String(PRIMITIVES[header](body)) };
  }
  const isObject = kind === "object";
  const countWidth = header & (isObject ? 16 : 4) ? 4 : 1;
  const idWidth = isObject ? ((header >> 2) & 3) + 1 : 0;
  const offsetWidth = (header & 3) + 1;
  const count = unsigned(body, 0, countWidth);
  const offsets = countWidth + count * idWidth;
  const values = body.subarray(offsets + (count + 1) * offsetWidth);
  const key = (at: number) => keyOf(metadata, unsigned(body, countWidth + at * idWidth, idWidth));
  const item = (at: number) =>
    decode(metadata, values.subarray(unsigned(body, offsets + at * offsetWidth, offsetWidth)));
  return isObject
    ? { members: lazily<Member>(count, (at) => [key(at), item(at)]) }
    : { items: lazily(count, item) };
}

function bytesOf(group: Node, name: string, slice: Slice) {
  const child = group.child(name);
  return child && (group.select(child, slice)[0][0].value as Uint8Array | undefined);
}

/** Merges a group's `value` and `typed_value`. If both are null, the field is absent. */
function unshred(metadata: Uint8Array, group: Node, outer: Slice): Value | undefined {
  const bytes = bytesOf(group, "value", outer);
  const rest = bytes && decode(metadata, bytes);
  const typed = group.child("typed_value");
  if (!typed) return rest;
  const slice = group.select(typed, outer);
  if (typed.isAbsent(slice)) return rest;
  if (typed.children.length > 0 && typed.annotation !== "LIST") {
    return { members: shreddedMembers(metadata, typed, slice, rest) };
  }
  if (rest !== undefined) throw new Error("a variant has two values");
  if (typed.children.length === 0) return primitiveOf(typed.element).format(slice[0][0].value!);
  const [repeated] = typed.children;
  return {
    items: repeated.each(slice, (item) => unshred(metadata, repeated.children[0], item) ?? null),
  };
}

function* shreddedMembers(
  metadata: Uint8Array,
  typed: Node,
  slice: Slice,
  rest?: Value,
): Generator<Member> {
  // By name, as in an object that is not shredded.
  for (const field of typed.children.toSorted((one, other) => (one.name < other.name ? -1 : 1))) {
    const value = unshred(metadata, field, typed.select(field, slice));
    if (value !== undefined) yield [field.name, value];
  }
  if (rest === undefined) return;
  if (!(rest instanceof Object && "members" in rest)) throw new Error("a variant has two values");
  for (const member of rest.members) {
    if (typed.children.some(({ name }) => name === member[0]))
      throw new Error("a variant has two values");
    yield member;
  }
}

export function readVariant(group: Node, slice: Slice): Value {
  const metadata = bytesOf(group, "metadata", slice);
  if (!metadata || (metadata[0] & 15) !== 1)
    throw new Error("the variant version is not supported");
  return quoted(unshred(metadata, group, slice) ?? { text: "null" });
}
