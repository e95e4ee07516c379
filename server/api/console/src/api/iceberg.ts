// Reads a bucket's Iceberg catalog.

import { type Query, queryText } from "../state";
import { relay } from "./http";

export type Kind = "table" | "view";

export type Type =
  | string
  | { type: "struct"; fields: Field[] }
  | { type: "list"; element: Type }
  | { type: "map"; key: Type; value: Type };

export interface Field {
  id: number;
  name: string;
  type: Type;
  required: boolean;
  doc?: string;
}

interface Schema {
  "schema-id"?: number;
  fields: Field[];
}

export interface PartitionField {
  name: string;
  transform: string;
  "source-id"?: number;
}

export interface Snapshot {
  "snapshot-id": string;
  "timestamp-ms": number;
  summary?: Record<string, string>;
}

/** Tables of format 1 may have `schema` and `partition-spec` in place of the lists. */
export interface Metadata {
  "format-version": number;
  location: string;
  properties?: Record<string, string>;
  schema?: Schema;
  schemas?: Schema[];
  "current-schema-id"?: number;
  "partition-spec"?: PartitionField[];
  "partition-specs"?: { "spec-id": number; fields: PartitionField[] }[];
  "default-spec-id"?: number;
  snapshots?: Snapshot[];
  refs?: Record<string, { "snapshot-id": string }>;
  "current-version-id"?: number;
  versions?: {
    "version-id": number;
    "schema-id": number;
    representations: { dialect?: string; sql?: string }[];
  }[];
}

export interface Freed {
  snapshots: number;
  files: number;
  bytes: number;
}

export type Mode = "on" | "off" | "dry-run";

export interface Maintenance {
  mode: Mode;
  total: Freed;
  pending: Freed;
  warnings: { identifier: { namespace: string[]; name: string }; warning: string }[];
}

export interface TableMaintenance {
  mode: Mode;
  total: Freed;
  pending: Freed;
  "next-deletion-ms": number | null;
  "metadata-bytes": number | null;
  "last-run": {
    "timestamp-ms": number;
    "dry-run": boolean;
    "keeps-orphans": boolean;
    "files-kept-for-other-tables": number;
    freed: Freed;
  } | null;
  warning: string | null;
}

/** The levels of a namespace are joined by this, as in the catalog's URLs. */
export const SEPARATOR = "\x1f";

async function get<T>(bucket: string, path: string[], query: Query = {}): Promise<T> {
  const to = `/_iceberg/v1/${[bucket, ...path].map(encodeURIComponent).join("/")}`;
  const text = await (await relay("GET", to + queryText(query))).text();
  // Snapshot IDs have more digits than a JavaScript number keeps.
  return JSON.parse(text.replace(/(?<!\\)"snapshot-id"\s*:\s*(-?\d+)/g, '"snapshot-id":"$1"'));
}

export async function namespaces(bucket: string, parent: string): Promise<string[]> {
  const query = { parent: parent || undefined };
  const listed = await get<{ namespaces: string[][] }>(bucket, ["namespaces"], query);
  return listed.namespaces.map((levels) => levels.at(-1)!);
}

export async function names(bucket: string, namespace: string, kind: Kind): Promise<string[]> {
  const path = ["namespaces", namespace, `${kind}s`];
  const listed = await get<{ identifiers: { name: string }[] }>(bucket, path);
  return listed.identifiers.map(({ name }) => name);
}

export const load = (bucket: string, namespace: string, kind: Kind, name: string) =>
  get<{ metadata: Metadata }>(bucket, ["namespaces", namespace, `${kind}s`, name]);

export const maintenance = (bucket: string) => get<Maintenance>(bucket, ["maintenance"]);

export const tableMaintenance = (bucket: string, namespace: string, name: string) =>
  get<TableMaintenance>(bucket, ["namespaces", namespace, "tables", name, "maintenance"]);

export const currentVersion = (view: Metadata) =>
  view.versions?.find((version) => version["version-id"] === view["current-version-id"]);

export function currentFields(metadata: Metadata): Field[] {
  const id = currentVersion(metadata)?.["schema-id"] ?? metadata["current-schema-id"];
  const schema = metadata.schemas?.find((one) => (one["schema-id"] ?? 0) === id);
  return (schema ?? metadata.schema)?.fields ?? [];
}

export function partitionFields(table: Metadata): PartitionField[] {
  const spec = table["partition-specs"]?.find((one) => one["spec-id"] === table["default-spec-id"]);
  return spec?.fields ?? table["partition-spec"] ?? [];
}
