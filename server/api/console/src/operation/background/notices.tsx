// Notices from the activity report: nodes whose figures are missing, and frozen nodes.

import { TriangleAlert } from "lucide-preact";
import { admin } from "../../api/admin";
import { json } from "../../api/http";
import { may } from "../../api/session";
import { count } from "../../format";
import type { Load } from "../../state";
import { ActionButton } from "../../ui/action";
import { Problem } from "../../ui/parts";
import { type Activity, nodesOf, useActivity } from "./activity";
import { Requires } from "./figures";
import { latest } from "./series";

export function Notices({ load }: { load: Load<Activity> }) {
  if (!may("ServerInfo"))
    return <Requires what="the workers' queues, rates and errors" action="ServerInfo" />;
  if (!load.data)
    return load.error ? (
      <Problem error={load.error} />
    ) : (
      <p class="loading" role="status">
        Loading…
      </p>
    );
  const { missing } = latest(load.data);
  return (
    <>
      <Frozen activity={load.data} />
      {missing.length > 0 && (
        <p class="note warn" role="status">
          <TriangleAlert />
          Queues, rates and errors omit {count(missing.length, "node")}:{" "}
          {missing.map(({ node, error }) => `${node} (${error})`).join(", ")}.
        </p>
      )}
    </>
  );
}

/** For pages that do not load the activity report themselves. */
export const FrozenNotice = () => <Frozen activity={useActivity(10_000).data} />;

function Frozen({ activity }: { activity?: Activity }) {
  const frozen = nodesOf(activity).filter((node) => node.frozen);
  return frozen.length === 0 ? null : (
    <div class="note warn row apart" role="status">
      <span>
        <strong>S3 requests are frozen</strong> on {frozen.map(({ node }) => node).join(", ")}. They
        wait until you run <span class="mono">mc admin service unfreeze ALIAS</span>.
      </span>
      {may("ServiceFreeze") && (
        <ActionButton label="Unfreeze" done="S3 requests continue" run={unfreeze} />
      )}
    </div>
  );
}

async function unfreeze() {
  const { results } = await json<{ results: { host: string; err?: string }[] }>(
    admin("POST", "service", { action: "unfreeze" }),
  );
  const failed = results.filter(({ err }) => err).map(({ host, err }) => `${host} (${err})`);
  if (failed.length > 0) throw new Error(`These nodes may still be frozen: ${failed.join(", ")}.`);
}
