// The benchmark run of this tab. It continues while the user visits other pages, and the server
// stops it when the tab closes.

import { follow } from "../api/admin";
import { standing } from "../api/session";
import { type Query, Shared } from "../state";

/** By the name of the node or drive. */
export type Outcomes<T> = Record<string, { result?: T }>;

export interface Workload {
  method: "PUT" | "GET";
  objectBytes: number;
  retries: number;
  requestsPerSecond: number;
  bytesPerSecond: number;
  latencyMs: { p50: number; p99: number };
  /** The most used resource comes first. */
  limits: { resource: string; node?: string; share: number }[];
}

interface DriveSpeed {
  /** A block device is only read. */
  writeBytesPerSecond: number | null;
  flushMs: number | null;
  readBytesPerSecond: number;
  randomReadsPerSecond: number;
}

export interface Report {
  drives: Outcomes<Outcomes<DriveSpeed>>;
  /** By receiver, then by sender. */
  nodeNetwork: Outcomes<Outcomes<{ bytesPerSecond: number }>>;
  workloads: Workload[];
  notes: string[];
}

export interface Progress {
  step: number;
  steps: number;
  title: string;
  seconds: number;
  requests: number;
}

interface Line {
  progress?: Progress;
  report?: Report;
  errors?: string[];
  failure?: { what: string; cause: string; remedy: string } | null;
}

export interface Run extends Line {
  user?: string;
  stepSeconds: number;
  /** Set until the run has ended. */
  stop?: () => void;
  wasStopped?: boolean;
  error?: Error;
}

const latest = new Shared<Run | undefined>(undefined);
const user = () => standing.value?.session?.name;

export function useRun(): Run | undefined {
  const run = latest.use();
  return run?.user === user() ? run : undefined;
}

export async function start(plan: Query, stepSeconds: number) {
  const request = new AbortController();
  const run: Run = { user: user(), stepSeconds, stop: () => request.abort() };
  const update = (...changes: Partial<Run>[]) => latest.set(Object.assign(run, ...changes));
  const lost = new Error(
    "The connection to the node was lost. If a bucket named basalt-bench-… remains, delete it.",
  );
  update();
  try {
    const query = { ...plan, duration: `${Math.round(stepSeconds * 1000)}ms` };
    for await (const lines of follow<Line>("bench/run", query, request.signal, "POST"))
      update(...lines);
    if (run.failure === undefined) update({ error: lost });
  } catch (error) {
    if (request.signal.aborted) update({ wasStopped: true });
    else update({ error: error instanceof TypeError ? lost : (error as Error) });
  }
  update({ stop: undefined });
}
