// Remote tiers: their location, usage, health and traffic.

import { Archive, KeyRound, Plus, Trash2 } from "lucide-preact";
import { admin, tell } from "../../api/admin";
import { Refusal } from "../../api/http";
import { may } from "../../api/session";
import { bytes, count, number } from "../../format";
import { useLoad } from "../../state";
import { confirmDeletion, show } from "../../ui/dialog";
import {
  Badge,
  Button,
  Card,
  Empty,
  Facts,
  IconButton,
  Loaded,
  Page,
  Problem,
} from "../../ui/parts";
import { type Activity, instances, longestLeft, total, totalRate, useActivity } from "./activity";
import { Figures, LastErrorOf, known, perSecond, timeLeft } from "./figures";
import { Notices } from "./notices";
import { AddTier, TierCredentials } from "./tier-forms";

/** A check writes, reads and deletes an object, which the tier's provider may bill. */
const CHECK_EVERY_MS = 60_000;

type Backend = Record<
  "Endpoint" | "AccessKey" | "Bucket" | "Prefix" | "Region" | "StorageClass",
  string
>;
type Tier = { Name: string } & ({ S3: Backend } | { MinIO: Backend });

interface Usage {
  totalSize: number;
  numVersions: number;
}

export function Tiers() {
  const activity = useActivity();
  const usage = useLoad(() => tell<{ Name: string; Stats: Usage }[]>("tier-stats"), [], 5000);
  return (
    <Page
      title="Tiers"
      about="Remote buckets that lifecycle rules move object data to."
      actions={
        may("SetTier") && (
          <Button kind="primary" icon={Plus} onClick={() => show(<AddTier />)}>
            Add tier
          </Button>
        )
      }
    >
      <Notices load={activity} />
      <Loaded load={useLoad(() => tell<Tier[]>("tier"), [], 10_000)}>
        {(tiers) =>
          tiers.length === 0 ? (
            <div class="card">
              <Empty icon={Archive} title="No tiers">
                A tier is a bucket in Basalt, MinIO or Amazon S3. Objects that move there stay
                readable here.
              </Empty>
            </div>
          ) : (
            <>
              <Problem error={usage.error} />
              {tiers.map((tier) => (
                <TierCard
                  key={tier.Name}
                  tier={tier}
                  usage={usage.data?.find(({ Name }) => Name === tier.Name)?.Stats}
                  activity={activity.data}
                />
              ))}
              <small>
                Usage is as of the last cleanup scan. Queue and time left cover the versions that
                lifecycle scans have found so far; more may be due.
              </small>
            </>
          )
        }
      </Loaded>
    </Page>
  );
}

function TierCard({ tier, usage, activity }: { tier: Tier; usage?: Usage; activity?: Activity }) {
  const [name, backend] = [tier.Name, "S3" in tier ? tier.S3 : tier.MinIO];
  const check = useLoad(() => admin("GET", `tier/${name}`), [name], CHECK_EVERY_MS);
  const hasFailed = check.error instanceof Refusal && check.error.code.includes("Tier");
  const remove = () =>
    confirmDeletion(
      `tier ${name}`,
      "Lifecycle rules can no longer move objects there. A tier that still holds versions cannot be deleted.",
      () => admin("DELETE", `tier/${name}`),
    );
  return (
    <Card
      title={name}
      about={usage && `${bytes(usage.totalSize)} in ${count(usage.numVersions, "version")}`}
      actions={
        <>
          {check.data ? (
            <Badge tone="good">Online</Badge>
          ) : hasFailed ? (
            <Badge tone="bad">Check failed</Badge>
          ) : (
            <Badge>{check.error ? "Unknown" : "Checking…"}</Badge>
          )}
          {may("SetTier") && (
            <>
              <IconButton
                icon={KeyRound}
                label={`Change credentials of ${name}`}
                onClick={() => show(<TierCredentials name={name} accessKey={backend.AccessKey} />)}
              />
              <IconButton icon={Trash2} label={`Delete tier ${name}`} onClick={remove} />
            </>
          )}
        </>
      }
    >
      <div class="card-body stack">
        <Problem error={check.error} />
        <Traffic name={name} activity={activity} />
        <div class="columns large">
          <Facts
            of={[
              ["Type", "S3" in tier ? "Amazon S3" : "Basalt or MinIO"],
              ["Endpoint", backend.Endpoint],
              ["Bucket and prefix", `${backend.Bucket}/${backend.Prefix}`],
            ]}
          />
          <Facts
            of={[
              ["Access key", backend.AccessKey],
              ["Region", backend.Region || "Not set"],
              ["Storage class", backend.StorageClass || "Not set"],
            ]}
          />
        </div>
      </div>
    </Card>
  );
}

/** A node lists a tier only once it has used it. */
const UNUSED = { queued: 0, transitioned: 0, sentBytes: 0, receivedBytes: 0, errors: 0 };

function Traffic({ name, activity }: { name: string; activity?: Activity }) {
  const all = instances(activity, ({ tiers }) => [
    tiers.find((tier) => tier.name === name) ?? UNUSED,
  ]);
  const sumOf = (figure: keyof typeof UNUSED) =>
    known(
      total(all, (one) => one[figure]),
      number,
    );
  return all.length === 0 ? null : (
    <>
      <Figures
        of={{
          Queue: sumOf("queued"),
          "Upload rate": perSecond(
            totalRate(all, (one) => one.sentBytes),
            bytes,
          ),
          "Download rate": perSecond(
            totalRate(all, (one) => one.receivedBytes),
            bytes,
          ),
          "Time left": timeLeft(longestLeft(all, (one) => one.queued)),
          Transitioned: sumOf("transitioned"),
          Errors: sumOf("errors"),
        }}
      />
      <LastErrorOf all={all} />
    </>
  );
}
