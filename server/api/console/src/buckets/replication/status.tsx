// The live state of a bucket's replication: queue, backlog, and each target's health and resync.

import { ListOrdered } from "lucide-preact";
import * as replication from "../../api/replication";
import { bytes, count, duration, moment, number } from "../../format";
import { type Load, useLoad } from "../../state";
import { Dialog, confirmDeletion, show } from "../../ui/dialog";
import { Badge, Button, Card, Facts, Loaded } from "../../ui/parts";
import { Table } from "../../ui/table";
import { type BucketProps, CardBody, type Fact, Item } from "../cards";
import { ADDRESSING, TargetForm } from "./forms";

export const POLL_MS = 5000;
const BACKLOG_ROWS = 100;

const versions = (amount: number, size: number) => `${count(amount, "version")}, ${bytes(size)}`;

function describeQueue(queue: replication.Amount) {
  if (queue.count === 0) return "Empty";
  const changes = count(queue.count, "change");
  return queue.count < replication.QUEUE_COUNT_MAX
    ? `${changes}, about ${bytes(queue.bytes)}`
    : `At least ${changes}`;
}

const transferFacts = ({ failed, ...sent }: replication.Transfers): Fact[] => [
  ["Sent", versions(sent.replicationCount, sent.completedReplicationSize)],
  [
    "Failures",
    `${number(failed.lastHour.count)} in the last hour, ${number(failed.totals.count)} in total`,
  ],
];

const describeResync = (resync: replication.Resync) =>
  [
    resync.resyncStatus,
    `started ${moment(resync.startTime)}`,
    versions(resync.replicationCount, resync.completedReplicationSize),
    `${number(resync.failedReplicationCount)} failed`,
  ].join(" · ");

const targetFacts = (target: replication.Target): Fact[] => [
  ["Average latency", target.latency.avg > 0 && `${number(target.latency.avg / 1e6)} ms`],
  ["Total downtime", target.totalDowntime > 0 && duration(target.totalDowntime / 1e9)],
  ["Mode", target.replicationSync ? "Synchronous" : "Asynchronous"],
  ["Bandwidth limit", target.bandwidthlimit ? `${bytes(target.bandwidthlimit)}/s` : "None"],
  ["Health check", `Every ${number(target.healthCheckDuration / 1e9)} s while offline`],
  ["Access key", target.credentials.accessKey],
  ["Region", target.region],
  ["Addressing", target.path !== "auto" && ADDRESSING[target.path]],
  ["ARN", <span class="mono">{target.arn}</span>],
];

function Health({ isOnline, lastOnline, lastError }: replication.Target) {
  if (!isOnline) return <Badge tone="bad">Offline since {moment(lastOnline)}</Badge>;
  return lastError ? <Badge tone="bad">Failing</Badge> : <Badge tone="good">Online</Badge>;
}

export function Status(
  props: BucketProps & {
    arns: string[];
    rules: replication.Rule[];
    targets: Load<replication.Target[]>;
    mayEdit: boolean;
  },
) {
  const { bucket, can, rules, targets, mayEdit } = props;
  const metrics = useLoad(() => replication.metrics(bucket), [], POLL_MS);
  const resyncs = useLoad(
    async () => (can("s3:ResetBucketReplicationState") ? replication.resyncs(bucket) : []),
    [],
    POLL_MS,
  );
  const item = (arn: string) => {
    const name = replication.targetName(arn, targets.data);
    const target = targets.data?.find((one) => one.arn === arn);
    const resync = resyncs.data?.find((one) => one.arn === arn);
    const transfers = metrics.data?.Stats[arn];
    const isUsed = rules.some((rule) => rule.arn === arn);
    const remove = () =>
      confirmDeletion(
        `target ${name}`,
        "Its stored credentials are removed. The remote bucket does not change.",
        () => replication.removeTarget(bucket, arn),
      );
    return (
      <Item
        key={arn}
        name={name}
        badge={isUsed ? target && <Health {...target} /> : <Badge>Unused</Badge>}
        facts={[
          ["Last error", target?.lastError ?? undefined],
          ...(transfers ? transferFacts(transfers) : []),
          ["Rate", transfers && `${bytes(transfers.currentBandwidth)}/s`],
          [
            "Resync",
            resyncs.error ? `Unknown: ${resyncs.error.message}` : resync && describeResync(resync),
          ],
          ...(target ? targetFacts(target) : []),
        ]}
        onEdit={
          mayEdit && target ? () => show(<TargetForm bucket={bucket} before={target} />) : undefined
        }
        onDelete={mayEdit && !isUsed ? remove : undefined}
      />
    );
  };
  return (
    <>
      {rules.length > 0 && (
        <Card
          title="Replication status"
          about="Failed transfers stay in the queue and are retried."
          actions={
            can("admin:ReplicationDiff") && (
              <Button icon={ListOrdered} onClick={() => show(<Backlog bucket={bucket} />)}>
                Show backlog
              </Button>
            )
          }
        >
          <CardBody load={metrics}>
            {(all) =>
              all && (
                <Facts
                  of={[
                    ["Queue", describeQueue(all.queued.curr)],
                    ...transferFacts(all),
                    ["Received", versions(all.replicaCount, all.replicaSize)],
                  ]}
                />
              )
            }
          </CardBody>
        </Card>
      )}
      <Card
        title="Targets"
        about={
          can("admin:GetBucketTarget")
            ? "A target's state is the result of its latest transfer."
            : "Your policies do not allow reading the targets' addresses and health."
        }
      >
        <CardBody load={targets}>{() => <ul>{props.arns.map(item)}</ul>}</CardBody>
      </Card>
    </>
  );
}

function describeChange({ versionId, dStatus, deletemarker }: replication.Pending) {
  const kind = dStatus ? "Delete of version" : deletemarker ? "Delete marker" : "Version";
  return versionId ? `${kind} ${versionId}` : "The server could not read this entry";
}

const Backlog = ({ bucket }: { bucket: string }) => (
  <Dialog title="Replication backlog" shape="wide">
    <Loaded load={useLoad(() => replication.backlog(bucket, BACKLOG_ROWS))}>
      {({ entries, isTruncated }) =>
        entries.length === 0 ? (
          <p>Nothing is waiting for replication.</p>
        ) : (
          <>
            {isTruncated && (
              <p class="muted">
                These are the first {BACKLOG_ROWS} entries. <code>mc replicate backlog</code> lists
                all.
              </p>
            )}
            <div class="card">
              <Table
                label="Backlog"
                rows={entries}
                columns={[
                  [
                    "Object",
                    (entry) => (
                      <>
                        <bdi>{entry.object}</bdi>
                        <small>{describeChange(entry)}</small>
                      </>
                    ),
                    "main",
                  ],
                  [
                    "Changed",
                    ({ lastModified }) => (lastModified ? moment(lastModified) : "–"),
                    "figure minor",
                  ],
                  [
                    "Status",
                    ({ rStatus }) =>
                      rStatus === "FAILED" ? (
                        <Badge tone="bad">Failed</Badge>
                      ) : (
                        <Badge tone="warn">Pending</Badge>
                      ),
                  ],
                ]}
              />
            </div>
          </>
        )
      }
    </Loaded>
  </Dialog>
);
