// A bucket's versioning, quota and unfinished uploads, and its deletion.

import { Trash2 } from "lucide-preact";
import { useId } from "preact/hooks";
import * as buckets from "../api/buckets";
import * as replication from "../api/replication";
import { bytes, count } from "../format";
import { go, href, useLoad } from "../state";
import { FormDialog, show } from "../ui/dialog";
import { Check, Field, type Values } from "../ui/form";
import { Irreversible } from "../ui/irreversible";
import { Badge, Badges, Button, Card } from "../ui/parts";
import { type BucketProps, CardBody, GivenFacts, Setting } from "./cards";
import { Optional, SizeField, sizeOf } from "./fields";
import { useHasLock } from "./lock";

export function Versioning({ bucket, can }: BucketProps) {
  const hasLock = useHasLock(bucket);
  return (
    <Setting
      title="Versioning"
      about="Keeps previous versions of overwritten and deleted objects."
      mayEdit={can("s3:PutBucketVersioning") && !hasLock}
      load={() => buckets.versioning(bucket)}
      view={({ status, excludesFolders, excludedPrefixes = [] }) => (
        <GivenFacts
          of={[
            [
              "Status",
              <Badge tone={status === "Enabled" ? "good" : "plain"}>{status || "Off"}</Badge>,
            ],
            ["Required by", hasLock && "Object lock"],
            ["Excluded prefixes", excludedPrefixes.length > 0 && <Badges of={excludedPrefixes} />],
            ["Folders", excludesFolders && "Excluded"],
          ]}
        />
      )}
      fields={(versioning) => <VersioningFields {...versioning} />}
      save={async (values, before) => {
        if (!values.has("on") && before.status !== "Enabled") return;
        await buckets.setVersioning(bucket, {
          status: values.has("on") ? "Enabled" : "Suspended",
          excludesFolders: values.has("folders"),
          excludedPrefixes: values.text("prefixes").split(/\r?\n/).filter(Boolean),
        });
      }}
    />
  );
}

function VersioningFields({ status, excludesFolders, excludedPrefixes }: buckets.Versioning) {
  const id = useId();
  return (
    <>
      <Optional label="Enable versioning" name="on" initial={status === "Enabled"}>
        <div class="field">
          <label for={id}>Excluded prefixes</label>
          <textarea
            id={id}
            name="prefixes"
            rows={3}
            spellcheck={false}
            aria-describedby={`${id}-hint`}
            defaultValue={excludedPrefixes?.join("\n")}
          />
          <small id={`${id}-hint`}>Up to 10, one per line. Use * as a wildcard.</small>
        </div>
        <Check label="Exclude folders" name="folders" initial={excludesFolders} />
      </Optional>
      <p class="muted">
        Once enabled, versioning can only be suspended. Suspending keeps existing versions and
        clears the exclusions.
      </p>
      <p class="note warn">
        While versioning is off or suspended, and for excluded keys, overwrites and deletes can be
        permanent.
      </p>
    </>
  );
}

export const Quota = ({ bucket, can }: BucketProps) => (
  <Setting
    title="Quota"
    about="Uploads that exceed the quota are rejected."
    mayEdit={can("admin:SetBucketQuota")}
    load={() => buckets.quota(bucket)}
    view={(size) => <Badge>{size ? bytes(size) : "No limit"}</Badge>}
    fields={(size) => (
      <SizeField
        label="Limit"
        name="size"
        initial={size || undefined}
        unit="GiB"
        hint="Empty or 0 for no limit."
      />
    )}
    save={(values) => buckets.setQuota(bucket, sizeOf(values, "size") ?? 0)}
  />
);

export function UnfinishedUploads({ bucket }: BucketProps) {
  const load = useLoad(() => buckets.unfinishedParts(bucket));
  return (
    <Card
      title="Unfinished uploads"
      about="Their parts take space until they are completed, aborted or expire. The quota limits them separately from the objects."
    >
      <CardBody load={load}>
        {({ parts, size }) => (
          <Badge>{parts ? `${bytes(size)} in ${count(parts, "part")}` : "No parts"}</Badge>
        )}
      </CardBody>
    </Card>
  );
}

export const Deletion = (props: BucketProps) => (
  <Card
    title="Delete bucket"
    about="This cannot be undone."
    actions={
      <Button kind="danger" icon={Trash2} onClick={() => show(<DeletionForm {...props} />)}>
        Delete bucket
      </Button>
    }
  />
);

function DeletionForm({ bucket, can }: BucketProps) {
  const hasLock = useHasLock(bucket);
  const isReplicated = useLoad(() => replication.rules(bucket)).data?.length;
  const remove = async (values: Values) => {
    if (values.text("name") !== bucket) throw new Error("That is not the name of this bucket.");
    await buckets.remove(bucket, values.has("force"));
    go(href("buckets"));
  };
  return (
    <FormDialog
      title={`Delete bucket ${bucket}?`}
      verb="Delete"
      done="Bucket deleted"
      isDangerous
      onSubmit={remove}
    >
      <p>The bucket and its settings are deleted permanently.</p>
      <Field label="Type the bucket name to confirm" name="name" required />
      {can("s3:ForceDeleteBucket") && !hasLock && !isReplicated ? (
        <Optional label="Also delete all objects and versions" name="force" initial={false}>
          <Irreversible>
            Every object and version in this bucket is deleted permanently.
          </Irreversible>
        </Optional>
      ) : (
        <p class="muted">This bucket must be empty, with no versions or delete markers.</p>
      )}
    </FormDialog>
  );
}
