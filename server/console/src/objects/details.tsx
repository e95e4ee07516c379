// One object, or a version of it: what it holds, what is known of it, its past, links to it.

import { Download, History, Pencil, Share2, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import * as s3 from "../api/s3";
import { Tags } from "../buckets/tags";
import { bytes, count, exactMoment, fileName, moment } from "../format";
import { type Query, go, href, useLoad } from "../state";
import { Dialog, FormDialog, confirmDeletion, show } from "../ui/dialog";
import { Copyable, Field, PairFields, Select } from "../ui/form";
import { Badge, Button, Card, Facts, IconButton, Loaded, Tabs } from "../ui/parts";
import { Table, actions } from "../ui/table";
import { Preview } from "./preview";

type Of = { place: s3.ObjectPlace };

const PAGE_VERSIONS = 100;

export function Details({ place, prefix, tab }: Of & { prefix: string; tab: string }) {
  const load = useLoad(() => s3.head(place), [place]);
  const to = (changes: Query) => href("buckets", { ...place, prefix, ...changes });
  const close = () => go(href("buckets", { bucket: place.bucket, prefix }));
  const remove = () =>
    confirmDeletion(
      fileName(place.key),
      "This cannot be undone unless versioning is enabled.",
      () => s3.remove(place).then(close),
    );
  return (
    <Dialog title={fileName(place.key)} shape="drawer" onClose={close}>
      {load.data && (
        <div class="row apart">
          <span class="muted">
            {bytes(load.data.size)} · {moment(load.data.modified)}
          </span>
          <div class="row">
            {!place.versionId && (
              <Button icon={Trash2} kind="danger" onClick={remove}>
                Delete
              </Button>
            )}
            <Button icon={Share2} onClick={() => show(<Share place={place} />)}>
              Share
            </Button>
            <a class="button primary" href={s3.source(place)} download="">
              <Download />
              Download
            </a>
          </div>
        </div>
      )}
      {place.versionId && (
        <p class="note warn">
          <History />
          <span>
            This is version {place.versionId}.{" "}
            <a href={to({ versionId: undefined })}>Show the current one</a>
          </span>
        </p>
      )}
      <Tabs
        label="Object"
        current={tab}
        tabs={["Preview", "Details", "Versions"].map((tab) => [tab, to({ tab })])}
      />
      {tab === "Versions" ? (
        <Versions place={place} to={to} />
      ) : (
        <Loaded load={load}>
          {(head) =>
            tab === "Details" ? (
              <Known place={place} head={head} />
            ) : (
              <Preview key={head.etag} place={place} head={head} />
            )
          }
        </Loaded>
      )}
    </Dialog>
  );
}

function Known({ place, head }: Of & { head: s3.Head }) {
  const edit = () =>
    show(
      <FormDialog
        title="Metadata"
        done="Metadata saved"
        onSubmit={(values) => s3.setMetadata(place, head, values.text("type"), values.pairs())}
      >
        <Field
          label="Content type"
          name="type"
          defaultValue={head.type}
          required
          hint="Saving rewrites the object. With versioning enabled, this creates a new version."
        />
        <PairFields noun="entry" initial={head.metadata} pattern="[\w.\-]+" />
      </FormDialog>,
    );
  const checksums: s3.Pairs = head.checksums.map(([name, value]) => [name.toUpperCase(), value]);
  const stored: s3.Pairs = head.kept
    .filter(([name]) => name.startsWith("x-stored-"))
    .map(([name, value]) => [name.replace("x-stored-", ""), value]);
  return (
    <>
      <Card title="Properties">
        <div class="card-body">
          <Facts
            of={[
              ["Address", `s3://${place.bucket}/${place.key}`],
              ["Size", count(head.size, "byte")],
              ["Storage class", head.storageClass],
              ["ETag", head.etag.replaceAll('"', "")],
              ...checksums,
            ]}
          />
        </div>
      </Card>
      <Card
        title="Metadata"
        actions={
          !place.versionId && (
            <Button icon={Pencil} onClick={edit}>
              Edit
            </Button>
          )
        }
      >
        <div class="card-body">
          <Facts of={[...stored, ...head.metadata]} />
        </div>
      </Card>
      <Tags place={place} />
    </>
  );
}

function Versions({ place, to }: Of & { to: (changes: Query) => string }) {
  const [from, setFrom] = useState<Query>();
  const load = useLoad(
    () =>
      s3.list(place.bucket, {
        versions: "",
        prefix: place.key,
        "max-keys": PAGE_VERSIONS,
        ...from,
      }),
    [from],
  );
  const restore = ({ versionId, modified }: s3.Entry) =>
    show(
      <FormDialog
        title="Restore this version?"
        verb="Restore"
        done="Version restored"
        onSubmit={() => s3.restore({ ...place, versionId })}
      >
        <p>A copy of the version from {exactMoment(modified)} becomes the current one.</p>
      </FormDialog>,
    );
  const remove = ({ versionId, kind }: s3.Entry) =>
    confirmDeletion(
      "this version",
      kind === "marker"
        ? "If this delete marker is the latest version, deleting it restores the object."
        : "The version is deleted permanently.",
      () => s3.remove({ ...place, versionId }),
    );
  return (
    <Loaded load={load}>
      {({ entries, next }) => {
        const hasOlder = next?.["key-marker"] === place.key;
        return (
          <div class="card">
            <Table
              label="Versions"
              rows={entries.filter((one) => one.key === place.key)}
              name={(one) => one.versionId!}
              columns={[
                [
                  "Version",
                  ({ kind, versionId, modified, isLatest }) => (
                    <>
                      <span class="row">
                        {kind === "marker" ? (
                          exactMoment(modified)
                        ) : (
                          <a
                            class="name"
                            href={to({ versionId: isLatest ? undefined : versionId })}
                          >
                            {exactMoment(modified)}
                          </a>
                        )}
                        {kind === "marker" ? (
                          <Badge tone="warn">Delete marker</Badge>
                        ) : (
                          isLatest && <Badge tone="good">Current</Badge>
                        )}
                      </span>
                      <small class="mono minor">{versionId}</small>
                    </>
                  ),
                  "main",
                ],
                ["Size", ({ kind, size }) => kind === "object" && bytes(size), "figure"],
                actions<s3.Entry>((one) => (
                  <>
                    {one.kind === "object" && !one.isLatest && (
                      <Button onClick={() => restore(one)}>Restore</Button>
                    )}
                    <IconButton
                      icon={Trash2}
                      label={`Delete version ${one.versionId}`}
                      onClick={() => remove(one)}
                    />
                  </>
                )),
              ]}
            />
            {(from || hasOlder) && (
              <div class="toolbar">
                <Button disabled={!from} onClick={() => setFrom(undefined)}>
                  Newest
                </Button>
                <Button disabled={!hasOlder} onClick={() => setFrom(next)}>
                  Older
                </Button>
              </div>
            )}
          </div>
        );
      }}
    </Loaded>
  );
}

const LIFETIMES: [string, number][] = [
  ["15 minutes", 900],
  ["1 hour", 3600],
  ["12 hours", 43_200],
  ["1 day", 86_400],
  ["3 days", 259_200],
  ["7 days", 604_800],
];

export function Share({ place }: Of) {
  const [seconds, setSeconds] = useState(86_400);
  return (
    <Dialog title={`Share ${fileName(place.key)}`}>
      <Select label="Expires after" initial={seconds} options={LIFETIMES} onChange={setSeconds} />
      <Loaded load={useLoad(() => s3.link(place, seconds), [seconds])}>
        {({ url, endsMs }) => (
          <>
            <Copyable label="Link" value={url} />
            <p class="muted">
              Anyone with this presigned URL can download the object until {moment(endsMs)}, as long
              as you still have access to it.
            </p>
          </>
        )}
      </Loaded>
    </Dialog>
  );
}
