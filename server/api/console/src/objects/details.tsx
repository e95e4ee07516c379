// The panel for one object or version: its status, the allowed actions, and its tabs.

import { Download, History, KeyRound, Pencil, Share2, Trash2 } from "lucide-preact";
import { bucketLock } from "../api/object-lock";
import { type Status, pinned, statusOf } from "../api/object-status";
import { type Can, usePermissions } from "../api/permissions";
import * as s3 from "../api/s3";
import { Tags } from "../buckets/tags";
import { bytes, count, fileName, moment } from "../format";
import { type Query, go, href, useLoad } from "../state";
import { Dialog, show } from "../ui/dialog";
import { Copyable } from "../ui/form";
import { Button, Card, Empty, Facts, Loaded, Tabs } from "../ui/parts";
import { NotPermitted } from "../ui/permitted";
import { StatusBadges } from "./badges";
import { MetadataForm, mayCopy } from "./copies";
import { deleteObject, deleteVersion } from "./deletion";
import { expiryAdder } from "./expiry";
import { Preview } from "./preview";
import { Share } from "./share";
import { StatusCard, Unreadable } from "./status";
import { Versions } from "./versions";

type Of = { status: Status; can: Can };

export function Details({
  place,
  prefix,
  tab,
}: {
  place: s3.ObjectPlace;
  prefix: string;
  tab: string;
}) {
  const { bucket, key, versionId } = place;
  const load = useLoad(
    async () => statusOf(place, await bucketLock(bucket)).then(expiryAdder(place)),
    [place],
  );
  const to = (changes: Query) => href("buckets", { ...place, prefix, ...changes });
  const close = () => go(href("buckets", { bucket, prefix }));
  const showVersions = () => go(to({ versionId: undefined, tab: "Versions" }));
  return (
    <Dialog title={fileName(key)} shape="drawer" onClose={close}>
      <Loaded load={usePermissions({ bucket, key, prefix: key })}>
        {(can) => (
          <>
            {load.data && (
              <Header status={load.data} can={can} onDeleted={versionId ? showVersions : close} />
            )}
            {versionId && (
              <p class="note warn">
                <History />
                <span>
                  This is version {versionId}.{" "}
                  <a href={to({ versionId: undefined })}>Show the current one</a>
                </span>
              </p>
            )}
            <Tabs
              label="Object"
              current={tab}
              tabs={[
                "Preview",
                "Details",
                ...(can("s3:ListBucketVersions") ? ["Versions"] : []),
              ].map((tab) => [tab, to({ tab })])}
            />
            {tab === "Versions" ? (
              <Versions place={place} can={can} to={to} />
            ) : (
              <Loaded load={load}>
                {(status) =>
                  tab === "Details" ? (
                    <Properties status={status} can={can} />
                  ) : (
                    <Content status={status} />
                  )
                }
              </Loaded>
            )}
          </>
        )}
      </Loaded>
    </Dialog>
  );
}

function Header({ status, can, onDeleted }: Of & { onDeleted: () => void }) {
  const { place, head, size, modified } = status;
  const remove = () =>
    place.versionId ? deleteVersion(status, can, onDeleted) : deleteObject(status, onDeleted);
  return (
    <>
      <div class="row apart">
        <span class="muted">{modified && `${bytes(size!)} · ${moment(modified)}`}</span>
        <div class="row">
          {can(place.versionId ? "s3:DeleteObjectVersion" : "s3:DeleteObject") && (
            <Button icon={Trash2} kind="danger" onClick={remove}>
              Delete
            </Button>
          )}
          {head && (
            <>
              <Button icon={Share2} onClick={() => show(<Share place={place} />)}>
                Share
              </Button>
              <a class="button primary" href={s3.source(place)} download="">
                <Download />
                Download
              </a>
            </>
          )}
        </div>
      </div>
      <StatusBadges status={status} />
    </>
  );
}

const shellQuoted = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;

function Content({ status: { place, head, unreadable } }: { status: Status }) {
  if (head) return <Preview key={head.etag} place={place} head={head} />;
  if (unreadable === "denied")
    return <NotPermitted what="read this object, or it does not exist" />;
  const version = place.versionId ? ` --version-id ${shellQuoted(place.versionId)}` : "";
  const source = shellQuoted(`ALIAS/${place.bucket}/${place.key}`);
  return (
    <>
      <Empty icon={KeyRound} title="Encrypted with a customer-provided key">
        Reading this object requires its SSE-C key, which the server does not store.
      </Empty>
      <Copyable
        label="Download it with mc, over HTTPS"
        value={`mc cp --enc-c ALIAS/${place.bucket}/=KEY${version} ${source} .`}
      />
    </>
  );
}

const storedHeaders = ({ kept }: s3.Head): s3.Pairs =>
  kept
    .filter(([name]) => /^x-(stored|amz-website)-/.test(name))
    .map(([name, value]) => [name.replace("x-stored-", ""), s3.fromHeader(value)]);

function Properties(of: Of) {
  const { place, head, size, versionId } = of.status;
  const mayTagVersion =
    of.can("s3:GetObjectVersionTagging") && of.can("s3:PutObjectVersionTagging");
  const unknown = <Unreadable status={of.status} />;
  const optional: s3.Pairs = (head?.checksums ?? []).map(([name, sum]) => [
    name.toUpperCase(),
    sum,
  ]);
  if (versionId) optional.push(["Version ID", versionId]);
  return (
    <>
      <StatusCard {...of} />
      <Card title="Properties">
        <div class="card-body">
          <Facts
            of={[
              ["Address", `s3://${place.bucket}/${place.key}`],
              ["Size", size === undefined ? unknown : count(size, "byte")],
              ["ETag", head?.etag.replaceAll('"', "") ?? unknown],
              ...optional,
            ]}
          />
        </div>
      </Card>
      <Card
        title="Metadata"
        actions={
          !place.versionId &&
          mayCopy(of) && (
            <Button icon={Pencil} onClick={() => show(<MetadataForm {...of} />)}>
              Edit
            </Button>
          )
        }
      >
        <div class="card-body">
          {head ? <Facts of={[...storedHeaders(head), ...head.metadata]} /> : unknown}
        </div>
      </Card>
      <Tags place={mayTagVersion ? pinned(of.status) : place} />
    </>
  );
}
