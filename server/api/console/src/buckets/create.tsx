// The form that creates a bucket.

import { useState } from "preact/hooks";
import * as buckets from "../api/buckets";
import type { Can } from "../api/permissions";
import { go, href } from "../state";
import { FormDialog, attempt } from "../ui/dialog";
import { Check, Field, type Values } from "../ui/form";
import { EnableLock, retentionOf } from "./lock";

async function create(values: Values) {
  const [bucket, retention] = [values.text("name"), retentionOf(values)];
  await buckets.make(bucket, values.has("lock"));
  // The bucket exists now, so submitting the form again could not repair a failure.
  if (retention)
    await attempt("The bucket was created without default retention", () =>
      buckets.setLock(bucket, retention),
    );
  if (values.has("versioning"))
    await attempt("The bucket was created without versioning", () =>
      buckets.setVersioning(bucket, { status: "Enabled" }),
    );
  go(href("buckets", { bucket }));
}

export const Create = ({ can }: { can: Can }) => (
  <FormDialog title="Create bucket" verb="Create" done="Bucket created" onSubmit={create}>
    <Field
      label="Name"
      name="name"
      required
      hint="3 to 63 lower-case letters, digits, hyphens and dots."
    />
    {can("s3:PutBucketVersioning") && <Protection can={can} />}
  </FormDialog>
);

function Protection({ can }: { can: Can }) {
  const [hasLock, setLock] = useState(false);
  return (
    <>
      <Check
        key={hasLock}
        label="Enable versioning"
        name="versioning"
        initial={hasLock}
        disabled={hasLock}
      />
      {can("s3:PutBucketObjectLockConfiguration") && <EnableLock onChange={setLock} />}
    </>
  );
}
