// The conversion of MinIO's files. Starting it rules out a return to MinIO, so that is left to the command.

import { admin, tell } from "../../api/admin";
import { unless } from "../../api/http";
import { may, standing } from "../../api/session";
import { bytes, count, number } from "../../format";
import { useLoad } from "../../state";
import { ActionButton } from "../../ui/action";
import { Dialog, show } from "../../ui/dialog";
import { Badge, Button, Card, Problem, type Tone } from "../../ui/parts";
import { Table } from "../../ui/table";
import { type Activity, workersNamed } from "./activity";
import {
  Command,
  Figures,
  LastErrorOf,
  Progress,
  Share,
  known,
  perSecond,
  timeLeft,
} from "./figures";
import { type Batch, Scan } from "./scan";

const PHASES = {
  importing: ["Importing users and settings", "warn"],
  serving: ["Not started", "plain"],
  reverted: ["Returning to MinIO", "warn"],
  converting: ["Converting", "warn"],
  converted: ["Finished", "good"],
} satisfies Record<string, [string, Tone]>;

interface Status {
  phase: keyof typeof PHASES;
  isPaused: boolean;
  isCounting: boolean;
  limitBytesPerSecond: number | null;
  totalKeys: number;
  totalBytes: number;
  degradedKeys: number;
  convertedKeys: number;
  convertedBytes: number;
  keptKeys: number;
  bytesPerSecond: number;
  secondsLeft: number | null;
  obstacles: string[];
}

const loadStatus = () => tell<Status>("takeover/status");
const pause = () => admin("POST", "takeover/pause");

/** A request without the bandwidth limit would remove it. */
async function resume() {
  const { limitBytesPerSecond } = await loadStatus();
  await admin("POST", "takeover/convert", { "bytes-per-second": limitBytesPerSecond ?? undefined });
}

/** Shows nothing unless the deployment was taken over from MinIO. */
export function Conversion({ activity }: { activity?: Activity }) {
  const { data: status, error } = useLoad(
    () => loadStatus().catch(unless("InvalidRequest", undefined)),
    [],
    3000,
  );
  const workers = workersNamed(activity, "conversion");
  if (!status) return <Problem error={error} />;
  const [[title, tone], isConverting] = [PHASES[status.phase], status.phase === "converting"];
  return (
    <Card
      title="Conversion from MinIO"
      about="Rewrites MinIO's files in Basalt's format while objects stay available."
      actions={
        <>
          <Badge tone={tone}>{isConverting && status.isPaused ? "Paused" : title}</Badge>
          {isConverting &&
            may("Decommission") &&
            (status.isPaused ? (
              <ActionButton label="Resume conversion" done="Conversion resumed" run={resume} />
            ) : (
              <ActionButton label="Pause conversion" done="Conversion paused" run={pause} />
            ))}
        </>
      }
    >
      <div class="card-body stack">
        <Totals {...status} />
        {status.obstacles.map((obstacle) => (
          <p class="note warn">{obstacle}</p>
        ))}
        {status.keptKeys > 0 && (
          <div class="note warn row apart">
            <span>
              MinIO's files remain for {count(status.keptKeys, "key")}, because they are damaged,
              incomplete or not removable.
            </span>
            {may("Decommission") && (
              <Button onClick={() => show(<KeptKeys />)}>Show skipped keys</Button>
            )}
          </div>
        )}
        <LastErrorOf all={workers} />
        {status.phase === "serving" && (
          <Command purpose="To start converting, after which you cannot return to MinIO">{`basalt minio convert start ${standing.value?.session?.endpoint}`}</Command>
        )}
      </div>
    </Card>
  );
}

function Totals(status: Status) {
  const { phase, isCounting, totalBytes, convertedBytes, limitBytesPerSecond: limit } = status;
  const isRunning = phase === "converting" && !status.isPaused;
  return (
    <>
      {phase === "converting" && !isCounting && totalBytes > 0 && (
        <Progress label="Data converted" ratio={convertedBytes / totalBytes} />
      )}
      <Figures
        of={{
          Keys: <Share done={status.convertedKeys} of={status.totalKeys} format={number} />,
          Data: <Share done={convertedBytes} of={totalBytes} format={bytes} />,
          Rate: isRunning && perSecond(status.bytesPerSecond, bytes),
          "Time left": isRunning && known(status.secondsLeft ?? undefined, timeLeft),
          Limit: phase === "converting" && limit !== null && perSecond(limit, bytes),
          "Degraded keys": phase === "serving" && number(status.degradedKeys),
        }}
      />
      {isCounting && <small>The totals are still being counted.</small>}
    </>
  );
}

const loadKept = (after: string) =>
  tell<Batch<Record<"bucket" | "key" | "reason", string>>>("takeover/kept", { after });

const KeptKeys = () => (
  <Dialog title="Skipped keys" shape="wide">
    <p>
      A key leaves this list when its files are repaired or moved off the drives. If only its data
      is damaged, deleting the version is enough.
    </p>
    <div class="card">
      <Scan
        load={loadKept}
        status={(found, _, isComplete) => count(found, "key") + (isComplete ? "" : " so far")}
      >
        {(rows) => (
          <Table
            label="Keys"
            rows={rows}
            columns={[
              [
                "Object",
                ({ bucket, key }) => (
                  <bdi class="name">
                    {bucket}/{key}
                  </bdi>
                ),
                "half",
              ],
              ["Reason", ({ reason }) => reason, "half"],
            ]}
          />
        )}
      </Scan>
    </div>
  </Dialog>
);
