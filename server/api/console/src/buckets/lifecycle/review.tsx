// Shows what a lifecycle rule would delete, and saves it after confirmation.

import { useState } from "preact/hooks";
import * as lifecycle from "../../api/lifecycle";
import { bytes, number, sum } from "../../format";
import { useLoad } from "../../state";
import { FormDialog } from "../../ui/dialog";
import { Irreversible } from "../../ui/irreversible";
import { Badge, Loaded, type Tone } from "../../ui/parts";
import { Table } from "../../ui/table";
import { GivenFacts } from "../cards";
import { describe, utcDate } from "./describe";
import { type Effect, type Sample, byTime, isOutdated, sample } from "./sample";

/** For each kind of effect, so that a frequent kind does not hide the others. */
const EXAMPLES_MAX = 25;

const KINDS: Record<Effect["kind"], [label: string, tone: Tone]> = {
  deleted: ["Deleted permanently", "bad"],
  hidden: ["Gets a delete marker", "warn"],
  marker: ["Delete marker removed", "plain"],
  upload: ["Upload aborted", "bad"],
};

export function Review(props: {
  bucket: string;
  before?: lifecycle.Rule;
  rule: lifecycle.Rule;
  onSaved: () => void;
}) {
  const { bucket, before, rule } = props;
  const { isEnabled, actions } = rule;
  const deletes =
    isEnabled && (lifecycle.expiresVersions(rule) || !!actions.AbortIncompleteMultipartUpload);
  const moves = isEnabled && !!(actions.Transition || actions.NoncurrentVersionTransition);
  // One scan per review, not one per refresh.
  const [scan] = useState(async () => (deletes ? sample(bucket, rule, before) : null));
  const load = useLoad(() => scan);
  const save = async () => {
    if (isEnabled && load.data === undefined) throw new Error("Wait for the sample before saving.");
    if (load.data && (await isOutdated(bucket, load.data)))
      throw new Error(
        "Versioning has changed since this sample. Cancel and review the rule again.",
      );
    await lifecycle.change(bucket, before, rule);
    // After this dialog has closed, so that the focus returns to the page.
    setTimeout(props.onSaved);
  };
  return (
    <FormDialog
      title="Review lifecycle rule"
      shape="wide"
      done="Lifecycle rule saved"
      isDangerous={deletes}
      onSubmit={save}
    >
      <GivenFacts of={describe(rule)} />
      {isEnabled ? (
        <Loaded load={load}>
          {(found) => (
            <>
              {found && <SampleView {...found} />}
              <Irreversible>
                The rule applies to existing and future objects as soon as it is saved.
                {deletes && " Permanently deleted data cannot be recovered."}
                {moves && " After a transition, the tier holds the only copy of the data."}
              </Irreversible>
            </>
          )}
        </Loaded>
      ) : (
        <p class="note plain">The rule is disabled, so it deletes and moves nothing.</p>
      )}
    </FormDialog>
  );
}

const KindBadge = ({ kind }: Effect) => <Badge tone={KINDS[kind][1]}>{KINDS[kind][0]}</Badge>;

function total(effects: Effect[]) {
  const size = sum(effects.map(({ version }) => version?.size ?? 0));
  return number(effects.length) + (size > 0 ? ` (${bytes(size)})` : "");
}

function details({ kind, version }: Effect) {
  if (!version) return "Incomplete upload";
  const parts = [
    version.isCurrent ? "Current" : "Noncurrent",
    `written ${utcDate(version.modified)}`,
    version.size !== undefined && bytes(version.size),
    !version.tags && "Tags unknown",
    kind === "deleted" && version.protection?.reason,
  ];
  return parts.filter(Boolean).join(" · ");
}

const dueText = ({ at }: Effect) => (at === 0 ? "Now" : at === Infinity ? "Blocked" : utcDate(at));

function SampleView({ effects, scope, caveats }: Sample) {
  const groups = Object.keys(KINDS)
    .map((kind) => effects.filter((effect) => effect.kind === kind))
    .filter((group) => group.length > 0);
  const shown = groups.flatMap((group) => group.slice(0, EXAMPLES_MAX)).sort(byTime);
  return (
    <div class="lifecycle-sample stack">
      <div role="status">
        <h3>What this rule would delete</h3>
        <p class="muted">{scope.join(" ")}</p>
      </div>
      {caveats.map((caveat) => (
        <p class="note warn">{caveat}</p>
      ))}
      {effects.length === 0 ? (
        scope.length > 0 && <p class="note plain">The rule deletes nothing that was scanned.</p>
      ) : (
        <>
          <div class="card">
            <Table
              label="Totals"
              rows={groups}
              columns={[
                ["Effect", ([first]) => <KindBadge {...first} />, "main"],
                ["Now", (group) => total(group.filter(({ at }) => at === 0)), "figure"],
                ["Later", (group) => total(group.filter(({ at }) => at > 0)), "figure"],
              ]}
            />
          </div>
          <div class="card">
            <Table
              label="Sample"
              rows={shown}
              columns={[
                [
                  "Object",
                  (effect) => (
                    <div class="row tight apart">
                      <div>
                        <bdi>{effect.key}</bdi>
                        <small>{details(effect)}</small>
                      </div>
                      <KindBadge {...effect} />
                    </div>
                  ),
                  "main",
                ],
                ["When (UTC)", dueText, "figure"],
              ]}
            />
          </div>
          <small>
            {shown.length < effects.length &&
              `The earliest ${EXAMPLES_MAX} of each effect are listed. `}
            Dates assume that the objects do not change.
          </small>
        </>
      )}
    </div>
  );
}
