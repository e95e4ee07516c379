// Lists degraded, unavailable and unrecoverable versions. The scan is costly, so it runs on request.

import { useState } from "preact/hooks";
import { tell } from "../../api/admin";
import { bytes, count, number } from "../../format";
import { href } from "../../state";
import { Field, Select, type Values, useSubmit } from "../../ui/form";
import { Badge, Card } from "../../ui/parts";
import { RunbookLink } from "../../ui/runbook";
import { type Column, Table } from "../../ui/table";
import { Scan } from "./scan";

interface Version {
  bucket: string;
  key: string;
  versionId: string;
  size: number;
  state: string;
  shardsNeeded?: number;
  shardsPresent?: number;
  missingOn?: string[];
  offline?: string[];
  error?: string;
}

const STATES: Record<string, string> = {
  degraded: "Degraded",
  unavailable: "Unavailable",
  unrecoverable: "Unrecoverable",
};

const details = ({ bucket, key, versionId, missingOn = [], offline = [], error }: Version) => (
  <>
    <a
      href={href("buckets", {
        bucket,
        prefix: key.slice(0, key.lastIndexOf("/") + 1),
        key,
        versionId,
      })}
    >
      <bdi class="name">
        {bucket}/{key}
      </bdi>
    </a>
    {versionId !== "null" && <small>Version {versionId}</small>}
    {missingOn.length > 0 && <small>Missing or corrupt on {missingOn.join(", ")}</small>}
    {offline.length > 0 && <small>Offline: {offline.join(", ")}</small>}
    {error && <small>{error}</small>}
  </>
);

const COLUMNS: Column<Version>[] = [
  ["Object", details, "main"],
  [
    "State",
    ({ state }) => (
      <Badge tone={state === "degraded" ? "warn" : "bad"}>{STATES[state] ?? state}</Badge>
    ),
  ],
  [
    "Shards",
    ({ shardsPresent, shardsNeeded }) =>
      shardsPresent === undefined ? "Unknown" : `${shardsPresent} present, ${shardsNeeded} needed`,
    "figure",
  ],
  ["Size", ({ size }) => bytes(size), "figure"],
];

async function loadBatch(query: Values, marker: string) {
  const [bucket, prefix, state] = ["bucket", "prefix", "state"].map(query.text);
  const { objects, scanned, nextMarker } = await tell<{
    objects: Version[];
    scanned: number;
    nextMarker: string;
  }>("degraded-objects", { bucket, prefix, marker });
  return {
    items: objects.filter((one) => !state || one.state === state),
    scanned,
    next: nextMarker,
  };
}

const status = (found: number, scanned: number, isComplete: boolean) =>
  `${isComplete ? "Scan complete" : "So far"}: ${number(found)} found in ${count(scanned, "version")}`;

export function DegradedObjects() {
  const [query, setQuery] = useState<Values>();
  const { onSubmit } = useSubmit(async (values) => setQuery(values));
  return (
    <Card
      title="Degraded and unrecoverable objects"
      about={
        <>
          Degraded objects are readable. Unavailable ones need{" "}
          <RunbookLink name="read-only-set">drives that are offline</RunbookLink>. Unrecoverable
          ones must be <RunbookLink name="unrecoverable-object">restored or deleted</RunbookLink>.
          The scan reads metadata, so it shows only corruption that a read or the scrub has found.
        </>
      }
    >
      <form class="card-body scan-form" onSubmit={onSubmit}>
        <Field label="Bucket" name="bucket" placeholder="All buckets" />
        <Field label="Prefix" name="prefix" />
        <Select
          label="State"
          name="state"
          initial=""
          options={[
            ["Any", ""],
            ...Object.entries(STATES).map(([state, title]): [string, string] => [title, state]),
          ]}
        />
        <button class="button primary">Scan</button>
      </form>
      {query && (
        <Scan key={query} load={(marker) => loadBatch(query, marker)} status={status}>
          {(rows) => <Table label="Versions" isStacked rows={rows} columns={COLUMNS} />}
        </Scan>
      )}
    </Card>
  );
}
