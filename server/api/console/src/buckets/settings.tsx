// The settings page of a bucket: its sections, and the cards in each that the user may read.

import { EyeOff } from "lucide-preact";
import type { ComponentType } from "preact";
import * as buckets from "../api/buckets";
import { type Can, usePermissions } from "../api/permissions";
import { href, route, useLoad } from "../state";
import { Empty, Loaded, Page, Tabs } from "../ui/parts";
import { Blocks, Cors, Ownership, Policy, PublicPrefixes } from "./access";
import type { BucketProps } from "./cards";
import { Encryption } from "./encryption";
import { Deletion, Quota, UnfinishedUploads, Versioning } from "./general";
import { Lifecycle } from "./lifecycle/rules";
import { ObjectLock } from "./lock";
import { Notifications } from "./notifications";
import { Replication } from "./replication/rules";
import { Tags } from "./tags";

type Entry = [name: string, readAction: Parameters<Can>[0], card: ComponentType<BucketProps>];

const SECTIONS: Record<string, Entry[]> = {
  General: [
    ["versioning", "s3:GetBucketVersioning", Versioning],
    ["object lock", "s3:GetBucketObjectLockConfiguration", ObjectLock],
    ["default encryption", "s3:GetEncryptionConfiguration", Encryption],
    ["quota", "admin:GetBucketQuota", Quota],
    ["unfinished uploads", "admin:GetBucketQuota", UnfinishedUploads],
    ["tags", "s3:GetBucketTagging", ({ bucket }) => <Tags place={{ bucket }} />],
  ],
  Access: [
    ["public prefixes", "s3:GetBucketPolicy", PublicPrefixes],
    ["access policy", "s3:GetBucketPolicy", Policy],
    ["public access block", "s3:GetBucketPublicAccessBlock", Blocks],
    ["CORS", "s3:GetBucketCORS", Cors],
    ["object ownership", "s3:GetBucketOwnershipControls", Ownership],
  ],
  Lifecycle: [["lifecycle rules", "s3:GetLifecycleConfiguration", Lifecycle]],
  Replication: [["replication", "s3:GetReplicationConfiguration", Replication]],
  Notifications: [["notifications", "s3:GetBucketNotification", Notifications]],
};

type Of = { bucket: string };

export const BucketTabs = ({ bucket, current }: Of & { current: string }) => (
  <Tabs
    label="Bucket"
    current={current}
    tabs={[
      ["Objects", href("buckets", { bucket })],
      ["Tables", href("buckets", { bucket, tables: "" })],
      ["Settings", href("buckets", { bucket, settings: "" })],
    ]}
  />
);

/** Leaves out what the user may not read. */
export function Summary({ bucket }: Of) {
  const access = useLoad(() => buckets.access(bucket)).data;
  const versioning = useLoad(() => buckets.versioning(bucket)).data?.status;
  const known = [
    access && `Access: ${access}`,
    versioning !== undefined && `Versioning: ${versioning.toLowerCase() || "off"}`,
  ];
  return <>{known.filter(Boolean).join(" · ") || "\u00a0"}</>;
}

export const BucketSettings = ({ bucket }: Of) => (
  <Page title={bucket} about={<Summary bucket={bucket} />}>
    <BucketTabs bucket={bucket} current="Settings" />
    <Loaded load={usePermissions({ bucket })}>
      {(can) => <Sections bucket={bucket} can={can} />}
    </Loaded>
  </Page>
);

function Sections({ bucket, can }: BucketProps) {
  const requested = route.use().query.get("settings");
  const titles = Object.keys(SECTIONS);
  const hasDeletion = (title: string) => title === "General" && can("s3:DeleteBucket");
  const offered = titles.filter(
    (title) => hasDeletion(title) || SECTIONS[title].some(([, action]) => can(action)),
  );
  if (offered.length === 0)
    return (
      <div class="card">
        <Empty icon={EyeOff} title="No settings to show">
          Your policies do not allow reading this bucket's settings.
        </Empty>
      </div>
    );
  const current = titles.find((title) => title.toLowerCase() === requested) ?? offered[0];
  const hidden = SECTIONS[current].filter(([, action]) => !can(action)).map(([name]) => name);
  return (
    <>
      <nav class="setting-sections row tight" aria-label="Bucket settings">
        {offered.map((title) => (
          <a
            href={href("buckets", { bucket, settings: title.toLowerCase() })}
            aria-current={title === current ? "page" : undefined}
          >
            {title}
          </a>
        ))}
      </nav>
      <div key={current} class={current === "General" ? "columns large" : "stack"}>
        {SECTIONS[current].map(
          ([, action, Card]) => can(action) && <Card bucket={bucket} can={can} />,
        )}
        {hasDeletion(current) && <Deletion bucket={bucket} can={can} />}
      </div>
      {hidden.length > 0 && (
        <p class="muted">Your policies do not allow reading: {hidden.join(", ")}.</p>
      )}
    </>
  );
}
