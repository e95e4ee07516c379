// Warns before a write that a bucket's default compliance retention makes permanent.

import type { BucketLock } from "../api/object-lock";
import { UNKNOWN } from "../api/unknown";
import { FormDialog, show } from "../ui/dialog";
import { Irreversible } from "../ui/irreversible";

const needsConfirmation = ({ byDefault }: BucketLock) =>
  byDefault === UNKNOWN || byDefault?.mode === "COMPLIANCE";

export function DefaultRetention({ lock, what }: { lock: BucketLock; what: string }) {
  if (!needsConfirmation(lock)) return null;
  return (
    <Irreversible>
      {lock.byDefault === UNKNOWN
        ? `This bucket ${lock.isEnabled === true ? "has" : "may have"} object lock, and you may not read its default retention. If that is in compliance mode, no user can delete ${what} until it ends.`
        : `This bucket has a default compliance retention. No user, not even root, can delete ${what} for ${lock.byDefault?.period}.`}
    </Irreversible>
  );
}

/** Buckets that are not known to have object lock are confirmed once, until the page reloads. */
const confirmed = new Set<string>();

export function confirmUpload(bucket: string, lock: BucketLock, upload: () => void) {
  if (!needsConfirmation(lock)) return upload();
  if (lock.isEnabled === UNKNOWN && confirmed.has(bucket)) return upload();
  const confirm = async () => {
    confirmed.add(bucket);
    upload();
  };
  show(
    <FormDialog title={`Upload to ${bucket}?`} verb="Upload" onSubmit={confirm}>
      <DefaultRetention lock={lock} what="the uploaded files" />
    </FormDialog>,
  );
}
