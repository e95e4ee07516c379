// The card that explains a version's lock, encryption, expiry, storage class and replication, and
// offers the changes that the user may make.

import { Pencil } from "lucide-preact";
import { useEffect } from "preact/hooks";
import { activeRetention } from "../api/object-lock";
import { type Status, isTier, pinned, restoreFromTier } from "../api/object-status";
import type { Can } from "../api/permissions";
import { UNKNOWN } from "../api/unknown";
import { moment } from "../format";
import { href, refresh } from "../state";
import { FormDialog, show } from "../ui/dialog";
import { Field } from "../ui/form";
import { Button, Card, type Children, IconButton } from "../ui/parts";
import { UnknownValue } from "../ui/permitted";
import { EncryptionForm, StorageClassForm, mayCopy } from "./copies";
import { LegalHoldForm, MODE_NAMES, RetentionForm } from "./lock";

type Of = { status: Status; can: Can };

const POLL_MS = 5000;

export function StatusCard(of: Of) {
  const { status, can } = of;
  useEffect(() => {
    if (!status.isRestoring && !awaitsReplication(status)) return;
    const timer = setInterval(() => document.hidden || refresh(), POLL_MS);
    return () => clearInterval(timer);
  }, [status]);
  const mayRewrite = mayCopy(of) && !status.place.versionId;
  return (
    <Card title="Protection and storage">
      <dl class="status-rows">
        {status.bucketLock.isEnabled ? (
          <>
            <Row name="Retention" form={can("s3:PutObjectRetention") && <RetentionForm {...of} />}>
              <Retention {...of} />
            </Row>
            <Row name="Legal hold" form={can("s3:PutObjectLegalHold") && <LegalHoldForm {...of} />}>
              <LegalHold {...of} />
            </Row>
          </>
        ) : (
          <Row name="Object lock">Not enabled for this bucket</Row>
        )}
        <Row name="Encryption" form={mayRewrite && <EncryptionForm {...of} />}>
          <Encryption {...of} />
        </Row>
        <Row name="Expiry">
          <Expiry {...of} />
          {can("s3:GetLifecycleConfiguration") && (
            <Settings {...of} page="lifecycle">
              Lifecycle rules
            </Settings>
          )}
        </Row>
        <Row name="Storage class" form={mayRewrite && <StorageClassForm {...of} />}>
          <Storage {...of} />
        </Row>
        <Row name="Replication">
          <Replication {...of} />
          {can("s3:GetReplicationConfiguration") && (
            <Settings {...of} page="replication">
              Replication settings
            </Settings>
          )}
        </Row>
      </dl>
    </Card>
  );
}

const Row = ({ name, form, children }: { name: string; form?: Children; children: Children }) => (
  <div>
    <dt>{name}</dt>
    <dd>
      <div>{children}</div>
      {form && (
        <IconButton icon={Pencil} label={`Edit ${name.toLowerCase()}`} onClick={() => show(form)} />
      )}
    </dd>
  </div>
);

const Settings = ({ status, page, children }: Of & { page: string; children: string }) => (
  <small>
    <a href={href("buckets", { bucket: status.place.bucket, settings: page })}>{children}</a>
  </small>
);

/** Stands for a value that only the object's headers have. */
export function Unreadable({ status }: { status: Status }) {
  const action = status.place.versionId ? "s3:GetObjectVersion" : "s3:GetObject";
  return <UnknownValue needs={status.unreadable === "SSE-C" ? "the object's SSE-C key" : action} />;
}

const awaitsReplication = ({ replication }: Status) =>
  replication === "PENDING" || replication === "FAILED";

function Retention({ status }: Of) {
  if (status.retention === UNKNOWN) return <UnknownValue needs="s3:GetObjectRetention" />;
  if (!status.retention) return <>None</>;
  const { mode, until } = status.retention;
  if (!activeRetention(status))
    return (
      <>
        {MODE_NAMES[mode]}, ended {moment(until)}
      </>
    );
  return (
    <>
      {MODE_NAMES[mode]}, until {moment(until)}
      <small>
        {mode === "COMPLIANCE"
          ? "No user can delete this version before then."
          : "Deleting this version earlier requires a bypass."}
      </small>
    </>
  );
}

function LegalHold({ status: { legalHold } }: Of) {
  if (legalHold === UNKNOWN) return <UnknownValue needs="s3:GetObjectLegalHold" />;
  if (!legalHold) return <>Off</>;
  return (
    <>
      On<small>This version cannot be deleted until the hold is lifted.</small>
    </>
  );
}

function Encryption({ status }: Of) {
  if (status.unreadable === "denied") return <Unreadable status={status} />;
  return (
    <>
      {status.encryption ?? "None"}
      {status.encryption === "SSE-C" && <small>The server does not store the key.</small>}
      {status.kmsKey && <small>Key: {status.kmsKey}</small>}
      {status.kmsContext && <small>Context: {status.kmsContext}</small>}
    </>
  );
}

function Expiry({ status }: Of) {
  const { versionId } = status.place;
  if (status.unreadable && !versionId) return <Unreadable status={status} />;
  if (status.expiry === UNKNOWN)
    return <UnknownValue needs="reading the lifecycle rules, versions and tags" />;
  if (!status.expiry) return <>Not scheduled</>;
  const { date, rule } = status.expiry;
  const delays = [
    (activeRetention(status) || status.legalHold === true) && "is locked",
    awaitsReplication(status) && "awaits replication",
  ].filter(Boolean);
  return (
    <>
      {moment(date)}
      {rule && (
        <>
          , by rule <bdi>{rule}</bdi>
        </>
      )}
      {versionId && <small>Calculated from the current rules and versions.</small>}
      {delays.length > 0 && (
        <small>
          {!versionId && "Expiry adds a delete marker. "}This version remains while it{" "}
          {delays.join(" or ")}.
        </small>
      )}
    </>
  );
}

function Storage({ status, can }: Of) {
  const { storageClass, isRestoring, restoredUntil } = status;
  if (!storageClass) return <Unreadable status={status} />;
  if (!isTier(storageClass)) return <>{storageClass}</>;
  const title = restoredUntil ? "Change restore period" : "Restore from tier";
  const restore = () =>
    show(
      <FormDialog
        title={title}
        verb="Restore"
        done="Restore requested"
        onSubmit={(values) => restoreFromTier(pinned(status), Number(values.text("days")))}
      >
        <p>A temporary copy on the drives serves reads, even while the tier is offline.</p>
        <Field
          label="Days to keep the copy"
          name="days"
          type="number"
          min={1}
          defaultValue="7"
          required
        />
      </FormDialog>,
    );
  const describe = () => {
    if (status.unreadable) return "Its restore status is unknown.";
    if (isRestoring) return "A restore is in progress. It is retried while the tier is offline.";
    if (restoredUntil) return `A restored copy is on the drives until ${moment(restoredUntil)}.`;
    return "The tier holds the only copy of the data. Reading it needs no restore.";
  };
  return (
    <>
      Remote tier {storageClass}
      <small>{describe()}</small>
      {can("s3:RestoreObject") && !isRestoring && (
        <div class="row tight">
          <Button onClick={restore}>{title}</Button>
        </div>
      )}
    </>
  );
}

const REPLICATION: Record<string, [title: string, meaning?: string]> = {
  FAILED: [
    "Failed",
    "A target is offline or rejected this version. Basalt keeps retrying. Check the target's address, credentials and bucket; the server log has the reason.",
  ],
  PENDING: [
    "Pending",
    "This version has not reached every target yet. If that lasts, check that the target is online and its rule is enabled.",
  ],
  COMPLETED: ["Completed"],
  REPLICA: ["Replica", "This version came from another deployment."],
};

function Replication({ status }: Of) {
  if (status.unreadable === "SSE-C") return <>SSE-C objects are never replicated</>;
  if (status.unreadable) return <Unreadable status={status} />;
  if (!status.replication) return <>Not replicated</>;
  const [title, meaning] = REPLICATION[status.replication] ?? [status.replication];
  return (
    <>
      {title}
      <small>{meaning}</small>
    </>
  );
}
