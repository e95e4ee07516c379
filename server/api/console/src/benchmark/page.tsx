// The benchmark page: the form that starts a run, and the run's progress.

import { useCan } from "../api/permissions";
import { duration, number } from "../format";
import { Check, Field, type Values, useSubmit } from "../ui/form";
import { Bar, Button, Card, Page, Problem } from "../ui/parts";
import { Results } from "./results";
import { type Run, start, useRun } from "./run";

export function Benchmark() {
  const run = useRun();
  const failure = run?.failure;
  return (
    <Page title="Benchmark" about="Measures the drives, the network and S3 requests.">
      <Plan isRunning={run?.stop !== undefined} />
      {run?.stop && <Running {...run} />}
      {run?.wasStopped && (
        <p class="note plain" role="status">
          You stopped the benchmark. The node deletes its test objects.
        </p>
      )}
      <Problem
        error={
          failure
            ? new Error(
                `The benchmark failed: ${failure.what}: ${failure.cause}. Remedy: ${failure.remedy}.`,
              )
            : run?.error
        }
      />
      {run?.errors && <NotMeasured errors={run.errors} />}
      {run?.report && <Results {...run.report} />}
    </Page>
  );
}

/** One node that is down causes an error for each of its peers. */
function NotMeasured({ errors: [first, ...more] }: { errors: string[] }) {
  if (!first) return null;
  return (
    <div class="note warn not-measured">
      <p>Not measured: {first}</p>
      {more.length > 0 && (
        <details>
          <summary>{more.length} more</summary>
          {more.map((text) => (
            <p>{text}</p>
          ))}
        </details>
      )}
    </div>
  );
}

async function submit(values: Values) {
  const [drives, network, s3] = ["drives", "network", "s3"].map((part) => values.has(part));
  if (!drives && !network && !s3) throw new Error("Choose at least one part to measure.");
  const [sizes, connections] = [s3 ? values.text("sizes") : "", values.text("connections") || 1];
  await start({ drives, network, sizes, connections }, Number(values.text("seconds")));
}

function Plan({ isRunning }: { isRunning: boolean }) {
  const form = useSubmit(async (values) => isRunning || submit(values));
  const mayWrite = useCan({ bucket: "basalt-bench-0" })("s3:CreateBucket");
  return (
    <Card
      title="Run the benchmark"
      about="It slows other clients while it runs. It writes only to temporary files and to a new bucket, which it deletes."
    >
      <form class="card-body stack" onSubmit={form.onSubmit}>
        <div class="row benchmark-parts">
          <Check label="Drives" name="drives" initial />
          <Check label="Network" name="network" initial />
          {mayWrite && <Check label="S3 requests" name="s3" initial />}
        </div>
        <div class="benchmark-plan">
          <Field
            label="Seconds per step"
            name="seconds"
            type="number"
            step="any"
            min={0.1}
            defaultValue="8"
            hint="Up to 20."
            required
          />
          {mayWrite && (
            <>
              <Field
                label="Object sizes"
                name="sizes"
                defaultValue="4KiB, 256KiB, 10MiB"
                hint="Up to 8 sizes of at most 64MiB."
                required
              />
              <Field
                label="Connections"
                name="connections"
                type="number"
                min={1}
                defaultValue="32"
                hint="Up to 256."
                required
              />
            </>
          )}
        </div>
        <Problem error={form.error} />
        <div>
          <button class="button primary" aria-disabled={isRunning}>
            Start
          </button>
        </div>
      </form>
    </Card>
  );
}

function Running({ progress, stepSeconds, stop }: Run) {
  const { step = 1, steps = 1, seconds = 0, requests = 0 } = progress ?? {};
  const done = step - 1 + Math.min(1, seconds / stepSeconds);
  const rate = requests > 0 ? `${number(requests / seconds)} requests/s · ` : "";
  const left = done < steps ? `about ${duration((steps - done) * stepSeconds)} left` : "finishing";
  return (
    <Card
      title={progress ? `Step ${step} of ${steps}: ${progress.title}` : "Starting"}
      about={progress && rate + left}
      actions={<Button onClick={stop!}>Stop</Button>}
    >
      <div class="card-body">
        <Bar label="Benchmark progress" value={done} of={steps} />
      </div>
    </Card>
  );
}
