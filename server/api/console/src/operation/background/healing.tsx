// The progress of healing, for objects and for replaced drives.

import { admin } from "../../api/admin";
import { json } from "../../api/http";
import { may } from "../../api/session";
import { bytes, count } from "../../format";
import { useLoad } from "../../state";
import { Badge, Card, Loaded, Page, Subsection } from "../../ui/parts";
import { type Drive, isOnline, loadLayout } from "../cluster";
import { type Activity, summarise, useActivity, workersNamed } from "./activity";
import { DegradedObjects } from "./degraded";
import {
  Command,
  Figures,
  LastErrorOf,
  Progress,
  Requires,
  Share,
  known,
  perSecond,
  percent,
  timeLeft,
} from "./figures";
import { Notices } from "./notices";

const keys = (value: number) => count(value, "key");

async function loadDrives() {
  if (!may("Heal")) return (await loadLayout()).drives;
  const { sets } = await json<{ sets: { disks: Drive[] }[] }>(
    admin("POST", "background-heal/status"),
  );
  return sets.flatMap(({ disks }) => disks);
}

export function Healing() {
  const [activity, drives] = [useActivity(), useLoad(loadDrives, [], 5000)];
  return (
    <Page title="Healing" about="Missing and corrupt shards are rebuilt automatically.">
      <Notices load={activity} />
      <Loaded load={drives}>{(all) => <Status drives={all} activity={activity.data} />}</Loaded>
      {may("Heal") ? (
        <DegradedObjects />
      ) : (
        <Requires what="degraded and unrecoverable objects" action="Heal" />
      )}
    </Page>
  );
}

function Status({ drives, activity }: { drives: Drive[]; activity?: Activity }) {
  const workers = workersNamed(activity, "healing");
  const [healing, scrub] = [summarise(workers), summarise(workersNamed(activity, "scrub"))];
  const [offline, replaced] = [
    drives.filter((drive) => !isOnline(drive)),
    drives.filter((drive) => drive.healing),
  ];
  const areDrivesHealthy = replaced.length === 0 && offline.length === 0;
  const isIdle = areDrivesHealthy && !healing.queued;
  return (
    <Card
      title="Progress"
      about={`${drives.length - offline.length} of ${count(drives.length, "drive")} online, ${replaced.length} being rebuilt`}
      actions={
        isIdle ? (
          healing.queued === 0 && <Badge tone="good">Idle</Badge>
        ) : (
          <Badge tone="warn">
            {offline.length > 0 && replaced.length === 0
              ? `Waiting for ${count(offline.length, "drive")}`
              : "Healing"}
          </Badge>
        )
      }
    >
      <div class="card-body stack">
        {workers.length > 0 && (
          <Figures
            of={{
              Queue: known(healing.queued, keys),
              Rate: perSecond(healing.perSecond, keys),
              "Time left": timeLeft(healing.secondsLeft),
              Healed: known(healing.processed, keys),
              "Scrub pass": scrub.passRatio !== undefined && percent(scrub.passRatio),
              "Found by scrub": known(scrub.processed, (shards) => count(shards, "corrupt shard")),
            }}
          />
        )}
        <LastErrorOf all={workers} />
        {offline.length > 0 && (
          <p class="muted">
            Shards on offline drives are healed when the drives return or are replaced.
          </p>
        )}
        {areDrivesHealthy && healing.secondsLeft === Infinity && (
          <p class="muted">
            All drives are online, but the queue is not shrinking. If this lasts, scan for
            unrecoverable objects: they stay queued until you restore or delete them.
          </p>
        )}
        {isIdle && (
          <Command purpose="To verify and heal a bucket now">
            mc admin heal --recursive --scan deep ALIAS/BUCKET
          </Command>
        )}
      </div>
      {replaced.map((drive) => (
        <Subsection
          key={drive.endpoint}
          title={drive.endpoint}
          about={`Erasure set ${drive.set_index + 1} (pool ${drive.pool_index + 1})`}
        >
          {drive.heal_info ? (
            <Rebuild {...drive.heal_info} />
          ) : (
            <p class="muted">Healing is starting.</p>
          )}
        </Subsection>
      ))}
    </Card>
  );
}

function Rebuild({
  bytes_done: done,
  objects_total_size: all,
  started,
  last_update,
}: NonNullable<Drive["heal_info"]>) {
  const seconds = (Date.parse(last_update) - Date.parse(started)) / 1000;
  const speed = seconds > 0 && done > 0 ? done / seconds : undefined;
  return (
    <>
      <Progress label="Rebuilding the drive" ratio={all > 0 ? done / all : undefined} />
      <Figures
        of={{
          Rebuilt: <Share done={done} of={all} format={bytes} />,
          Rate: perSecond(speed, bytes),
          "Time left": timeLeft(speed && Math.max(0, all - done) / speed),
        }}
      />
    </>
  );
}
