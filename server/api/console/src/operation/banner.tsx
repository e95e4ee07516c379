// The banner that every page shows while an erasure set is not healthy, or the node has warnings.
// Both are public, as in the health checks.
// Users with admin:ServerInfo also see which sets it concerns.

import { TriangleAlert } from "lucide-preact";
import { call, json, unless } from "../api/http";
import { may } from "../api/session";
import { count } from "../format";
import { href, useLoad } from "../state";
import type { Children, Tone } from "../ui/parts";
import { RunbookLink } from "../ui/runbook";
import { type ErasureSet, isOnline, loadLayout } from "./cluster";

const POLL_MS = 5000;
const TIMEOUT_MS = 15_000;

const OUTAGES: Record<string, [tone: Tone, effect: string, runbook: string]> = {
  degraded: ["warn", "Reads and writes continue with less redundancy.", "degraded-set"],
  "read-only": [
    "bad",
    "Writes and deletes fail there until more drives are online.",
    "read-only-set",
  ],
  unavailable: [
    "bad",
    "Reads and writes fail there until more drives are online.",
    "read-only-set",
  ],
};

const WARNINGS = ["copy", "clock", "kept-data", "impaired", "certificate"].map(
  (kind) => `x-basalt-${kind}`,
);

async function loadHealth(): Promise<Record<string, string> | null> {
  const answer = call("GET", "health", {}, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  // A node of an earlier release lacks the call.
  return await json<Record<string, string>>(answer).catch(unless("NotImplemented", null));
}

/** For example "1 degraded, 2 healthy". */
const countByState = (sets: ErasureSet[]) =>
  [...new Set(sets.map((set) => set.state))]
    .map((state) => `${sets.filter((set) => set.state === state).length} ${state}`)
    .join(", ");

async function describe(state: string) {
  if (!may("ServerInfo")) return undefined;
  const all = (await loadLayout()).sets;
  const sets = all.filter((set) => set.state === state);
  if (sets.length === 0) return undefined;
  const drives = sets.flatMap((set) => set.drives);
  const [online, healing] = [drives.filter(isOnline), drives.filter((drive) => drive.healing)];
  const facts = [`${online.length} of ${count(drives.length, "drive")} online`];
  const needsConversion = sets.some((set) => set.needsConversion);
  const isHealing = online.length === drives.length && (healing.length > 0 || !needsConversion);
  if (healing.length > 0) facts.push(`${healing.length} healing`);
  else if (isHealing) facts.push("objects are pending heal");
  const subject = sets.length === 1 ? `${sets[0].title} is` : `${sets.length} erasure sets are`;
  return {
    summary: `${subject} ${state}: ${facts.join(", ")}.`,
    others: countByState(all.filter((set) => set.state !== state)),
    isHealing,
    needsConversion,
  };
}

const Note = (props: { tone: Tone; children: Children }) => (
  <div class={`note ${props.tone}`}>
    <TriangleAlert />
    <div class="row">{props.children}</div>
  </div>
);

function Outage({ state }: { state: string }) {
  const [tone, effect, runbook] = OUTAGES[state];
  const details = useLoad(() => describe(state), [state], POLL_MS).data;
  return (
    <Note tone={tone}>
      <p>
        <strong>{details?.summary ?? `An erasure set is ${state}.`}</strong> {effect}
        {details?.needsConversion &&
          " Unconverted objects from MinIO lack redundancy: bring back their original drives, or convert them."}
        {details?.others && ` Other sets: ${details.others}.`}
      </p>
      <span class="row">
        {details?.isHealing ? (
          <a href={href("healing")}>Show healing</a>
        ) : (
          may("ServerInfo") && <a href={href("drives")}>Show the drives</a>
        )}
        <RunbookLink name={runbook}>Open the runbook</RunbookLink>
      </span>
    </Note>
  );
}

export function Banner() {
  const { data: health, error } = useLoad(loadHealth, [], POLL_MS);
  const state = health?.["x-basalt-state"];
  return (
    <section class="banner" aria-label="Cluster health" aria-live="polite">
      {state && state in OUTAGES && <Outage state={state} />}
      {WARNINGS.filter((header) => health?.[header]).map((header) => (
        <Note key={header} tone="warn">
          <p>{health?.[header]}</p>
        </Note>
      ))}
      {error && (
        <Note tone="bad">
          <p>
            <strong>This node does not respond.</strong> The page may be out of date. If this lasts,
            open the console of another node.
          </p>
        </Note>
      )}
    </section>
  );
}
