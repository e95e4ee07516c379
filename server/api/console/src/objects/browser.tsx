// One folder of a bucket. A page of it is all that is ever loaded, however many keys there are.

import {
  ChevronLeft,
  ChevronRight,
  CloudUpload,
  Download,
  Folder,
  FolderPlus,
  FolderUp,
  RefreshCw,
  SearchX,
  Share2,
  Upload,
} from "lucide-preact";
import { useState } from "preact/hooks";
import { isTier } from "../api/object-status";
import { type Can, permissions } from "../api/permissions";
import * as s3 from "../api/s3";
import { isDenied } from "../api/unknown";
import { BucketTabs, Summary } from "../buckets/settings";
import { bytes, count, moment } from "../format";
import { type Query, href, refresh, route, useLoad } from "../state";
import { show } from "../ui/dialog";
import { Check } from "../ui/form";
import { Badge, Button, Empty, Filter, IconButton, Page } from "../ui/parts";
import { Permitted } from "../ui/permitted";
import { type Column, Table, actions } from "../ui/table";
import { Details } from "./details";
import { type Where, choose, useDrop } from "./files";
import { Path, Unlisted, createFolder } from "./folders";
import { iconOf } from "./preview";
import { Selection } from "./several";
import { Share } from "./share";

const PAGE_KEYS = 100;

export function Browser(where: Where) {
  const { bucket, prefix } = where;
  const { query } = route.use();
  // `pages` are the ways to all pages up to the one that is shown.
  const [view, setView] = useState({ filter: "", withDeleted: false, pages: [{}] as Query[] });
  const [ticked, setTicked] = useState<string[]>([]);
  const change = (changes: Partial<typeof view>) => {
    setView({ ...view, pages: [{}], ...changes });
    setTicked([]);
  };
  const { filter, withDeleted, pages } = view;
  const asked = {
    prefix: prefix + filter,
    delimiter: "/",
    "max-keys": PAGE_KEYS,
    versions: withDeleted ? "" : undefined,
    ...pages.at(-1),
  };
  const listing = useLoad(() => s3.list(bucket, asked), [asked]);
  const rights = useLoad(() => Promise.all([permissions(where), permissions({ bucket })]));
  // The table's columns depend on the permissions, so it waits for them.
  const load: typeof listing = rights.data ? listing : { error: rights.error };
  // The empty object that stands for this folder is no entry of it.
  const entries =
    load.data?.entries.filter((one) => one.isLatest && (one.key !== prefix || one.size > 0)) ?? [];
  const chosen = entries.filter((one) => one.kind !== "marker" && ticked.includes(one.key));
  const [key, versionId] = [query.get("key"), query.get("versionId") ?? undefined];
  const [can, canAnywhere] = rights.data ?? [() => false, () => false];
  const mayUpload = can("s3:PutObject");
  // Downloading or deleting a folder needs rights on the keys below it.
  const canSelected = entries.some((one) => one.kind === "folder") ? canAnywhere : can;
  const maySelect = canSelected("s3:GetObject") || canSelected("s3:DeleteObject");
  const isDragging = useDrop(where, mayUpload);
  const next = load.data?.next;
  return (
    <Page
      title={bucket}
      about={<Summary bucket={bucket} />}
      actions={
        mayUpload && (
          <>
            <Button icon={FolderPlus} onClick={() => createFolder(where)}>
              New folder
            </Button>
            <Button icon={FolderUp} onClick={() => choose(where, "folder")}>
              Upload folder
            </Button>
            <Button kind="primary" icon={Upload} onClick={() => choose(where, "files")}>
              Upload files
            </Button>
          </>
        )
      }
    >
      <BucketTabs bucket={bucket} current="Objects" />
      <Path {...where} />
      {isDenied(load.error) && !filter && !withDeleted ? (
        <Unlisted {...where} mayUpload={mayUpload} />
      ) : (
        <div class="card">
          <div class="toolbar">
            <Filter
              label="Find by prefix"
              value={filter}
              onChange={(filter) => change({ filter })}
            />
            <div class="row">
              {chosen.length > 0 && (
                <Selection where={where} entries={chosen} onDeleted={() => setTicked([])} />
              )}
              {can("s3:ListBucketVersions") && (
                <Check label="Show deleted" onChange={(withDeleted) => change({ withDeleted })} />
              )}
              <IconButton icon={RefreshCw} label="Refresh" onClick={refresh} />
            </div>
          </div>
          <Permitted load={load} what="list this prefix">
            {() => {
              if (entries.length > 0)
                return (
                  <Table
                    label="Objects"
                    rows={entries}
                    name={(one) => one.key}
                    columns={[
                      ...(maySelect ? [ticks(entries, ticked, setTicked)] : []),
                      ...columns(where, can),
                    ]}
                  />
                );
              if (next || pages.length > 1)
                return <Empty icon={SearchX} title="Nothing on this page" />;
              if (filter)
                return (
                  <Empty icon={SearchX} title="No objects match this prefix">
                    Prefixes are case-sensitive.
                  </Empty>
                );
              return (
                <Empty icon={CloudUpload} title="Nothing here yet">
                  {mayUpload && "Drop files or folders anywhere on this page."}
                </Empty>
              );
            }}
          </Permitted>
          <footer>
            <span class="muted" role="status">
              Page {pages.length}
              {load.data && ` · ${count(entries.length, "entry", "entries")}`}
            </span>
            <div class="row tight">
              <IconButton
                icon={ChevronLeft}
                label="Previous page"
                disabled={pages.length === 1}
                onClick={() => change({ pages: pages.slice(0, -1) })}
              />
              <IconButton
                icon={ChevronRight}
                label="Next page"
                disabled={!next}
                onClick={() => change({ pages: [...pages, next!] })}
              />
            </div>
          </footer>
        </div>
      )}
      {isDragging && (
        <div class="drop">
          <Empty icon={CloudUpload} title={`Drop to upload to ${bucket}/${prefix}`} />
        </div>
      )}
      {key && (
        <Details
          key={key}
          place={{ bucket, key, versionId }}
          prefix={prefix}
          tab={query.get("tab") ?? "Preview"}
        />
      )}
    </Page>
  );
}

function ticks(
  entries: s3.Entry[],
  ticked: string[],
  setTicked: (keys: string[]) => void,
): Column<s3.Entry> {
  const box = (label: string, keys: string[]) => {
    const isTicked = keys.length > 0 && keys.every((key) => ticked.includes(key));
    const toggle = () =>
      setTicked(isTicked ? ticked.filter((key) => !keys.includes(key)) : [...ticked, ...keys]);
    return (
      <label class="check">
        <input type="checkbox" checked={isTicked} onChange={toggle} />
        <span class="unseen">{label}</span>
      </label>
    );
  };
  const all = entries.filter((one) => one.kind !== "marker").map((one) => one.key);
  return [
    box("Select all on this page", all),
    ({ key, kind }) => kind !== "marker" && box(`Select ${key}`, [key]),
    "tick",
  ];
}

function columns({ bucket, prefix }: Where, can: Can): Column<s3.Entry>[] {
  const name = ({ key, kind, storageClass }: s3.Entry) => {
    const Icon = kind === "folder" ? Folder : iconOf(key);
    const to =
      kind === "folder"
        ? { prefix: key }
        : { prefix, key, tab: kind === "marker" ? "Versions" : undefined };
    return (
      <span class="row">
        <a class={`name ${kind}`} href={href("buckets", { bucket, ...to })}>
          <Icon />
          <bdi>{key.slice(prefix.length) || key}</bdi>
        </a>
        {kind === "marker" && <Badge tone="warn">Deleted</Badge>}
        {isTier(storageClass) && <Badge>Tier {storageClass}</Badge>}
      </span>
    );
  };
  return [
    ["Name", name, "main"],
    ["Size", ({ kind, size }) => kind === "object" && bytes(size), "figure"],
    ["Modified", ({ modified }) => modified && moment(modified), "figure minor"],
    actions(
      ({ key, kind }) =>
        kind === "object" &&
        can("s3:GetObject") && (
          <span class="minor">
            <IconButton
              icon={Share2}
              label={`Share ${key}`}
              onClick={() => show(<Share place={{ bucket, key }} />)}
            />
            <a
              class="icon-button"
              href={s3.source({ bucket, key })}
              download=""
              aria-label={`Download ${key}`}
              title="Download"
            >
              <Download />
            </a>
          </span>
        ),
    ),
  ];
}
