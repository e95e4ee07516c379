// The replication section of a bucket's settings: its rules, above their status and targets.

import * as buckets from "../../api/buckets";
import * as replication from "../../api/replication";
import { href, useLoad } from "../../state";
import { show } from "../../ui/dialog";
import { Badge, Badges, Enabled } from "../../ui/parts";
import { type BucketProps, Rules } from "../cards";
import { describeFilter } from "../fields";
import { RuleForm } from "./forms";
import { POLL_MS, Status } from "./status";

export function Replication({ bucket, can }: BucketProps) {
  const load = useLoad(() => replication.rules(bucket));
  const targets = useLoad(
    async () => (can("admin:GetBucketTarget") ? replication.targets(bucket) : []),
    [],
    POLL_MS,
  );
  const versioning = useLoad(() => buckets.versioning(bucket)).data;
  const rules = load.data ?? [];
  const arns = [...new Set([...rules, ...(targets.data ?? [])].map(({ arn }) => arn))];
  const isSite = rules.some(replication.isForSite);
  const lacksVersioning = versioning && versioning.status !== "Enabled";
  const mayEdit = can("s3:PutReplicationConfiguration") && !isSite;
  const mayEditTargets = can("admin:SetBucketTarget") && can("admin:GetBucketTarget") && !isSite;
  const nameOf = (arn: string) => replication.targetName(arn, targets.data);
  const edit = (rule?: replication.Rule) => {
    const choices = arns.map((arn): [string, string] => [nameOf(arn), arn]);
    if (mayEditTargets && !rule) choices.push(["New target", ""]);
    const priority = Math.max(0, ...rules.map((one) => one.priority)) + 1;
    show(<RuleForm bucket={bucket} before={rule} targets={choices} freePriority={priority} />);
  };
  return (
    <>
      {isSite && (
        <p class="note plain">
          Site replication manages this bucket's rules and targets. They cannot be changed here.
        </p>
      )}
      {lacksVersioning && (
        <p class="note plain">
          <span>
            Replication requires{" "}
            <a href={href("buckets", { bucket, settings: "general" })}>versioning</a>, which is not
            enabled for this bucket.
          </span>
        </p>
      )}
      <Rules
        title="Replication rules"
        about="Copy new versions to a bucket in another Basalt or MinIO deployment."
        load={targets.data || targets.error ? load : {}}
        mayEdit={mayEdit}
        mayAdd={mayEdit && !lacksVersioning && (mayEditTargets || arns.length > 0)}
        name={(rule) => rule.id}
        badge={(rule) => (
          <>
            <Enabled is={rule.isEnabled} />
            {targets.data?.some(({ arn, isOnline }) => arn === rule.arn && !isOnline) && (
              <Badge tone="bad">Target offline</Badge>
            )}
          </>
        )}
        facts={(rule) => [
          ["Target", nameOf(rule.arn)],
          ["Applies to", describeFilter(rule.filter)],
          [
            "Replicates",
            <Badges
              of={["New versions", ...rule.options.map((name) => replication.OPTIONS[name])]}
            />,
          ],
          ["Priority", String(rule.priority)],
          ["Storage class", rule.storageClass],
        ]}
        edit={edit}
        remove={(rule) => replication.change(bucket, rule)}
        removal={
          "Existing replicas remain. Deleting a target's last rule discards its pending replication, which cannot be undone; to pause, disable the rule instead." +
          (rules.length === 1 ? " This is the last rule, so all targets are removed too." : "")
        }
      />
      {load.data && arns.length > 0 && (
        <Status
          bucket={bucket}
          can={can}
          arns={arns}
          rules={rules}
          targets={targets}
          mayEdit={mayEditTargets}
        />
      )}
    </>
  );
}
