// The changes that S3 makes by copying an object onto itself: metadata, encryption, storage class,
// and restoring a version.

import { useState } from "preact/hooks";
import { activeRetention, bucketLock, versionedKeys } from "../api/object-lock";
import { SSE, type Status, isTier, pinned, statusOf } from "../api/object-status";
import type { Can } from "../api/permissions";
import * as s3 from "../api/s3";
import { UNKNOWN } from "../api/unknown";
import { bytes, exactMoment, moment } from "../format";
import { useLoad } from "../state";
import { Dialog, FormDialog } from "../ui/dialog";
import { Check, Field, PairFields, Select, type Values } from "../ui/form";
import { Irreversible } from "../ui/irreversible";
import type { Children } from "../ui/parts";
import { DefaultRetention } from "./default-retention";

type Of = { status: Status; can: Can };

const COPY_BYTES_MAX = 5 * 2 ** 30;

const EFFECTS = {
  all: "The copy is a new version. Existing versions do not change.",
  none: "The copy replaces the object.",
  some: "Versioning is suspended or excludes this key, so the copy permanently replaces the version with the ID “null”, if there is one.",
  [UNKNOWN]:
    "Unless versioning is enabled, the copy permanently replaces the version with the ID “null”, if there is one.",
};

export const mayCopy = ({ status, can }: Of) => status.head !== undefined && can("s3:PutObject");

/** Everything that a copy carries over, or that its warnings depend on. */
const fingerprint = ({ head, versionId, retention, legalHold, bucketLock }: Status) =>
  JSON.stringify([
    head?.etag,
    head?.kept,
    head?.metadata,
    versionId,
    retention,
    legalHold,
    bucketLock.byDefault,
  ]);

/** `changes` returns nothing if the form asks for no change. */
function CopyDialog({
  status,
  can,
  changes,
  children,
  ...dialog
}: Of & {
  title: string;
  verb?: string;
  done: string;
  changes: (values: Values) => s3.HeaderChanges | undefined;
  children: Children;
}) {
  const { place, head } = status;
  const load = useLoad(() => versionedKeys(place));
  const [keepsRetention, setKeepsRetention] = useState(can("s3:PutObjectRetention"));
  if (!load.data && !load.error) return null;
  const versioned = load.data ?? UNKNOWN;
  // Object lock keeps versioning enabled.
  const mayDestroyAnother =
    versioned !== "all" &&
    status.bucketLock.isEnabled !== true &&
    (pinned(status).versionId ?? "null") !== "null";
  const retention = activeRetention(status);
  const kept = keepsRetention ? retention : undefined;
  const mayKeepHold = status.legalHold === true && can("s3:PutObjectLegalHold");
  const dropped = [
    (status.retention === UNKNOWN || (retention && !can("s3:PutObjectRetention"))) && "retention",
    status.legalHold && !mayKeepHold && "legal hold",
  ].filter(Boolean);
  const copy = async (values: Values) => {
    const wanted = changes(values);
    if (!wanted) return;
    const current = await statusOf(place, await bucketLock(place.bucket));
    if (fingerprint(current) !== fingerprint(status) || (await versionedKeys(place)) !== versioned)
      throw s3.changedSinceOpened("The object or its bucket");
    await s3.copy(place, head!, {
      ...wanted,
      "x-amz-object-lock-mode": kept?.mode,
      "x-amz-object-lock-retain-until-date": kept?.until,
      "x-amz-object-lock-legal-hold": values.has("hold") ? "ON" : undefined,
    });
  };
  if (head!.size > COPY_BYTES_MAX)
    return (
      <Dialog title={dialog.title}>
        <p>
          This requires a copy, and the console copies at most {bytes(COPY_BYTES_MAX)}. Use{" "}
          <code>mc cp</code> for this object.
        </p>
      </Dialog>
    );
  return (
    <FormDialog {...dialog} onSubmit={copy}>
      {children}
      <p class="muted">
        This copies the object, which restarts its age for lifecycle rules.{" "}
        {!mayDestroyAnother && EFFECTS[versioned]}
        {isTier(status.storageClass) && " The copy is stored on the drives, not on the tier."}
      </p>
      {mayDestroyAnother && <Irreversible>{EFFECTS[versioned]}</Irreversible>}
      {dropped.length > 0 && (
        <p class="note warn">
          Your permissions do not allow carrying a {dropped.join(" or ")} over to the copy.
        </p>
      )}
      {mayKeepHold && <Check label="Put the copy under legal hold too" name="hold" initial />}
      {retention && can("s3:PutObjectRetention") && (
        <Check label="Give the copy the same retention" initial onChange={setKeepsRetention} />
      )}
      {kept?.mode === "COMPLIANCE" && (
        <Irreversible>
          The copy gets a compliance retention. No user, not even root, can delete it before{" "}
          {moment(kept.until)}.
        </Irreversible>
      )}
      {!kept && <DefaultRetention lock={status.bucketLock} what="the copy" />}
    </FormDialog>
  );
}

export const RestoreVersionForm = (of: Of) => (
  <CopyDialog
    {...of}
    title="Restore this version?"
    verb="Restore"
    done="Version restored"
    changes={() => ({})}
  >
    <p>A copy of the version from {exactMoment(of.status.modified!)} becomes the current one.</p>
  </CopyDialog>
);

function metadataHeaders(values: Values, before: s3.Head) {
  const headers: s3.HeaderChanges = {
    "x-stored-content-type": values.text("type"),
    "x-amz-metadata-directive": "REPLACE",
  };
  for (const [name, value] of values.pairs()) {
    const header = `x-amz-meta-${name.toLowerCase()}`;
    if (header in headers) throw new Error("Each entry needs a different name, ignoring case.");
    // Decoding is lossy and a field drops line breaks, so an untouched value is sent as stored.
    const stored = before.headers.get(header);
    const isUntouched = stored !== null && s3.fromHeader(stored).replace(/[\r\n]/g, "") === value;
    headers[header] = isUntouched ? stored : s3.toHeader(value);
  }
  return headers;
}

export const MetadataForm = (of: Of) => (
  <CopyDialog
    {...of}
    title="Metadata"
    done="Metadata saved"
    changes={(values) => metadataHeaders(values, of.status.head!)}
  >
    <Field label="Content type" name="type" defaultValue={of.status.head!.type} required />
    <PairFields noun="entry" initial={of.status.head!.metadata} pattern="[\w.\-]+" />
  </CopyDialog>
);

export function EncryptionForm(of: Of) {
  const before = of.status.head!.headers.get(SSE) ?? "";
  const changes = (values: Values) =>
    values.text("type") === before
      ? undefined
      : {
          [SSE]: values.text("type") || undefined,
          [`${SSE}-aws-kms-key-id`]: undefined,
          [`${SSE}-context`]: undefined,
        };
  return (
    <CopyDialog {...of} title="Encryption" done="Encryption saved" changes={changes}>
      <Select
        label="Type"
        name="type"
        initial={before}
        options={[
          [before ? "None, unless the bucket encrypts by default" : "None", ""],
          ["SSE-S3", "AES256"],
          ["SSE-KMS", "aws:kms"],
        ]}
      />
      <p class="muted">
        SSE-S3 and SSE-KMS use the server's default key. For your own key (SSE-C), use{" "}
        <code>mc cp --enc-c</code>.
      </p>
    </CopyDialog>
  );
}

export function StorageClassForm(of: Of) {
  const before = of.status.head!.storageClass;
  const changes = (values: Values) =>
    values.text("class") === before ? undefined : { "x-amz-storage-class": values.text("class") };
  return (
    <CopyDialog {...of} title="Storage class" done="Storage class saved" changes={changes}>
      <Select
        label="Class"
        name="class"
        initial={isTier(before) ? "STANDARD" : before}
        options={[
          ["Standard", "STANDARD"],
          ["Reduced redundancy", "REDUCED_REDUNDANCY"],
        ]}
      />
      <p class="muted">
        Reduced redundancy usually has less parity, and survives fewer drive failures. Only
        lifecycle rules move objects to a tier.
      </p>
    </CopyDialog>
  );
}
