// Deleting an object or a version: whether that is permanent, and which lock prevents it.

import { LockKeyhole, TriangleAlert } from "lucide-preact";
import {
  BYPASS,
  type Lock,
  activeRetention,
  bucketLock,
  lockOf,
  versionedKeys,
} from "../api/object-lock";
import type { Can } from "../api/permissions";
import * as s3 from "../api/s3";
import { UNKNOWN } from "../api/unknown";
import { bytes, exactMoment, fileName, moment } from "../format";
import { useLoad } from "../state";
import { Dialog, FormDialog, attempt, show } from "../ui/dialog";
import { Irreversible } from "../ui/irreversible";
import { Bypass } from "./lock";

const PERMANENT = {
  none: "This bucket is not versioned. Deleting is permanent and cannot be undone.",
  some: "Versioning is suspended or excludes some keys. Deleting an object that was written without versioning cannot be undone.",
  [UNKNOWN]: "This cannot be undone unless versioning is enabled.",
};

/** The effect of a delete that names no version. */
export function DeleteEffect({ place }: { place: s3.Place }) {
  const versioned = useLoad(() => versionedKeys(place)).data ?? UNKNOWN;
  return versioned === "all" ? (
    <p>
      Deleting adds a delete marker. Existing versions remain, with their retention and legal hold,
      and can be restored until a lifecycle rule expires them.
    </p>
  ) : (
    <p class="note warn">
      <TriangleAlert />
      {PERMANENT[versioned]}
    </p>
  );
}

type Shown = { place: s3.ObjectPlace; head?: s3.Head };

/** The current version and the null version can be replaced while a dialog is open. */
const ifUnchanged = ({ versionId = "null" }: s3.ObjectPlace, head?: s3.Head) =>
  head && versionId === "null" ? { "if-match": head.etag } : undefined;

export const deleteObject = ({ place, head }: Shown, onDone: () => void) =>
  show(
    <FormDialog
      title={`Delete ${fileName(place.key)}?`}
      verb="Delete"
      done={`Deleted ${fileName(place.key)}`}
      isDangerous
      onSubmit={() => s3.remove(place, ifUnchanged(place, head)).then(onDone)}
    >
      <DeleteEffect place={place} />
    </FormDialog>,
  );

function obstacles(lock: Lock, can: Can): string[] {
  const retention = activeRetention(lock);
  return [
    retention?.mode === "COMPLIANCE" &&
      `It is under compliance retention until ${moment(retention.until)}. No user, not even root, can delete it before then.`,
    retention?.mode === "GOVERNANCE" &&
      !can("s3:BypassGovernanceRetention") &&
      `It is under governance retention until ${moment(retention.until)}. Deleting it earlier requires s3:BypassGovernanceRetention.`,
    lock.legalHold === true &&
      (can("s3:PutObjectLegalHold")
        ? "It is under legal hold. Lift the hold in the version's details first."
        : "It is under legal hold. A user with s3:PutObjectLegalHold must lift the hold first."),
  ].filter((text) => text !== false);
}

export const deleteVersion = ({ place, head }: Shown, can: Can, onDone: () => void) =>
  attempt("Nothing was deleted", async () => {
    const lock = await lockOf(place, await bucketLock(place.bucket));
    const [reasons, retention] = [obstacles(lock, can), activeRetention(lock)];
    if (reasons.length > 0)
      return show(
        <Dialog title="This version cannot be deleted">
          {reasons.map((reason) => (
            <p class="note plain">
              <LockKeyhole />
              {reason}
            </p>
          ))}
        </Dialog>,
      );
    show(
      <FormDialog
        title="Delete this version?"
        verb="Delete"
        done="Version deleted"
        isDangerous
        onSubmit={(values) =>
          s3
            .remove(place, { ...ifUnchanged(place, head), ...(values.has("bypass") && BYPASS) })
            .then(onDone)
        }
      >
        {head && (
          <p>
            Written {exactMoment(head.modified)} · {bytes(head.size)}
          </p>
        )}
        {retention && <p>It is under governance retention until {moment(retention.until)}.</p>}
        <Bypass lock={lock} can={can} isNeeded={retention !== undefined} />
        <Irreversible>Version {place.versionId} is deleted permanently.</Irreversible>
      </FormDialog>,
    );
  });
