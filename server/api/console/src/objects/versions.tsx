// The versions and delete markers of one key, each with its status.

import { Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { bucketLock } from "../api/object-lock";
import { type Status, statusOf } from "../api/object-status";
import type { Can } from "../api/permissions";
import * as s3 from "../api/s3";
import { bytes, exactMoment } from "../format";
import { type Query, go, useLoad } from "../state";
import { confirmDeletion, show } from "../ui/dialog";
import { Badge, Button, IconButton } from "../ui/parts";
import { Permitted } from "../ui/permitted";
import { Table, actions } from "../ui/table";
import { StatusBadges } from "./badges";
import { RestoreVersionForm, mayCopy } from "./copies";
import { deleteVersion } from "./deletion";
import { expiryAdder } from "./expiry";

/** Listings omit a version's status, which costs up to three more requests. */
const PAGE_VERSIONS = 20;

type Version = s3.Entry & { status?: Status; error?: Error };
type Link = (changes: Query) => string;

async function page({ bucket, key }: s3.ObjectPlace, from?: Query) {
  const [{ entries }, lock] = await Promise.all([
    s3.list(bucket, { versions: "", prefix: key, "max-keys": PAGE_VERSIONS + 1, ...from }),
    bucketLock(bucket),
  ]);
  const addExpiry = expiryAdder({ bucket, key });
  const withStatus = async (entry: s3.Entry): Promise<Version> => {
    if (entry.kind === "marker") return entry;
    // Only a request without a version ID reports the expiry.
    const versionId = entry.isLatest ? undefined : entry.versionId;
    return statusOf({ bucket, key, versionId }, lock, entry)
      .then(addExpiry)
      .then(
        (status) => ({ ...entry, status }),
        (error: Error) => ({ ...entry, error }),
      );
  };
  const found = entries.filter((one) => one.key === key);
  const shown = found.slice(0, PAGE_VERSIONS);
  const next = { "key-marker": key, "version-id-marker": shown.at(-1)?.versionId };
  return {
    versions: await Promise.all(shown.map(withStatus)),
    older: found.length > shown.length ? next : undefined,
  };
}

export function Versions({ place, can, to }: { place: s3.ObjectPlace; can: Can; to: Link }) {
  const [from, setFrom] = useState<Query>();
  const remove = ({ versionId, kind }: Version, head?: s3.Head) => {
    const leave = () =>
      versionId === place.versionId && go(to({ versionId: undefined, tab: "Versions" }));
    if (kind === "object")
      return deleteVersion({ place: { ...place, versionId }, head }, can, leave);
    confirmDeletion(
      "this delete marker",
      "If this delete marker is the latest version, deleting it restores the object.",
      () => s3.remove({ ...place, versionId }),
    );
  };
  const buttons = ({ status, ...version }: Version) => (
    <>
      {status && !version.isLatest && mayCopy({ status, can }) && (
        <Button onClick={() => show(<RestoreVersionForm status={status} can={can} />)}>
          Restore
        </Button>
      )}
      {can("s3:DeleteObjectVersion") && (
        <IconButton
          icon={Trash2}
          label={`Delete version ${version.versionId}`}
          onClick={() => remove(version, status?.head)}
        />
      )}
    </>
  );
  return (
    <Permitted load={useLoad(() => page(place, from), [from])} what="list versions">
      {({ versions, older }) => (
        <div class="card versions">
          <Table
            label="Versions"
            rows={versions}
            name={(one) => one.versionId!}
            columns={[
              ["Version", (version) => <Summary version={version} to={to} />, "main"],
              ["Size", ({ kind, size }) => kind === "object" && bytes(size), "figure minor"],
              actions(buttons),
            ]}
          />
          {(from || older) && (
            <div class="toolbar">
              <Button disabled={!from} onClick={() => setFrom(undefined)}>
                Newest
              </Button>
              <Button disabled={!older} onClick={() => setFrom(older)}>
                Older
              </Button>
            </div>
          )}
        </div>
      )}
    </Permitted>
  );
}

function Summary({ version, to }: { version: Version; to: Link }) {
  const { kind, versionId, modified, isLatest, status, error } = version;
  return (
    <>
      {kind === "marker" ? (
        <span class="row">
          {exactMoment(modified)}
          <Badge tone="warn">Delete marker</Badge>
        </span>
      ) : (
        <span class="row">
          <a class="name" href={to({ versionId: isLatest ? undefined : versionId })}>
            {exactMoment(modified)}
          </a>
          {isLatest && <Badge tone="good">Current</Badge>}
        </span>
      )}
      <small class="mono minor">{versionId}</small>
      {status && <StatusBadges status={status} />}
      {error && <small>Status unknown: {error.message}</small>}
    </>
  );
}
