// Site replication: the queue of this site, and the state of each peer.

import { Globe } from "lucide-preact";
import { tell } from "../../api/admin";
import { may } from "../../api/session";
import { bytes, count, moment, number } from "../../format";
import { useLoad } from "../../state";
import { Badge, Card, Empty, Facts, Loaded, Page } from "../../ui/parts";
import { type Activity, nodesOf, total, useActivity } from "./activity";
import { Command, Figures, LastErrorOf, perSecond, timeLeft } from "./figures";
import { Notices } from "./notices";
import { Resync } from "./resync";
import { type Series, latest, part, secondsLeft, useSeries } from "./series";

const DIFFERENCES_SHOWN = 20;
const KINDS = ["Bucket", "Policy", "User", "Group"] as const;

interface Site {
  name: string;
  endpoint: string;
  deploymentID: string;
  sync: string;
  defaultbandwidth: { bandwidthLimitPerBucket: number };
}

interface Link {
  isOnline: boolean;
  lastOnline: string | null;
  replicatedCount: number;
  replicatedSize: number;
  latency: { curr: number };
  transferSummary: { Total: { currRate: number } };
  failed: { lastHour: { count: number } };
}

/** The items that are not the same everywhere: flags by item name and deployment ID. */
type Comparison = Record<string, Record<string, Record<string, boolean> | undefined>>;

interface Status extends Record<`${(typeof KINDS)[number]}Stats`, Comparison> {
  Enabled: boolean;
  Metrics: {
    replMetrics: Record<string, Link>;
    queued: { curr: { count: number; bytes: number } };
  };
}

export function Sites() {
  const info = useLoad(() => tell<{ sites?: Site[] }>("site-replication/info"), [], 10_000);
  return (
    <Page
      title="Sites"
      about="Deployments that share buckets, objects and identities with this one."
    >
      <Loaded load={info}>
        {({ sites }) =>
          sites ? (
            <Group sites={sites} />
          ) : (
            <div class="card">
              <Empty icon={Globe} title="Site replication is off">
                Only one of the deployments that you join may have buckets.
              </Empty>
              <div class="card-body">
                <Command purpose="To join deployments">
                  mc admin replicate add ALIAS OTHER_ALIAS
                </Command>
              </div>
            </div>
          )
        }
      </Loaded>
    </Page>
  );
}

async function loadStatus() {
  const status = await tell<Status>("site-replication/status");
  if (!status.Enabled) throw new Error("This site has left the group.");
  return status;
}

/** The server lists its own site first. The status waits for offline peers, so it may come late. */
function Group({ sites: [own, ...peers] }: { sites: Site[] }) {
  const [activity, status] = [useActivity(), useSeries(loadStatus, 5000)];
  return (
    <>
      <Notices load={activity} />
      <Card title={own.name} about={own.endpoint} actions={<Badge>This site</Badge>}>
        <div class="card-body stack">
          <Loaded load={status}>{(series) => <Backlog series={series} />}</Loaded>
          <Facts of={[["Deployment ID", own.deploymentID]]} />
        </div>
      </Card>
      {peers.map((site) => (
        <Peer
          key={site.deploymentID}
          site={site}
          own={own}
          status={status.data && latest(status.data)}
          activity={activity.data}
        />
      ))}
    </>
  );
}

const rateOf = (link: Link) => link.transferSummary.Total.currRate;

function Backlog({ series }: { series: Series<Status> }) {
  const { queued, replMetrics } = latest(series).Metrics;
  return (
    <Figures
      of={{
        Queue: count(queued.curr.count, "change"),
        "Queued data": bytes(queued.curr.bytes),
        Rate: perSecond(total(Object.values(replMetrics), rateOf), bytes),
        "Time left": timeLeft(
          secondsLeft(part(series, ({ Metrics }) => Metrics.queued.curr.count)),
        ),
      }}
    />
  );
}

function Peer({
  site,
  own,
  status,
  activity,
}: {
  site: Site;
  own: Site;
  status?: Status;
  activity?: Activity;
}) {
  const link = status?.Metrics.replMetrics[site.deploymentID];
  const [host, limit] = [
    site.endpoint.split("://")[1],
    site.defaultbandwidth.bandwidthLimitPerBucket,
  ];
  const errors = (kind: "siteErrors" | "replicationErrors") =>
    nodesOf(activity).map((report) => ({ node: report.node, lastError: report[kind][host] }));
  return (
    <Card
      title={site.name}
      about={site.endpoint}
      actions={
        link &&
        (link.isOnline ? (
          <Badge tone="good">Online</Badge>
        ) : (
          <Badge tone="bad">Offline{link.lastOnline && ` since ${moment(link.lastOnline)}`}</Badge>
        ))
      }
    >
      <div class="card-body stack">
        {link && (
          <Figures
            of={{
              Sent: count(link.replicatedCount, "version"),
              "Sent data": bytes(link.replicatedSize),
              Rate: perSecond(rateOf(link), bytes),
              Latency:
                link.isOnline && link.latency.curr > 0
                  ? `${number(link.latency.curr / 1e6)} ms`
                  : "Unknown",
              "Errors, last hour": number(link.failed.lastHour.count),
            }}
          />
        )}
        <LastErrorOf label="Last error in sending objects" all={errors("replicationErrors")} />
        <LastErrorOf label="Last error in syncing metadata" all={errors("siteErrors")} />
        <Facts
          of={[
            // The server reports an offline site as empty.
            [
              "Buckets and identities",
              status && link?.isOnline ? (
                <Differences status={status} own={own} peer={site} />
              ) : (
                "Unknown"
              ),
            ],
            ["Mode", site.sync === "enable" ? "Synchronous" : "Asynchronous"],
            ["Limit per bucket", limit > 0 ? perSecond(limit, bytes) : "Unlimited"],
            ["Deployment ID", site.deploymentID],
          ]}
        />
      </div>
      {may("ServerInfo") && <Resync name={site.name} deploymentID={site.deploymentID} />}
    </Card>
  );
}

function Differences({ status, own, peer }: { status: Status; own: Site; peer: Site }) {
  const all = KINDS.flatMap((kind) =>
    Object.entries(status[`${kind}Stats`]).flatMap(([name, bySite]) => {
      const [here, there] = [own, peer].map((site) => bySite[site.deploymentID] ?? {});
      if (here[`Has${kind}`] !== there[`Has${kind}`])
        return `${kind} ${name} is missing at ${here[`Has${kind}`] ? peer.name : own.name}`;
      const differs = Object.entries(there).some(
        ([flag, isSet]) => isSet && flag.endsWith("Mismatch"),
      );
      return differs ? `${kind} ${name} differs` : [];
    }),
  );
  if (all.length === 0) return <Badge tone="good">In sync</Badge>;
  return (
    <>
      <Badge tone="warn">{count(all.length, "difference")}</Badge>
      <ul>
        {all.slice(0, DIFFERENCES_SHOWN).map((text) => (
          <li>{text}</li>
        ))}
      </ul>
      {all.length > DIFFERENCES_SHOWN && (
        <small>To list all, run mc admin replicate status ALIAS.</small>
      )}
    </>
  );
}
