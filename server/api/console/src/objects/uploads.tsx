// The queue of uploads, which goes on while other views are shown, and the panel that tells of it.

import { ChevronDown, ChevronUp, Pause, Play, X } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { isPreconditionFailed } from "../api/s3";
import { type Upload, abandon, upload } from "../api/upload";
import { bytes, count, sum } from "../format";
import { Shared, refresh } from "../state";
import { Bar, IconButton } from "../ui/parts";
import { UploadConflicts } from "./upload-conflicts";

const FILES_AT_ONCE = 2;
const ROWS_MAX = 50;
const REDRAW_MS = 100;
/** In the order in which they are shown. */
const STATES = ["failed", "conflict", "sending", "paused", "waiting", "done"] as const;

interface Job extends Upload {
  state: (typeof STATES)[number];
  sent: number;
  /** The checksum, or why it has failed. */
  outcome?: string;
}

const jobs = new Shared(new Set<Job>());
const running = new Map<Job, AbortController>();
let redraw = 0;

function changed() {
  redraw ||= setTimeout(() => {
    redraw = 0;
    jobs.set(jobs.value);
  }, REDRAW_MS);
}

export function enqueue(wanted: Upload) {
  jobs.value.add({ ...wanted, state: "waiting", sent: 0 });
  goOn();
}

function goOn() {
  changed();
  for (const job of jobs.value) {
    if (running.size === FILES_AT_ONCE) return;
    // One at a time for each key, so that the last one stays.
    if (
      job.state === "waiting" &&
      ![...running.keys()].some((one) => one.place.key === job.place.key)
    )
      run(job);
  }
}

async function run(job: Job) {
  const stop = new AbortController();
  running.set(job, stop);
  job.state = "sending";
  try {
    job.outcome = await upload(job, stop.signal, (sent) => {
      job.sent = sent;
      changed();
    });
    Object.assign(job, { state: "done", sent: job.file.size });
  } catch (error) {
    if (isPreconditionFailed(error)) Object.assign(job, { state: "conflict", sent: 0 });
    else if (!stop.signal.aborted)
      Object.assign(job, { state: "failed", outcome: (error as Error).message });
    stop.abort();
    if (!jobs.value.has(job)) abandon(job.place, job.file);
  }
  running.delete(job);
  goOn();
  if (running.size < FILES_AT_ONCE) refresh();
}

function move(some: Job[], state: "paused" | "waiting") {
  for (const job of some.filter((job) => job.state !== "done")) {
    job.state = state;
    running.get(job)?.abort();
  }
  goOn();
}

function replace(some: Job[]) {
  for (const job of some) job.mayReplace = true;
  move(some, "waiting");
}

function cancel(some: Job[]) {
  for (const job of some) {
    jobs.value.delete(job);
    if (running.has(job)) running.get(job)!.abort();
    else abandon(job.place, job.file);
  }
  changed();
}

const stands = (job: Job) => job.state === "paused" || job.state === "failed";

export function Uploads() {
  const all = [...jobs.use()];
  const [isOpen, setOpen] = useState(true);
  useEffect(() => {
    const warn = (event: Event) => running.size > 0 && event.preventDefault();
    addEventListener("beforeunload", warn);
    return () => {
      removeEventListener("beforeunload", warn);
      // The session has ended; nothing goes on by itself in the name of the next.
      move([...jobs.value], "paused");
    };
  }, []);
  if (all.length === 0) return null;
  const byState = STATES.map((state) => all.filter((job) => job.state === state));
  const conflicts = all.filter((job) => job.state === "conflict");
  const [failed, done] = [byState[0].length, byState.at(-1)!.length];
  return (
    <aside class="uploads card" aria-label="Uploads">
      <div class="joined">
        <strong role="status">
          {done} of {count(all.length, "file")} uploaded{failed > 0 && `, ${failed} failed`}
        </strong>
        {all.some(stands) && (
          <IconButton
            icon={Play}
            label="Resume all"
            onClick={() => move(all.filter(stands), "waiting")}
          />
        )}
        <IconButton
          icon={isOpen ? ChevronDown : ChevronUp}
          label={isOpen ? "Hide files" : "Show files"}
          onClick={() => setOpen(!isOpen)}
        />
        <IconButton
          icon={X}
          label={done === all.length ? "Dismiss" : "Cancel all"}
          onClick={() => cancel(all)}
        />
      </div>
      <Bar
        label="All uploads"
        value={sum(all.map((job) => job.sent))}
        of={sum(all.map((job) => job.file.size))}
      />
      {conflicts.length > 0 && (
        <UploadConflicts
          places={conflicts.map((job) => job.place)}
          onSkip={() => cancel(conflicts)}
          onReplace={() => replace(conflicts)}
        />
      )}
      {isOpen && (
        <ul tabIndex={0} aria-label="Files">
          {byState
            .flat()
            .slice(0, ROWS_MAX)
            .map((job) => (
              <Row key={job} job={job} />
            ))}
        </ul>
      )}
    </aside>
  );
}

function Row({ job }: { job: Job }) {
  const {
    place: { key },
    file: { size },
    state,
    sent,
    outcome,
  } = job;
  const told = {
    failed: outcome,
    conflict: "Not uploaded: an object with this name exists",
    sending: `${bytes(sent)} of ${bytes(size)}`,
    paused: `Paused at ${bytes(sent)}`,
    waiting: "Waiting",
    done: `${bytes(size)} · CRC32 ${outcome} verified`,
  };
  return (
    <li class="joined">
      <div>
        <bdi title={key}>{key}</bdi>
        <small class={state}>{told[state]}</small>
        {state === "sending" && <Bar label={key} value={sent} of={size} />}
      </div>
      {state !== "done" && state !== "conflict" && (
        <IconButton
          icon={stands(job) ? Play : Pause}
          label={`${stands(job) ? "Resume" : "Pause"} ${key}`}
          onClick={() => move([job], stands(job) ? "waiting" : "paused")}
        />
      )}
      {state !== "done" && (
        <IconButton icon={X} label={`Cancel ${key}`} onClick={() => cancel([job])} />
      )}
    </li>
  );
}
