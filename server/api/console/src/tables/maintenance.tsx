// What table maintenance has freed in a bucket or a table, what it will free, and which tables need it.

import { TriangleAlert } from "lucide-preact";
import * as iceberg from "../api/iceberg";
import { bytes, exactMoment, number } from "../format";
import { href, useLoad } from "../state";
import { Card, type Children, Facts, Loaded } from "../ui/parts";

const MODES = { on: "On", off: "Off", "dry-run": "Dry run" };

const freed = (of: iceberg.Freed) =>
  `${bytes(of.bytes)}; files: ${number(of.files)}; snapshots: ${number(of.snapshots)}`;

const Warning = ({ children }: { children: Children }) => (
  <p class="note warn">
    <TriangleAlert />
    <span>{children}</span>
  </p>
);

export function BucketMaintenance({ bucket }: { bucket: string }) {
  const load = useLoad(() => iceberg.maintenance(bucket), [bucket]);
  return (
    <Card title="Table maintenance" about="It expires snapshots and deletes unused files.">
      <Loaded load={load}>
        {({ mode, total, pending, warnings }) => (
          <>
            <Facts
              of={[
                ["Default for tables", MODES[mode]],
                ["Pending deletion", freed(pending)],
                ["Freed in total", freed(total)],
              ]}
            />
            {warnings.map(({ identifier: { namespace, name }, warning }) => {
              const tables = namespace.join(iceberg.SEPARATOR);
              return (
                <Warning>
                  <a href={href("buckets", { bucket, tables, table: name })}>
                    {[...namespace, name].join(".")}
                  </a>
                  : {warning}
                </Warning>
              );
            })}
          </>
        )}
      </Loaded>
    </Card>
  );
}

export function TableMaintenance(props: { bucket: string; namespace: string; name: string }) {
  const { bucket, namespace, name } = props;
  const status = () => iceberg.tableMaintenance(bucket, namespace, name);
  const load = useLoad(status, [bucket, namespace, name]);
  return (
    <Card title="Table maintenance">
      <Loaded load={load}>
        {(status) => (
          <>
            <Facts of={facts(status)} />
            {status.warning && <Warning>{status.warning}</Warning>}
          </>
        )}
      </Loaded>
    </Card>
  );
}

function facts(status: iceberg.TableMaintenance): [string, Children][] {
  const [run, size] = [status["last-run"], status["metadata-bytes"]];
  const all: [string, Children][] = [
    ["Mode", MODES[status.mode]],
    ["Metadata size", size === null ? "Not measured yet" : bytes(size)],
    ["Last run", run ? exactMoment(run["timestamp-ms"]) : "Never"],
  ];
  if (run) all.push([run["dry-run"] ? "It would free" : "It freed", freed(run.freed)]);
  if (run?.["keeps-orphans"]) {
    all.push(["Orphans", "Kept, because others may have files in this location"]);
  }
  const kept = run?.["files-kept-for-other-tables"];
  if (kept) all.push(["Files kept for other tables or sites", number(kept)]);
  const due = status["next-deletion-ms"];
  all.push(["Pending deletion", freed(status.pending)]);
  if (due) all.push(["Next deletion", exactMoment(due)]);
  return [...all, ["Freed in total", freed(status.total)]];
}
