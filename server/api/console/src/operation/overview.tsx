// The deployment at a glance, and its graphs.

import { useState } from "preact/hooks";
import { bytes, count, number, sum } from "../format";
import { href } from "../state";
import { Select } from "../ui/form";
import { Bar, type Children, Loaded, Page } from "../ui/parts";
import { FrozenNotice } from "./background/notices";
import {
  type Capacity,
  type Cluster,
  type ErasureSet,
  type Sample,
  health,
  isOnline,
  useCluster,
} from "./cluster";
import { Graph } from "./graph";

const SPANS: [string, number][] = [
  ["Last 15 minutes", 900],
  ["Last hour", 3600],
  ["Last 6 hours", 21_600],
  ["Last 24 hours", 86_400],
];

export function Overview() {
  const [seconds, setSeconds] = useState(SPANS[0][1]);
  return (
    <Page
      title="Overview"
      about="Health, capacity and load."
      actions={<Select label="Time span" initial={seconds} options={SPANS} onChange={setSeconds} />}
    >
      <FrozenNotice />
      <Loaded load={useCluster(seconds)}>
        {(cluster) => (
          <>
            <Tiles {...cluster} />
            {cluster.samples ? (
              <Graphs samples={cluster.samples} />
            ) : (
              <p class="note plain">Graphs require the admin:Prometheus permission.</p>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}

const Tile = (props: { title: string; value: Children; children: Children }) => (
  <div class="card tile">
    <h2>{props.title}</h2>
    <strong>{props.value}</strong>
    <div class="muted">{props.children}</div>
  </div>
);

function Tiles({ info, drives, sets }: Cluster) {
  const [tone, state] = health(sets);

  const nodes = info.servers.filter((node) => node.state === "online").length;
  const isCounted = !info.buckets.error;
  return (
    <div class="tiles">
      <Tile
        title="Health"
        value={
          <>
            <span class={`dot ${tone}`} />
            {state}
          </>
        }
      >
        {nodes} of {count(info.servers.length, "node")} online
      </Tile>
      <Tile title="Drives online" value={`${drives.filter(isOnline).length} of ${drives.length}`}>
        <a href={href("drives")}>{count(sets.length, "erasure set")}</a>
      </Tile>
      <Tile title="Stored" value={isCounted ? bytes(info.usage.size) : "Unknown"}>
        {isCounted
          ? `${count(info.objects.count, "object")} in ${count(info.buckets.count, "bucket")}`
          : "Too few drives are online"}
      </Tile>
      <CapacityTile sets={sets} />
    </div>
  );
}

function CapacityTile({ sets }: { sets: ErasureSet[] }) {
  const unknown = sets.filter((set) => !set.capacity).length;
  if (unknown > 0)
    return (
      <Tile title="Capacity in use" value="Unknown">
        {count(unknown, "erasure set has", "erasure sets have")} been offline since this node
        started
      </Tile>
    );
  const total = (figure: keyof Capacity) => sum(sets.map((set) => set.capacity![figure]));
  const [used, all, offline] = [total("usedBytes"), total("totalBytes"), total("offlineDrives")];
  return (
    <Tile title="Capacity in use" value={bytes(used)}>
      of {bytes(all)} raw{offline > 0 && `, estimated for ${count(offline, "offline drive")}`} ·{" "}
      {bytes(total("usableFreeBytes"))} free for objects
      <Bar
        label="Capacity in use"
        value={used}
        of={all}
        tone={used > 0.9 * all ? "bad" : undefined}
      />
    </Tile>
  );
}

function Graphs({ samples }: { samples: Sample[] }) {
  const later = samples.slice(1);
  const times = later.map((sample) => sample.atMs);
  const missing = samples.at(-1)?.missingNodes;
  const nodes = missing
    ? `${count(missing, "node is", "nodes are")} not reporting`
    : "On all nodes";
  const complete = later.filter((sample) => !sample.missingSets);
  const rate = (name: "requests" | "failures" | "sentBytes" | "receivedBytes") =>
    later.map(
      (sample, at) =>
        (1000 * (sample[name] - samples[at][name])) / Math.max(1, sample.atMs - samples[at].atMs),
    );
  return (
    <>
      <div class="columns large">
        <Graph
          title="Requests"
          about={nodes}
          times={times}
          base={1000}
          format={(value) => `${number(value)}/s`}
          lines={{ All: rate("requests"), "Server errors": rate("failures") }}
        />
        <Graph
          title="Throughput"
          about={nodes}
          times={times}
          base={1024}
          format={(value) => `${bytes(value)}/s`}
          lines={{ Sent: rate("sentBytes"), Received: rate("receivedBytes") }}
        />
      </div>
      <Graph
        title="Capacity"
        about="On all drives, including parity and offline drives"
        whyEmpty={
          samples.at(-1)?.missingSets
            ? "Unknown until every erasure set has a drive online."
            : undefined
        }
        times={complete.map((sample) => sample.atMs)}
        base={1024}
        format={bytes}
        lines={{ "In use": complete.map((sample) => sample.usedBytes) }}
      />
    </>
  );
}
