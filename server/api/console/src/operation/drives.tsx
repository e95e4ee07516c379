// Nodes, and each set with its drives: their state, and the progress of healing and scrubbing.

import { HardDrive, Server } from "lucide-preact";
import { bytes, count, duration } from "../format";
import { Copyable } from "../ui/form";
import { Badge, Bar, Card, Loaded, Page } from "../ui/parts";
import { RunbookLink } from "../ui/runbook";
import { Table } from "../ui/table";
import { type Cluster, type Drive, type ErasureSet, health, isOnline, useCluster } from "./cluster";

export function Drives() {
  return (
    <Page title="Nodes and drives" about="Drive status and healing progress for each erasure set.">
      <Loaded load={useCluster()}>
        {({ info, sets, metric }) => (
          <>
            <Card title="Nodes">
              <Table
                label="All nodes"
                rows={info.servers}
                columns={[
                  [
                    "Node",
                    (node) => (
                      <span class="name">
                        <Server />
                        {node.endpoint}
                      </span>
                    ),
                  ],
                  [
                    "State",
                    ({ state }) =>
                      state === "online" ? (
                        <Badge tone="good">Online</Badge>
                      ) : state === "offline" ? (
                        <Badge tone="bad">Offline</Badge>
                      ) : (
                        <Badge tone="warn">Starting</Badge>
                      ),
                  ],
                  [
                    "Drives",
                    ({ drives }) => `${drives.filter(isOnline).length} of ${drives.length}`,
                    "figure",
                  ],
                  [
                    "Uptime",
                    ({ uptime }) => (uptime === undefined ? "–" : duration(uptime)),
                    "figure minor",
                  ],
                  ["Version", ({ version }) => version ?? "–", "figure minor"],
                ]}
              />
            </Card>
            {sets.map((set) => (
              <SetCard set={set} metric={metric} />
            ))}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function SetCard({ set, metric }: { set: ErasureSet; metric: Cluster["metric"] }) {
  const [tone, state] = health([set]);
  const needs = set.writeQuorum
    ? ` · write quorum ${set.writeQuorum}, read quorum ${set.readQuorum}`
    : "";
  return (
    <Card
      title={set.title}
      about={`${set.online} of ${count(set.drives.length, "drive")} online${needs}`}
      actions={<Badge tone={tone}>{state}</Badge>}
    >
      <ul class="drives card-body">
        {set.drives.map((drive) => (
          <DriveTile
            drive={drive}
            hasQuorum={tone !== "bad"}
            figure={(name) => metric(`basalt_drive_${name}`, set.number, drive.disk_index)}
          />
        ))}
      </ul>
    </Card>
  );
}

type Of = { drive: Drive; figure: (name: string) => number | undefined };

const NOT_ONLINE: Record<string, string> = { damaged: "Damaged", joining: "Joining" };

const percent = (done: number, all: number) =>
  `${Math.min(100, Math.floor((100 * done) / all) || 0)} %`;

function DriveTile({ drive, figure, hasQuorum }: Of & { hasQuorum: boolean }) {
  const { usedspace: used = 0, totalspace: total = 0 } = drive;
  const [payload, scrubbed, wrong] = ["payload_bytes", "scrubbed_bytes", "wrong_shards"].map(
    (name) => figure(name) ?? 0,
  );
  return (
    <li>
      <div class="joined">
        <span class="name">
          <HardDrive />
          <span>
            {drive.path}
            <small>{/^https?:\/\/([^/]+)/.exec(drive.endpoint)?.[1]}</small>
          </span>
        </span>
        {!isOnline(drive) ? (
          <Badge tone="bad">{NOT_ONLINE[drive.condition] ?? "Offline"}</Badge>
        ) : drive.healing ? (
          <Badge tone="warn">Healing</Badge>
        ) : (
          <Badge tone="good">Online</Badge>
        )}
      </div>
      {!isOnline(drive) ? (
        <NotOnline drive={drive} hasQuorum={hasQuorum} />
      ) : drive.healing ? (
        <Healing drive={drive} figure={figure} />
      ) : (
        <>
          <Bar
            label={`Space used on ${drive.endpoint}`}
            value={used}
            of={total}
            tone={used > 0.9 * total ? "bad" : undefined}
          />
          <small>
            {bytes(used)} of {bytes(total)}
            {payload > 0 && ` · scrub at ${percent(scrubbed, payload)}`}
            {wrong > 0 && ` · ${count(wrong, "corrupt shard")} found`}
          </small>
        </>
      )}
    </li>
  );
}

function NotOnline({ drive, hasQuorum }: { drive: Drive; hasQuorum: boolean }) {
  const { offlineReason, replaceCommand, condition } = drive;
  if (condition === "joining")
    return <small>The drive waits for its erasure set to admit it.</small>;
  const cause =
    condition === "damaged"
      ? "The drive cannot read its journal or part of its index"
      : offlineReason
        ? `The drive is offline: ${offlineReason}`
        : "The drive does not respond. See the log of its node";
  const runbook = replaceCommand ? "replace-a-drive" : "degraded-set";
  return (
    <>
      <small>
        {cause}. <RunbookLink name={hasQuorum ? runbook : "read-only-set"}>What to do</RunbookLink>
      </small>
      {replaceCommand && (
        <Copyable
          label="If the previous drive is permanently lost, run on this drive's node as the server's user"
          value={replaceCommand}
        />
      )}
    </>
  );
}

function Healing({ drive, figure }: Of) {
  if (!drive.heal_info) return <small>Healing is starting.</small>;
  const { bytes_done: done, objects_total_size: all, started, last_update } = drive.heal_info;
  const took = (Date.parse(last_update) - Date.parse(started)) / 1000;
  const left = figure("fill_left_seconds") ?? (took * (all - done)) / done;
  return (
    <>
      <Bar label={`Healing progress of ${drive.endpoint}`} value={done} of={all} tone="warn" />
      <small>
        {percent(done, all)} of {bytes(all)} healed ·{" "}
        {left > 0 && isFinite(left) ? `${duration(left)} left` : "estimating time left"}
      </small>
    </>
  );
}
