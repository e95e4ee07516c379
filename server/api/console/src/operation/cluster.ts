// What is known of the deployment: from `mc admin info`, and from metrics where they may be read.

import { tell } from "../api/admin";
import { call, json } from "../api/http";
import { may } from "../api/session";
import { useLoad } from "../state";
import type { Tone } from "../ui/parts";

export interface Drive {
  endpoint: string;
  path: string;
  state: string;
  condition: string;
  pool_index: number;
  set_index: number;
  disk_index: number;
  healing?: boolean;
  /** Why the drive is offline, and the command that lets an empty one replace its predecessor. */
  offlineReason?: string;
  replaceCommand?: string;
  totalspace?: number;
  usedspace?: number;
  heal_info?: {
    started: string;
    last_update: string;
    objects_total_size: number;
    bytes_done: number;
  };
}

/** Raw bytes, including those of offline drives. */
export interface Capacity {
  totalBytes: number;
  usedBytes: number;
  usableFreeBytes: number;
  offlineDrives: number;
}

interface Info {
  buckets: { count: number; error?: string };
  objects: { count: number };
  usage: { size: number };
  backend: { totalSets: number[] };
  pools: Record<
    number,
    Record<
      number,
      { number?: number; state: string; capacity?: Capacity | null; unconverted?: object }
    >
  >;
  servers: {
    endpoint: string;
    state: string;
    uptime?: number;
    version?: string;
    drives: Drive[];
  }[];
}

export interface Sample {
  atMs: number;
  requests: number;
  failures: number;
  receivedBytes: number;
  sentBytes: number;
  usedBytes: number;
  /** The nodes and erasure sets that these figures lack. */
  missingNodes?: number;
  missingSets?: number;
}

export interface ErasureSet {
  /** Among the sets of all pools, as metrics count. */
  number: number;
  title: string;
  state: string;
  drives: Drive[];
  online: number;
  capacity?: Capacity;
  /** Objects that are still in MinIO's files lack redundancy. */
  needsConversion: boolean;
  writeQuorum?: number;
  readQuorum?: number;
}

export type Cluster = Awaited<ReturnType<typeof look>>;

export const useCluster = (seconds = 0) => useLoad(() => look(seconds), [seconds], 5000);
export const isOnline = (drive: Drive) => drive.state === "ok";

/** Values by name, set and position: no other label tells apart what is shown here. */
function readMetrics(page: string) {
  const values = new Map<string, number>();
  for (const [, name, labels, value] of page.matchAll(/^(\w+)(\{.*\}|) (\S+)$/gm)) {
    const [set, position] = [/\bset="(\d+)"/, /\bposition="(\d+)"/].map(
      (label) => label.exec(labels)?.[1],
    );
    values.set([name, set, position].join(), Number(value));
  }
  return (name: string, set?: number, position?: number) =>
    values.get([name, set, position].join());
}

export async function loadLayout() {
  const info = await tell<Info>("info");
  const drives = info.servers
    .flatMap((node) => node.drives)
    .sort((one, other) => one.disk_index - other.disk_index);
  const places = info.backend.totalSets.flatMap((length, pool) =>
    Array.from({ length }, (_, set) => [pool, set]),
  );
  const sets = places.map(([pool, set], index): ErasureSet => {
    const own = drives.filter((drive) => drive.pool_index === pool && drive.set_index === set);
    const { number = index, state, capacity, unconverted } = info.pools[pool][set];
    return {
      number,
      title: `Erasure set ${set + 1} (pool ${pool + 1})`,
      state,
      capacity: capacity ?? undefined,
      needsConversion: unconverted !== undefined,
      drives: own,
      online: own.filter(isOnline).length,
    };
  });
  // The sets of a decommissioned pool have no drives.
  return { info, drives, sets: sets.filter((set) => set.drives.length > 0) };
}

async function look(seconds: number) {
  const [layout, figures] = await Promise.all([
    loadLayout(),
    may("Prometheus")
      ? json<{ metrics: string; samples: Sample[] }>(call("GET", "figures", { seconds }))
      : undefined,
  ]);
  const metric = readMetrics(figures?.metrics ?? "");
  for (const set of layout.sets) {
    set.writeQuorum = metric("minio_cluster_health_erasure_set_write_quorum", set.number);
    set.readQuorum = metric("minio_cluster_health_erasure_set_read_quorum", set.number);
  }
  return { ...layout, metric, samples: figures?.samples };
}

/** The worst that is true of any of these sets. */
export function health(sets: ErasureSet[]): [Tone, string] {
  const any = (state: string) => sets.some((set) => set.state === state);
  if (any("unavailable")) return ["bad", "Unavailable"];
  if (any("read-only")) return ["bad", "Read-only"];
  return any("degraded") ? ["warn", "Degraded"] : ["good", "Healthy"];
}
