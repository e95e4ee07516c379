// Pools, and the progress of decommissioning them.

import { tell } from "../../api/admin";
import { may } from "../../api/session";
import { bytes, count, moment, number, sum } from "../../format";
import { type Load, useLoad } from "../../state";
import { Badge, Card, Loaded, Page, Subsection, type Tone } from "../../ui/parts";
import { type ErasureSet, loadLayout } from "../cluster";
import { type Activity, useActivity, workersNamed } from "./activity";
import { Conversion } from "./conversion";
import { Command, Figures, LastErrorOf, Progress, perSecond, timeLeft } from "./figures";
import { Notices } from "./notices";
import { Rebalance } from "./rebalance";
import { type Series, latest, part, rate, useSeries } from "./series";

interface Pool {
  id: number;
  cmdline: string;
  sets: { start: number; end: number };
  /** Set for the two pools of a reshape. */
  reshape?: "old" | "new";
  decommissionInfo: {
    /** In the year 1 if there was no decommission. */
    startTime: string;
    totalSize: number;
    /** Free space. */
    currentSize: number;
    /** Object data that the pool still holds. A node of an earlier release omits it. */
    bytesLeft?: number;
    complete: boolean;
    canceled: boolean;
    objectsDecommissioned: number;
    bytesDecommissioned: number;
    /** What holds up some or all of the data, with its remedy. */
    obstacle?: string;
  };
}

const TONES = {
  Active: "good",
  Decommissioning: "warn",
  Decommissioned: "plain",
  "Decommission cancelled": "plain",
} satisfies Record<string, Tone>;

function stateOf({ decommissionInfo: info }: Pool): keyof typeof TONES {
  if (info.complete) return "Decommissioned";
  if (info.canceled) return "Decommission cancelled";
  return Date.parse(info.startTime) > 0 ? "Decommissioning" : "Active";
}

const lacksDrives = (set: ErasureSet) => set.online < set.drives.length;
const shellQuoted = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;

export function Pools() {
  const activity = useActivity();
  const layout = useLoad(async () => (may("ServerInfo") ? loadLayout() : undefined), [], 5000).data;
  const mayList = may("ServerInfo") || may("Decommission");
  const pools = useSeries(async () => (mayList ? tell<Pool[]>("pools/list") : []));
  return (
    <Page title="Pools" about="Capacity, rebalancing and decommissioning.">
      <Notices load={activity} />
      {mayList && <Conversion activity={activity.data} />}
      {mayList && <PoolList load={pools} sets={layout?.sets} activity={activity.data} />}
      <Rebalance
        isDecommissioning={
          pools.data && latest(pools.data).map(stateOf).includes("Decommissioning")
        }
        hasOfflineDrives={layout?.sets.some(lacksDrives)}
        activity={activity.data}
      />
    </Page>
  );
}

function PoolList({
  load,
  sets,
  activity,
}: {
  load: Load<Series<Pool[]>>;
  sets?: ErasureSet[];
  activity?: Activity;
}) {
  return (
    <Card title="All pools" about="In the order of the command line.">
      <Loaded load={load}>
        {(series) => {
          const pools = latest(series);
          const states = pools.map(stateOf).filter((state) => state !== "Decommissioned");
          const isReshaping =
            pools.filter((it) => it.reshape && !it.decommissionInfo.complete).length > 1;
          return pools.map(({ id }) => (
            <PoolSection
              key={id}
              series={part(series, (all) => all[id])}
              members={sets?.filter(({ drives }) => drives[0].pool_index === id)}
              activity={activity}
              canLeave={states.length > 1 && !states.includes("Decommissioning") && !isReshaping}
            />
          ));
        }}
      </Loaded>
    </Card>
  );
}

function PoolSection({
  series,
  members,
  activity,
  canLeave,
}: {
  series: Series<Pool>;
  members?: ErasureSet[];
  activity?: Activity;
  canLeave: boolean;
}) {
  const pool = latest(series);
  const [{ decommissionInfo: info, sets }, state] = [pool, stateOf(pool)];
  // These sizes exclude parity, like the bytes moved, but cover only the drives that are online.
  const bytesLeft = members?.some(lacksDrives)
    ? undefined
    : (info.bytesLeft ?? info.totalSize - info.currentSize);
  const command = (verb: string) =>
    `mc admin decommission ${verb} ALIAS ${shellQuoted(pool.cmdline)}`;
  return (
    <Subsection
      title={`Pool ${pool.id + 1}${pool.reshape ? ` (${pool.reshape} layout of a reshape)` : ""}`}
      about={<span class="mono">{pool.cmdline}</span>}
      actions={<Badge tone={TONES[state]}>{state}</Badge>}
    >
      {info.complete ? (
        <p>
          {count(info.objectsDecommissioned, "key")} and {bytes(info.bytesDecommissioned)} have
          moved.{" "}
          {pool.reshape
            ? "The command basalt admin reshape status shows whether a node needs anything more."
            : "Remove the pool from the command line of all nodes, and restart them one at a time."}
        </p>
      ) : (
        <>
          {members && <Capacity sets={members} />}
          {canLeave && (
            <details>
              <summary>Decommission pool {pool.id + 1}</summary>
              <Command purpose="To move all its objects to the other pools">
                {command("start")}
              </Command>
            </details>
          )}
        </>
      )}
      {state === "Decommissioning" && (
        <>
          <Decommission series={series} bytesLeft={bytesLeft} />
          {info.obstacle && <p>Obstacle: {info.obstacle}</p>}
          <small>Data counts as moved when this pool releases it, which happens in batches.</small>
          <LastErrorOf
            all={workersNamed(activity, "rebalance").filter(
              ({ set }) => set! >= sets.start && set! < sets.end,
            )}
          />
          {pool.reshape !== "new" && (
            <Command purpose="To cancel">
              {pool.reshape ? "basalt admin reshape cancel ALIAS" : command("cancel")}
            </Command>
          )}
        </>
      )}
    </Subsection>
  );
}

function Capacity({ sets }: { sets: ErasureSet[] }) {
  const capacities = sets.flatMap((set) => set.capacity ?? []);
  const size = (name: "usedBytes" | "totalBytes" | "usableFreeBytes") =>
    capacities.length === sets.length ? bytes(sum(capacities.map((one) => one[name]))) : "Unknown";
  return (
    <Figures
      of={{
        "Raw in use": size("usedBytes"),
        "Raw capacity": size("totalBytes"),
        "Free for objects": size("usableFreeBytes"),
        "Erasure sets": number(sets.length),
        "Drives online": `${sum(sets.map((set) => set.online))} of ${sum(sets.map((set) => set.drives.length))}`,
      }}
    />
  );
}

function Decommission({ series, bytesLeft }: { series: Series<Pool>; bytesLeft?: number }) {
  const infos = part(series, (pool) => pool.decommissionInfo);
  const { bytesDecommissioned: moved, objectsDecommissioned, startTime } = latest(infos);
  const speed = rate(part(infos, (info) => info.bytesDecommissioned));
  return (
    <>
      <Progress
        label={`Data moved since ${moment(startTime)}`}
        ratio={bytesLeft === undefined ? undefined : moved / (moved + bytesLeft || 1)}
      />
      <Figures
        of={{
          "Keys moved": number(objectsDecommissioned),
          "Data moved": bytes(moved),
          Rate: perSecond(speed, bytes),
          // Keys move before their data, so a rate of zero does not mean a stall.
          "Time left": speed && bytesLeft !== undefined ? timeLeft(bytesLeft / speed) : "Unknown",
        }}
      />
    </>
  );
}
