// A bucket's namespaces, tables and views.

import { Eye, Folder, Table2 } from "lucide-preact";
import * as iceberg from "../api/iceberg";
import { BucketTabs } from "../buckets/settings";
import { href, route, useLoad } from "../state";
import { Empty, Page } from "../ui/parts";
import { List } from "../ui/table";
import { Connect } from "./connect";
import { Details } from "./details";
import { BucketMaintenance } from "./maintenance";

type Place = { bucket: string; namespace: string };

const ICONS = { namespace: Folder, table: Table2, view: Eye };
const KINDS = ["table", "view"] as const;

const link = (bucket: string, namespace: string, entry = {}) =>
  href("buckets", { bucket, tables: namespace, ...entry });

export function Tables({ bucket }: { bucket: string }) {
  const { query } = route.use();
  const namespace = query.get("tables") ?? "";
  const levels = namespace ? namespace.split(iceberg.SEPARATOR) : [];
  const kind = KINDS.find((one) => query.has(one));
  const name = kind && query.get(kind)!;
  return (
    <Page title={bucket} about="Iceberg catalog">
      <BucketTabs bucket={bucket} current="Tables" />
      <div class="stack">
        <nav class="row tight" aria-label="Namespace">
          <a href={link(bucket, "")}>{bucket}</a>
          {levels.map((level, at) => (
            <>
              <span class="muted">/</span>
              <a href={link(bucket, levels.slice(0, at + 1).join(iceberg.SEPARATOR))}>{level}</a>
            </>
          ))}
        </nav>
        {kind ? (
          <Details bucket={bucket} namespace={namespace} kind={kind} name={name!} />
        ) : (
          <Contents key={namespace} bucket={bucket} namespace={namespace} />
        )}
        {!namespace && <BucketMaintenance bucket={bucket} />}
        <Connect bucket={bucket} />
      </div>
    </Page>
  );
}

async function contents({ bucket, namespace }: Place) {
  const children = iceberg.namespaces(bucket, namespace).then((names) =>
    names.map((name) => {
      const child = namespace ? namespace + iceberg.SEPARATOR + name : name;
      return { kind: "namespace" as const, name, to: link(bucket, child) };
    }),
  );
  const entries = (namespace ? KINDS : []).map(async (kind) => {
    const names = await iceberg.names(bucket, namespace, kind);
    return names.map((name) => ({ kind, name, to: link(bucket, namespace, { [kind]: name }) }));
  });
  return (await Promise.all([children, ...entries])).flat();
}

const Contents = (place: Place) => (
  <List
    label="Namespaces and tables"
    load={useLoad(() => contents(place), [place])}
    name={({ kind, name }) => `${name} ${kind}`}
    empty={
      <Empty icon={Table2} title={place.namespace ? "This namespace is empty" : "No tables yet"}>
        Connect a client, and create a namespace and a table.
      </Empty>
    }
    columns={[
      [
        "Name",
        ({ kind, name, to }) => {
          const Icon = ICONS[kind];
          return (
            <a class="name" href={to}>
              <Icon />
              {name}
            </a>
          );
        },
        "main",
      ],
      ["Kind", ({ kind }) => kind],
    ]}
  />
);
