// The schema, partitions and snapshots of a table, or the schema and query of a view.

import * as iceberg from "../api/iceberg";
import { bytes, exactMoment, number } from "../format";
import { useLoad } from "../state";
import { Badge, Card, Code, Facts, Loaded } from "../ui/parts";
import { type Column, Table } from "../ui/table";
import { TableMaintenance } from "./maintenance";

const SNAPSHOTS_SHOWN = 100;

type Of = { metadata: iceberg.Metadata };

export function Details(props: {
  bucket: string;
  namespace: string;
  kind: iceberg.Kind;
  name: string;
}) {
  const { bucket, namespace, kind, name } = props;
  const load = useLoad(() => iceberg.load(bucket, namespace, kind, name), [props]);
  return (
    <Loaded load={load}>
      {({ metadata }) => (
        <>
          <Card title={name}>
            <Facts
              of={[
                ["Location", metadata.location],
                ["Format version", metadata["format-version"]],
                ...Object.entries(metadata.properties ?? {}),
              ]}
            />
            {iceberg
              .currentVersion(metadata)
              ?.representations.map(
                ({ dialect, sql }) => sql && <Code label={`Query for ${dialect}`}>{sql}</Code>,
              )}
          </Card>
          {kind === "table" && <TableMaintenance {...{ bucket, namespace, name }} />}
          <Card title="Schema">
            <Table
              label="Columns"
              rows={columns(iceberg.currentFields(metadata))}
              columns={[
                ["Column", ({ name }) => name],
                ["Type", ({ type }) => typeName(type)],
                ["Required", ({ required }) => (required ? "Yes" : "No")],
                ["Description", ({ doc }) => doc, "main minor"],
              ]}
            />
          </Card>
          {kind === "table" && <Partitions metadata={metadata} />}
          {kind === "table" && <Snapshots metadata={metadata} />}
        </>
      )}
    </Loaded>
  );
}

/** The fields of a struct follow it, under their full names. */
const columns = (fields: iceberg.Field[], prefix = ""): iceberg.Field[] =>
  fields.flatMap((field) => {
    const [name, type] = [prefix + field.name, field.type];
    const children = typeof type === "object" && type.type === "struct" ? type.fields : [];
    return [{ ...field, name }, ...columns(children, `${name}.`)];
  });

function typeName(type: iceberg.Type, isNested = false): string {
  if (typeof type === "string") return type;
  if (type.type === "list") return `list<${typeName(type.element, true)}>`;
  if (type.type === "map") return `map<${typeName(type.key, true)}, ${typeName(type.value, true)}>`;
  const fields = type.fields.map((field) => `${field.name}: ${typeName(field.type, true)}`);
  return isNested ? `struct<${fields.join(", ")}>` : "struct";
}

function Partitions({ metadata }: Of) {
  const [fields, all] = [
    iceberg.partitionFields(metadata),
    columns(iceberg.currentFields(metadata)),
  ];
  return (
    <Card title="Partitions" about={fields.length === 0 && "The table is not partitioned."}>
      {fields.length > 0 && (
        <Table
          label="Partition fields"
          rows={fields}
          columns={[
            ["Name", ({ name }) => name],
            ["Transform", ({ transform }) => transform],
            ["Column", (field) => all.find(({ id }) => id === field["source-id"])?.name, "main"],
          ]}
        />
      )}
    </Card>
  );
}

/** Writers need not record their totals. */
const total = (title: string, field: string, format: typeof bytes): Column<iceberg.Snapshot> => [
  title,
  ({ summary }) => (summary?.[field] ? format(Number(summary[field])) : "–"),
  "figure minor",
];

function Snapshots({ metadata }: Of) {
  const all = [...(metadata.snapshots ?? [])].reverse();
  const refs = Object.entries(metadata.refs ?? {});
  const about =
    all.length > SNAPSHOTS_SHOWN && `The newest ${SNAPSHOTS_SHOWN} of ${number(all.length)}.`;
  return (
    <Card title="Snapshots" about={all.length === 0 ? "The table has no data yet." : about}>
      {all.length > 0 && (
        <Table
          label="Snapshot list"
          rows={all.slice(0, SNAPSHOTS_SHOWN)}
          columns={[
            [
              "ID",
              ({ "snapshot-id": id }) => (
                <span class="row tight">
                  {id}
                  {refs.map(([name, ref]) => ref["snapshot-id"] === id && <Badge>{name}</Badge>)}
                </span>
              ),
              "main",
            ],
            ["Time", (snapshot) => exactMoment(snapshot["timestamp-ms"]), "minor"],
            ["Operation", ({ summary }) => summary?.operation],
            total("Rows", "total-records", number),
            total("Data files", "total-data-files", number),
            total("Size", "total-files-size", bytes),
          ]}
        />
      )}
    </Card>
  );
}
