// The progress of rebalancing, and its pause and resume buttons.

import { admin, tell } from "../../api/admin";
import { unless } from "../../api/http";
import { may } from "../../api/session";
import { bytes, duration, number, sum } from "../../format";
import { ActionButton } from "../../ui/action";
import { Badge, Card, Loaded, type Tone } from "../../ui/parts";
import { type Activity, summarise, workersNamed } from "./activity";
import {
  Command,
  Figures,
  LastErrorOf,
  Progress,
  Requires,
  known,
  perSecond,
  timeLeft,
} from "./figures";
import { latest, part, rate, useSeries } from "./series";

/** Times are in nanoseconds. A pool that only receives has no progress. */
interface PoolStatus {
  status: string;
  progress?: Record<"objects" | "bytes" | "elapsed" | "eta", number>;
}

/** The first of these that any pool has is the state of the cluster. */
const STATES: [status: string, title: string, Tone][] = [
  ["Stopped", "Paused", "warn"],
  ["Started", "Running", "warn"],
  ["Completed", "Completed", "good"],
];

/** Undefined if there is nothing to rebalance, or the user may not know. */
async function loadStatus() {
  if (!may("Rebalance")) return undefined;
  const { pools } = await tell<{ pools: PoolStatus[] }>("rebalance/status").catch(
    unless("XMinioAdminRebalanceNotStarted", { pools: [] as PoolStatus[] }),
  );
  const state = STATES.find(([status]) => pools.some((pool) => pool.status === status));
  const all = pools.flatMap((pool) => pool.progress ?? []);
  return (
    state && {
      title: state[1],
      tone: state[2],
      keys: sum(all.map((one) => one.objects)),
      bytes: sum(all.map((one) => one.bytes)),
      elapsed: Math.max(...all.map((one) => one.elapsed)) / 1e9,
      left: Math.max(...all.map((one) => one.eta)) / 1e9,
    }
  );
}

export function Rebalance({
  isDecommissioning,
  hasOfflineDrives,
  activity,
}: {
  /** The moves of a decommission cannot be paused. */
  isDecommissioning?: boolean;
  hasOfflineDrives?: boolean;
  activity?: Activity;
}) {
  const [load, workers] = [useSeries(loadStatus), workersNamed(activity, "rebalance")];
  const [status, work] = [load.data && latest(load.data), summarise(workers)];
  const isRunning = status?.title === "Running";
  // The totals omit a decommissioned pool, whose own section shows them.
  const hasTotals = status?.title !== "Completed" || status.keys > 0;
  return (
    <Card
      title="Rebalancing"
      about="Moves keys and then their data between pools, in several passes."
      actions={
        status && (
          <>
            <Badge tone={status.tone}>{status.title}</Badge>
            {status.title !== "Completed" && !isDecommissioning && (
              <ActionButton
                label={isRunning ? "Pause rebalancing" : "Resume rebalancing"}
                done={isRunning ? "Rebalancing paused" : "Rebalancing resumed"}
                run={() => admin("POST", isRunning ? "rebalance/stop" : "rebalance/start")}
              />
            )}
          </>
        )
      }
    >
      <div class="card-body stack">
        <Progress label="Current pass" ratio={work.passRatio} />
        {may("Rebalance") ? (
          <Loaded load={load}>
            {(series) =>
              status ? (
                <Figures
                  of={{
                    "Keys moved": hasTotals && number(status.keys),
                    "Data moved": hasTotals && bytes(status.bytes),
                    Rate: isRunning && perSecond(rate(part(series, (one) => one?.bytes)), bytes),
                    "Time left in pass": isRunning && known(status.left || undefined, duration),
                    Elapsed: duration(status.elapsed),
                  }}
                />
              ) : (
                <Command purpose="Rebalancing starts when you restart all nodes with another pool">
                  basalt server EXISTING_POOLS NEW_POOL
                </Command>
              )
            }
          </Loaded>
        ) : (
          <>
            {work.passRatio !== undefined && (
              <Figures
                of={{
                  Rate: perSecond(work.perSecond, bytes),
                  "Time left in pass": timeLeft(work.secondsLeft),
                }}
              />
            )}
            <Requires what="its state and totals" action="Rebalance" />
          </>
        )}
        {isRunning && hasOfflineDrives && (
          <p class="note warn">
            Moves wait for the offline drives of their erasure sets. Bring them back or replace
            them.
          </p>
        )}
        <LastErrorOf all={workers} />
      </div>
    </Card>
  );
}
