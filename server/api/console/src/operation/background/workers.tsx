// The background workers of all nodes: one row for each kind, and its instances in a dialog.

import { useState } from "preact/hooks";
import { bytes, count, moment, number } from "../../format";
import { useLoad } from "../../state";
import { Dialog } from "../../ui/dialog";
import { Badge, Page, type Tone } from "../../ui/parts";
import { type Column, List, Table } from "../../ui/table";
import { type ErasureSet, loadLayout } from "../cluster";
import {
  type Instance,
  type Worker,
  nodesOf,
  summarise,
  total,
  useActivity,
  workersNamed,
} from "./activity";
import { LastErrorOf, known, perSecond, percent, timeLeft } from "./figures";
import { Notices } from "./notices";

const PURPOSES: Record<string, string> = {
  comparison: "Finds keys that differ between drives",
  widening: "Returns objects with fewer data shards to full width",
  conversion: "Converts MinIO's files",
  events: "Delivers queued bucket events",
  healing: "Rebuilds missing and corrupt shards",
  iceberg: "Finishes transactions and exports catalogs",
  "key-rewrap": "Moves encryption keys under the current master key or key service",
  "ldap-sync": "Makes access keys and sessions follow the LDAP directory",
  lifecycle: "Expires and transitions objects",
  "orphan-sweep": "Frees the shards of unfinished writes",
  overflow: "Returns data that was written while another pool was full",
  purge: "Removes deleted keys from the index",
  rebalance: "Moves objects between pools",
  "record-sync": "Compares cluster records between sets",
  "relocation-sweep": "Frees the shards of deleted multipart objects",
  replication: "Sends changes to targets and sites",
  restore: "Restores objects from tiers",
  revocations: "Finishes revocations made during an outage",
  scrub: "Verifies checksums and counts corrupt shards",
  "secret-rewrap": "Re-encrypts secrets after the root credentials change",
  "site-sync": "Exchanges identities and buckets with sites",
  "table-maintenance": "Expires snapshots and finishes table purges",
  training: "Makes the read copies of buckets with training data",
  "upload-sweep": "Aborts idle multipart uploads",
  "usage-scanner": "Counts objects by size and versions for the metrics",
};

/** A row shows the first of these that any of its instances is in. */
const STATES: [string, Tone][] = [
  ["Stopped", "bad"],
  ["Retrying", "warn"],
  ["Running", "good"],
  ["Sleeping", "plain"],
  ["Standby", "plain"],
];

type Row = ReturnType<typeof rowOf>;

function rowOf(all: Instance<Worker>[]) {
  const [first] = all;
  const { unit } = first.progress;
  const amount =
    unit === "bytes" ? bytes : (value: number) => count(value, unit.replace(/s$/, ""), unit);
  return { all, first, amount, ...summarise(all) };
}

function State({ all, first }: Row) {
  const [title, tone] = STATES.find(([name]) =>
    all.some(({ state }) => state === name.toLowerCase()),
  ) ?? [first.state];
  return <Badge tone={tone}>{title}</Badge>;
}

function queueOf({ queued, passRatio, amount }: Row) {
  if (queued !== undefined) return amount(queued);
  return passRatio === undefined ? "–" : `Pass at ${percent(passRatio)}`;
}

const FIGURES: Column<Row>[] = [
  ["State", (row) => <State {...row} />],
  ["Queue", queueOf, "figure"],
  ["Rate", (row) => perSecond(row.perSecond, row.amount === bytes ? bytes : number), "figure"],
  [
    "Time left",
    (row) => ((row.queued ?? row.passRatio) === undefined ? "–" : timeLeft(row.secondsLeft)),
    "figure",
  ],
  ["Processed", (row) => known(row.processed, row.amount), "figure"],
  [
    "Errors",
    ({ all }) =>
      known(
        total(all, ({ errors }) => errors),
        number,
      ),
    "figure",
  ],
];

export function Workers() {
  const [activity, [opened, setOpened]] = [useActivity(), useState("")];
  const sets = useLoad(loadLayout).data?.sets;
  const names = new Set(
    nodesOf(activity.data).flatMap(({ workers }) => workers.map(({ name }) => name)),
  );
  const title = ({ first: { name }, all }: Row) => (
    <>
      <button class="name" onClick={() => setOpened(name)}>
        {name}
      </button>
      <small>{PURPOSES[name]}</small>
      <LastErrorOf all={all} />
    </>
  );
  return (
    <Page
      title="Background workers"
      about="Totals of all nodes since each started. Select a worker to see it by node."
    >
      <Notices load={activity} />
      {names.size > 0 && (
        <div class="card">
          <Table
            label="Workers"
            isStacked
            rows={[...names].sort().map((name) => rowOf(workersNamed(activity.data, name)))}
            name={({ first }) => first.name}
            columns={[["Worker", title, "main"], ...FIGURES]}
          />
        </div>
      )}
      {opened && (
        <Dialog title={opened} shape="drawer" onClose={() => setOpened("")}>
          <List
            label="Instances"
            isStacked
            load={{
              error: activity.error,
              data: workersNamed(activity.data, opened).map((one) => rowOf([one])),
            }}
            name={({ first }) => `${first.node} ${scopeOf(first, sets)}`}
            columns={[["Node", (row) => <Location {...row} sets={sets} />, "main"], ...FIGURES]}
            empty={<p class="note plain">No responding node runs this worker.</p>}
          />
        </Dialog>
      )}
    </Page>
  );
}

/** A set that is not in the layout, such as a decommissioned one, is named as in the log's fields. */
function scopeOf({ set, drive }: Worker, sets?: ErasureSet[]) {
  if (drive !== null) return drive;
  if (set === null) return "Whole cluster";
  return sets?.find((one) => one.number === set)?.title ?? `set=${set}`;
}

const Location = ({ first, all, sets }: Row & { sets?: ErasureSet[] }) => (
  <>
    {first.node}
    <small>{scopeOf(first, sets)}</small>
    {first.progress.lastPass && <small>Last pass: {moment(first.progress.lastPass)}</small>}
    <LastErrorOf all={all} />
  </>
);
