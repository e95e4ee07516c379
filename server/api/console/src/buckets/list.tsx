// All buckets, and the way into one.

import { Database, Plus, Settings } from "lucide-preact";
import * as buckets from "../api/buckets";
import { useCan } from "../api/permissions";
import { isBucketName } from "../api/s3";
import { bytes, count, moment, number, sum } from "../format";
import { Browser } from "../objects/browser";
import { href, route, useLoad } from "../state";
import { Tables } from "../tables/browser";
import { show } from "../ui/dialog";
import { Badge, Button, Empty, Page } from "../ui/parts";
import { List, actions } from "../ui/table";
import { Create } from "./create";
import { BucketSettings } from "./settings";

export function Buckets() {
  const { query } = route.use();
  const [bucket, prefix] = [query.get("bucket"), query.get("prefix") ?? ""];
  if (!bucket || !isBucketName(bucket)) return <All />;
  if (query.has("settings")) return <BucketSettings key={bucket} bucket={bucket} />;
  if (query.has("tables")) return <Tables key={bucket} bucket={bucket} />;
  return <Browser key={`${bucket}/${prefix}`} bucket={bucket} prefix={prefix} />;
}

function totals(all: buckets.Bucket[]) {
  if (all.some((bucket) => bucket.isUsageUnknown))
    return `${count(all.length, "bucket")} · usage unknown until every erasure set responds`;
  const sizes = all.flatMap(({ size }) => size ?? []);
  const bound = sizes.length < all.length ? "at least " : "";
  return count(all.length, "bucket") + (sizes.length > 0 ? ` · ${bound}${bytes(sum(sizes))}` : "");
}

function usage(bucket: buckets.Bucket, value: number | undefined, format: typeof bytes) {
  if (bucket.isUsageUnknown) return "Unknown";
  return value === undefined ? "–" : format(value);
}

function All() {
  const load = useLoad(buckets.all);
  const can = useCan({});
  const about = load.data ? totals(load.data) : "\u00a0";
  return (
    <Page
      title="Buckets"
      about={about}
      actions={
        can("s3:CreateBucket") && (
          <Button kind="primary" icon={Plus} onClick={() => show(<Create can={can} />)}>
            Create bucket
          </Button>
        )
      }
    >
      <List
        label="Buckets"
        load={load}
        name={(bucket) => bucket.name}
        empty={
          <Empty icon={Database} title="No buckets yet">
            Buckets that you can access appear here.
          </Empty>
        }
        columns={[
          [
            "Name",
            ({ name, details, access }) => (
              <span class="row">
                <a class="name" href={href("buckets", { bucket: name })}>
                  <Database />
                  {name}
                </a>
                {details?.public && <Badge tone="warn">Public</Badge>}
                {details?.versioning && <Badge>Versioned</Badge>}
                {details?.locking && <Badge>Object lock</Badge>}
                {details?.replication && <Badge>Replication rules</Badge>}
                {details?.quota && <Badge>Quota {bytes(details.quota.size)}</Badge>}
                {access?.write === false && <Badge>Read only</Badge>}
              </span>
            ),
            "main",
          ],
          ["Objects", (bucket) => usage(bucket, bucket.objects, number), "figure minor"],
          ["Size", (bucket) => usage(bucket, bucket.size, bytes), "figure"],
          ["Created", ({ created }) => moment(created), "figure minor"],
          actions<buckets.Bucket>(({ name }) => (
            <a
              class="icon-button"
              href={href("buckets", { bucket: name, settings: "" })}
              aria-label={`Settings of ${name}`}
              title="Settings"
            >
              <Settings />
            </a>
          )),
        ]}
      />
    </Page>
  );
}
