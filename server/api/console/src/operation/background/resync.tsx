// Starts, follows and cancels the resync of a peer site.

import { admin, tell } from "../../api/admin";
import { json, unless } from "../../api/http";
import { may } from "../../api/session";
import { bytes, count, moment, number } from "../../format";
import { ActionButton } from "../../ui/action";
import { FormDialog, show } from "../../ui/dialog";
import { Badge, Button, Problem, Subsection } from "../../ui/parts";
import { Figures, perSecond } from "./figures";
import { latest, part, rate, useSeries } from "./series";

/** The type of the metrics stream that reports site resyncs. */
const SITE_RESYNC = 16;

interface Report {
  resyncStatus: "Ongoing" | "Completed" | "Canceled";
  startTime: string;
  replicationCount: number;
  completedReplicationSize: number;
  failedReplicationCount: number;
  failedBuckets: string[];
  bucket: string;
  object: string | null;
}

/** Undefined if no resync was ever started. */
const loadReport = (deploymentID: string) =>
  tell<{ aggregated: { siteResync: Report } }>("metrics", {
    types: SITE_RESYNC,
    n: 1,
    "by-depID": deploymentID,
  }).then(
    ({ aggregated }) => aggregated.siteResync,
    unless("XMinioSiteReplicationInvalidRequest", undefined),
  );

async function operate(operation: "start" | "cancel", deploymentID: string) {
  const { errorDetail } = await json<{ errorDetail?: string }>(
    admin("PUT", "site-replication/resync/op", { operation }, { deploymentID }),
  );
  if (errorDetail) throw new Error(errorDetail);
}

export function Resync({ name, deploymentID }: { name: string; deploymentID: string }) {
  const { data: series, error } = useSeries(() => loadReport(deploymentID), 5000);
  const report = series && latest(series);
  const isRunning = report?.resyncStatus === "Ongoing";
  const start = () =>
    show(
      <FormDialog
        title={`Resync ${name}?`}
        verb="Start"
        done="Resync started"
        onSubmit={() => operate("start", deploymentID)}
      >
        <p>
          All versions of this site are sent again, including those that {name} has expired. Nothing
          is deleted. A site that was only offline catches up without a resync.
        </p>
      </FormDialog>,
    );
  return (
    <Subsection
      title={`Resync to ${name}`}
      about={
        report
          ? `Started ${moment(report.startTime)}`
          : "Sends all versions again if the site has lost data."
      }
      actions={
        <>
          {report && <State {...report} />}
          {series &&
            may("SiteReplicationResync") &&
            (isRunning ? (
              <ActionButton
                label="Cancel resync"
                done="Resync cancelled"
                run={() => operate("cancel", deploymentID)}
              />
            ) : (
              <Button onClick={start}>Start resync</Button>
            ))}
        </>
      }
    >
      <Problem error={error} />
      {report && (
        <Figures
          of={{
            Resent: count(report.replicationCount, "version"),
            "Resent data": bytes(report.completedReplicationSize),
            Rate:
              isRunning &&
              perSecond(rate(part(series, (one) => one?.completedReplicationSize)), bytes),
            Failed: number(report.failedReplicationCount),
          }}
        />
      )}
      {isRunning && (
        <small>
          Now at {report.bucket}/{report.object}
        </small>
      )}
      {report && report.failedBuckets.length > 0 && (
        <p class="note bad">Failed buckets: {report.failedBuckets.join(", ")}</p>
      )}
    </Subsection>
  );
}

function State({ resyncStatus, failedReplicationCount, failedBuckets }: Report) {
  if (resyncStatus === "Ongoing") return <Badge tone="warn">Running</Badge>;
  if (resyncStatus === "Canceled") return <Badge>Cancelled</Badge>;
  return failedReplicationCount + failedBuckets.length > 0 ? (
    <Badge tone="bad">Ended with failures</Badge>
  ) : (
    <Badge tone="good">Completed</Badge>
  );
}
