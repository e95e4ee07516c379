// The report of a benchmark run, as bar charts and tables.

import { bytes, number, sum } from "../format";
import { Card } from "../ui/parts";
import { Table } from "../ui/table";
import type { Outcomes, Report, Workload } from "./run";

const RESOURCES: Record<string, string> = {
  driveWrites: "Drive write throughput",
  driveFlushes: "Drive flush latency",
  driveReads: "Drive read throughput",
  driveRandomReads: "Random drive reads",
  nodeNetwork: "Network between nodes",
  nodeCpu: "CPU",
  nodeThread: "Busiest thread",
  sharedCpu: "Shared CPU",
};

const speed = (value: number | null) => (value === null ? "–" : `${bytes(value)}/s`);
const rate = (value: number) => `${number(value)}/s`;
const millis = (value: number | null) =>
  value === null ? "–" : `${value < 1 ? value.toPrecision(2) : number(value)} ms`;
const title = (workload: Workload) => `${workload.method} ${bytes(workload.objectBytes)}`;

const measured = <T,>(outcomes: Outcomes<T>): [name: string, result: T][] =>
  Object.entries(outcomes).flatMap(([name, { result }]) => (result ? [[name, result]] : []));

function limit({ limits: [most] }: Workload): string {
  if (!most) return "Unknown";
  const resource = `${RESOURCES[most.resource] ?? most.resource}${most.node ? ` of ${most.node}` : ""}`;
  return `${resource}: ${Math.round(100 * most.share)} %`;
}

type ChartBar = [label: string, value: number, series: number];

function Chart(props: { title: string; bars: ChartBar[]; format: (value: number) => string }) {
  if (props.bars.length === 0) return null;
  const longest = Math.max(...props.bars.map(([, value]) => value));
  return (
    <Card title={props.title}>
      <dl class="bars card-body">
        {props.bars.map(([label, value, series]) => (
          <>
            <dt>{label}</dt>
            <dd class={`line-${series}`} aria-hidden="true">
              <svg>
                <rect width={`${(100 * value) / longest || 0}%`} height="100%" rx="3" />
              </svg>
            </dd>
            <dd class="figure">{props.format(value)}</dd>
          </>
        ))}
      </dl>
    </Card>
  );
}

function Workloads({ workloads }: Report) {
  if (workloads.length === 0) return null;
  const bars = (figure: "bytesPerSecond" | "requestsPerSecond") =>
    workloads.map((one): ChartBar => [title(one), one[figure], one.method === "GET" ? 0 : 1]);
  return (
    <>
      <div class="columns large">
        <Chart title="S3 throughput" bars={bars("bytesPerSecond")} format={speed} />
        <Chart title="S3 request rate" bars={bars("requestsPerSecond")} format={rate} />
      </div>
      <Card title="Latency and limits">
        <Table
          label="Workloads"
          rows={workloads}
          columns={[
            ["Workload", (one) => <span class="name whole">{title(one)}</span>],
            ["Most used resource", limit],
            ["Median", (one) => millis(one.latencyMs.p50), "figure"],
            ["99th percentile", (one) => millis(one.latencyMs.p99), "figure minor"],
            ["Retries", (one) => number(one.retries), "figure minor"],
          ]}
        />
      </Card>
    </>
  );
}

function Drives(report: Report) {
  const drives = measured(report.drives).flatMap(([node, own]) =>
    measured(own).map(([path, result]) => ({ node, path, ...result })),
  );
  if (drives.length === 0) return null;
  return (
    <Card title="Drive speed" about="With all drives measured at the same time.">
      <Table
        label="Speed of each drive"
        rows={drives}
        columns={[
          [
            "Drive",
            ({ node, path }) => (
              <>
                {path}
                <small>{node}</small>
              </>
            ),
            "main",
          ],
          ["Write", (drive) => speed(drive.writeBytesPerSecond), "figure"],
          ["Read", (drive) => speed(drive.readBytesPerSecond), "figure"],
          ["4 KiB reads", (drive) => rate(drive.randomReadsPerSecond), "figure minor"],
          ["Flush", (drive) => millis(drive.flushMs), "figure minor"],
        ]}
      />
    </Card>
  );
}

export function Results(report: Report) {
  const received = measured(report.nodeNetwork).flatMap(([node, senders]): ChartBar[] => {
    const links = measured(senders).map(([, link]) => link.bytesPerSecond);
    return links.length > 0 ? [[node, sum(links), 0]] : [];
  });
  return (
    <>
      <Workloads {...report} />
      <Drives {...report} />
      <Chart title="Network: received from the other nodes" bars={received} format={speed} />
      {report.notes.map((note) => (
        <p class="note plain">{note}</p>
      ))}
    </>
  );
}
