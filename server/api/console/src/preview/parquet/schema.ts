// Turns the schema into columns, which assemble lists, maps and structs from the entries of their leaves.

import { type Field, Type as ArrowType, tableFromIPC } from "@uwdata/flechette";
import { type FileMetaData, type SchemaTree, parquetSchema } from "hyparquet";
import type { Entry, Leaf } from "./pages";
import { primitiveOf } from "./types";
import { type Member, type Value, lazily } from "./value";
import { readVariant } from "./variant";

/** The entries that make up one value of a node, for each leaf below that node. */
export type Slice = Entry[][];

interface Reader {
  type: string;
  read(slice: Slice): Value;
}

export interface Column extends Reader {
  name: string;
  leaves: Leaf[];
}

/** A field of the schema, with its maximum definition and repetition level. */
export class Node {
  readonly element;
  readonly name: string;
  readonly annotation?: string;
  readonly isRepeated: boolean;
  readonly definition: number;
  readonly repetition: number;
  readonly children: Node[] = [];
  readonly leaves: Leaf[] = [];

  /** `path` leads from the root to this field. */
  constructor(
    path: SchemaTree[],
    readonly firstLeaf: number,
  ) {
    const { element, children } = path.at(-1)!;
    const kinds = path.map((tree) => tree.element.repetition_type);
    this.element = element;
    this.name = element.name;
    this.annotation = element.logical_type
      ? (element.logical_type.type ?? "UNKNOWN")
      : element.converted_type;
    this.isRepeated = element.repetition_type === "REPEATED";
    this.definition = kinds.filter((kind) => kind !== "REQUIRED").length;
    this.repetition = kinds.filter((kind) => kind === "REPEATED").length;
    for (const tree of children) {
      const child = new Node([...path, tree], firstLeaf + this.leaves.length);
      this.children.push(child);
      this.leaves.push(...child.leaves);
    }
    if (children.length === 0 && element.type) {
      this.leaves.push({
        index: firstLeaf,
        path,
        definition: this.definition,
        repetition: this.repetition,
      });
    }
  }

  child(name: string) {
    return this.children.find((child) => child.name === name);
  }

  /** The part of this node's slice that belongs to a child. */
  select(child: Node, slice: Slice): Slice {
    const from = child.firstLeaf - this.firstLeaf;
    return slice.slice(from, from + child.leaves.length);
  }

  isAbsent(slice: Slice) {
    return slice[0][0].definition < this.definition;
  }

  /** Reads each repetition of a repeated field. */
  each<T>(slice: Slice, read: (item: Slice) => T): Iterable<T> {
    if (this.isAbsent(slice)) return [];
    const leaves = slice.map((entries) => {
      const items: Entry[][] = [];
      for (const entry of entries) {
        if (entry.repetition <= this.repetition) items.push([]);
        items.at(-1)!.push(entry);
      }
      return items;
    });
    return lazily(leaves[0].length, (at) => read(leaves.map((items) => items[at])));
  }
}

const childOf = (arrow: Field | undefined, at: number): Field | undefined =>
  arrow && "children" in arrow.type ? arrow.type.children[at] : undefined;

/** Removes the layers that describe only Arrow's layout in memory. */
function valueField(arrow?: Field): Field | undefined {
  if (arrow?.type.typeId === ArrowType.Dictionary) return { ...arrow, type: arrow.type.dictionary };
  return arrow?.type.typeId === ArrowType.RunEndEncoded ? childOf(arrow, 1) : arrow;
}

const listOf = (repeated: Node, item: Reader): Reader => ({
  type: `list<${item.type}>`,
  read: (slice) => ({ items: repeated.each(slice, item.read) }),
});

function field(node: Node, arrow?: Field): Reader {
  if (node.isRepeated) return listOf(node, content(node, childOf(arrow, 0)));
  const { type, read } = content(node, valueField(arrow));
  const extension = !node.annotation && arrow?.metadata?.get("ARROW:extension:name");
  return {
    type: extension ? `${extension} stored as ${type}` : type,
    read: (slice) => (node.isAbsent(slice) ? null : read(slice)),
  };
}

/** Readers for the children of a group. Each takes the slice of the group. */
const fieldsOf = (group: Node, arrow?: Field) =>
  group.children.map((child, at) => {
    const { type, read } = field(child, childOf(arrow, at));
    return { name: child.name, type, read: (slice: Slice) => read(group.select(child, slice)) };
  });

/** In the two-level lists of older writers, the repeated field is itself the element. */
const isElement = ({ name, children }: Node, list: Node) =>
  children.length !== 1 ||
  children[0].isRepeated ||
  name === "array" ||
  name === `${list.name}_tuple`;

/** Reads one value that is known to be present. */
function content(node: Node, arrow?: Field): Reader {
  if (node.children.length === 0) {
    const { type, format } = primitiveOf(node.element, arrow?.type);
    return { type, read: (slice) => format(slice[0][0].value!) };
  }
  if (node.annotation === "VARIANT")
    return { type: "variant", read: (slice) => readVariant(node, slice) };
  if (node.annotation === "UNKNOWN") {
    return { type: "unknown type", read: () => ({ text: "", mark: "unknown type not shown" }) };
  }
  const [inner] = node.children;
  if (node.children.length === 1 && inner.isRepeated && node.annotation) {
    const item = childOf(arrow, 0);
    if (node.annotation.startsWith("MAP") && inner.children.length === 2) {
      const [key, value] = fieldsOf(inner, item);
      const member = (slice: Slice): Member => [key.read(slice), value.read(slice)];
      return {
        type: `map<${key.type}, ${value.type}>`,
        read: (slice) => ({ members: inner.each(slice, member) }),
      };
    }
    return listOf(
      inner,
      isElement(inner, node) ? content(inner, item) : field(inner.children[0], item),
    );
  }
  const fields = fieldsOf(node, arrow);
  return {
    type: `struct<${fields.map(({ name, type }) => `${name}: ${type}`).join(", ")}>`,
    read: (slice) => ({
      members: lazily<Member>(fields.length, (at) => [fields[at].name, fields[at].read(slice)]),
    }),
  };
}

/** The schema that Arrow's writers add to the footer. Returns nothing if it is unreadable. */
export function arrowFields(base64?: string): Field[] | undefined {
  if (!base64) return [];
  try {
    return tableFromIPC(Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0))).schema.fields;
  } catch {
    return undefined;
  }
}

export function columnsOf(metadata: FileMetaData, arrow: Field[]): Column[] {
  // Some writers declare the root as repeated, but it has no levels.
  const root: SchemaTree = {
    ...parquetSchema(metadata),
    element: { name: "", repetition_type: "REQUIRED" },
  };
  return new Node([root], 0).children.map((node, at) => ({
    name: node.name,
    leaves: node.leaves,
    ...field(node, arrow[at]?.name === node.name ? arrow[at] : undefined),
  }));
}
