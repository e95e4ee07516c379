// The `activity` report of all nodes, and how its figures add up for the cluster.

import { tell } from "../../api/admin";
import { may } from "../../api/session";
import { sum } from "../../format";
import { type Series, latest, part, rate, secondsLeft, useSeries } from "./series";

export interface LastError {
  time: string;
  message: string;
}

export interface Worker {
  name: string;
  set: number | null;
  drive: string | null;
  state: string;
  errors: number;
  lastError: LastError | null;
  schedule: { passSeconds: number | null };
  progress: {
    unit: string;
    processed: number;
    backlog: number | null;
    passRatio: number | null;
    lastPass: string | null;
  };
}

interface Queue {
  name: string;
  queued: number;
  errors: number;
  lastError: LastError | null;
}

export interface Webhook extends Queue {
  endpoint: string;
  failing: boolean;
  delivered: number;
  dropped: number;
  /** Older nodes do not report it. */
  setAside?: number;
}

interface Tier extends Queue {
  transitioned: number;
  sentBytes: number;
  receivedBytes: number;
}

interface NodeReport {
  node: string;
  time: string;
  frozen: boolean;
  workers: Worker[];
  webhooks: Webhook[];
  tiers: Tier[];
  /** Release 0.2.0 has none. */
  compression?: { inputBytes: number; outputBytes: number; skippedBytes: number };
  replicationErrors: Record<string, LastError | undefined>;
  siteErrors: Record<string, LastError | undefined>;
}

interface MissingNode {
  node: string;
  error: string;
}

export type Activity = Series<{ nodes: NodeReport[]; missing: MissingNode[] }>;

/** Has no nodes if the user may not read the report. */
export const useActivity = (everyMs?: number) =>
  useSeries(async () => {
    const all = may("ServerInfo")
      ? (await tell<{ nodes: (NodeReport | MissingNode)[] }>("activity")).nodes
      : [];
    return {
      nodes: all.filter((node) => "workers" in node),
      missing: all.filter((node) => "error" in node),
    };
  }, everyMs);

export const nodesOf = (activity?: Activity) => (activity ? latest(activity).nodes : []);

/** One node's worker, webhook or tier, with its history on that node's clock. */
export type Instance<T> = T & { node: string; series: Series<T> };

/** `key` distinguishes the items that `pick` returns for one node. */
export function instances<T>(
  activity: Activity | undefined,
  pick: (report: NodeReport) => T[],
  key: (item: T) => string = () => "",
): Instance<T>[] {
  return nodesOf(activity).flatMap(({ node }) => {
    const reports = part(activity!, ({ nodes }) => nodes.find((one) => one.node === node));
    const picked = reports.map(({ value }) => ({
      atMs: Date.parse(value.time),
      value: new Map(pick(value).map((item) => [key(item), item])),
    }));
    return [...latest(picked)].map(([id, item]) => ({
      ...item,
      node,
      series: part(picked, (items) => items.get(id)),
    }));
  });
}

export const workersNamed = (activity: Activity | undefined, name: string) =>
  instances(
    activity,
    ({ workers }) => workers.filter((worker) => worker.name === name),
    ({ set, drive }) => `${set} ${drive}`,
  );

/** A figure of the cluster is known only if that of every instance is. */
const combine = (values: (number | undefined)[], all: (values: number[]) => number) =>
  values.length > 0 && values.every((value) => value !== undefined) ? all(values) : undefined;

type Read<T> = (item: NoInfer<T>) => number | null;

export const total = <T>(all: T[], read: (item: T) => number) => combine(all.map(read), sum);

export const totalRate = <T>(all: { series: Series<T> }[], counter: Read<T>) =>
  combine(
    all.map(({ series }) => rate(part(series, counter))),
    sum,
  );

/** Instances work in parallel, so the slowest decides. */
export const longestLeft = <T>(all: { series: Series<T> }[], queue: Read<T>) =>
  combine(
    all.map(({ series }) => secondsLeft(part(series, queue))),
    (values) => Math.max(...values),
  );

export const lastError = (all: { node: string; lastError?: LastError | null }[]) =>
  all
    .flatMap((one) => (one.lastError ? [{ ...one.lastError, node: one.node }] : []))
    .sort((one, other) => Date.parse(one.time) - Date.parse(other.time))
    .at(-1);

const workLeft = ({ progress: { backlog, passRatio } }: Worker) =>
  backlog ?? (passRatio === null ? null : 1 - passRatio);

/** The scrub of a small drive sleeps for hours between reads. Then its schedule is the estimate. */
function secondsLeftOf({
  series,
  progress: { passRatio },
  schedule: { passSeconds },
}: Instance<Worker>) {
  const measured = secondsLeft(part(series, workLeft));
  return measured === Infinity && passSeconds && passRatio !== null
    ? passSeconds * (1 - passRatio)
    : measured;
}

/** The combined figures of workers of one kind. */
export function summarise(all: Instance<Worker>[]) {
  // A worker on standby keeps the figures from when it last owned the work.
  const measured = all.filter((worker) => worker.state !== "standby" && workLeft(worker) !== null);
  // Every node of a set lists the same keys for healing, so a set counts once.
  const queues = new Map<number | null, number>();
  for (const {
    set,
    progress: { backlog },
  } of measured)
    if (backlog !== null) queues.set(set, Math.max(backlog, queues.get(set) ?? 0));
  return {
    queued: combine([...queues.values()], sum),
    passRatio: combine(
      measured.flatMap(({ progress }) => progress.passRatio ?? []),
      (ratios) => sum(ratios) / ratios.length,
    ),
    processed: total(all, ({ progress }) => progress.processed),
    perSecond: totalRate(all, ({ progress }) => progress.processed),
    secondsLeft: combine(measured.map(secondsLeftOf), (values) => Math.max(...values)),
  };
}
