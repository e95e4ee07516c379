// What is done to several objects and folders at once.

import { Download, Trash2 } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { address } from "../api/http";
import { type Can, permissions } from "../api/permissions";
import * as s3 from "../api/s3";
import { readToken } from "../api/session";
import { count, fileName } from "../format";
import { useLoad } from "../state";
import { FormDialog, attempt, say, show } from "../ui/dialog";
import { Button } from "../ui/parts";
import { DeleteEffect } from "./deletion";
import type { Where } from "./files";

/** What the server takes for one archive. */
const ARCHIVE_KEYS_MAX = 50_000;
const ARCHIVE_FORM_BYTES_MAX = 8 << 20;

/** Offers the actions that are allowed on every selected entry. */
export function Selection({
  where,
  entries,
  onDeleted,
}: {
  where: Where;
  entries: s3.Entry[];
  onDeleted: () => void;
}) {
  const { bucket } = where;
  const [cache] = useState(new Map<string, Can>());
  const missing = entries.filter(({ key }) => !cache.has(key));
  const lookUp = async ({ key, kind }: s3.Entry) =>
    cache.set(
      key,
      await permissions(kind === "folder" ? { bucket, prefix: key } : { bucket, key }),
    );
  useLoad(() => Promise.all(missing.map(lookUp)), entries);
  const known = entries.flatMap(({ key }) => cache.get(key) ?? []);
  const can: Can = (action) => known.length > 0 && known.every((allows) => allows(action));
  return (
    <>
      <span class="muted">{entries.length} selected</span>
      {can("s3:GetObject") && (
        <Button
          icon={Download}
          onClick={() => attempt("Nothing was downloaded", () => download(where, entries))}
        >
          Download as zip
        </Button>
      )}
      {can("s3:DeleteObject") && (
        <Button
          icon={Trash2}
          kind="danger"
          onClick={() => show(<Deletion bucket={bucket} entries={entries} onDone={onDeleted} />)}
        >
          Delete
        </Button>
      )}
    </>
  );
}

/** By a form, whose answer the browser writes to a file as it comes. */
async function download({ bucket, prefix }: Where, entries: s3.Entry[]) {
  const tooMany = new Error(
    "There are too many objects for one zip. Select fewer, or use mc mirror.",
  );
  const names: string[] = [];
  say("Preparing the zip…");
  for await (const keys of s3.keysOf(bucket, entries)) {
    names.push(...keys.filter((key) => !key.endsWith("/")).map((key) => key.slice(prefix.length)));
    if (names.length > ARCHIVE_KEYS_MAX) throw tooMany;
  }
  if (names.length === 0) throw new Error("The selection contains no objects.");
  const wanted = JSON.stringify({ bucket, prefix, names });
  if (String(new URLSearchParams({ wanted })).length > ARCHIVE_FORM_BYTES_MAX) throw tooMany;
  const name =
    fileName((entries.length === 1 ? entries[0].key : prefix).replace(/\/$/, "")) || bucket;
  const action = address("archive", { name: `${name}.zip`, token: readToken() });
  await post(action, wanted);
}

/** Never succeeds: a download is the browser's from its first byte. A frame that loads has got none. */
function post(action: string, wanted: string): Promise<never> {
  const target = `archive-${Date.now()}`;
  const frame = Object.assign(document.createElement("iframe"), { name: target, hidden: true });
  const form = Object.assign(document.createElement("form"), { method: "post", action, target });
  form.append(Object.assign(document.createElement("input"), { name: "wanted", value: wanted }));
  document.body.append(frame, form);
  form.submit();
  form.remove();
  return new Promise((_, reject) => {
    frame.onload = () => {
      if (frame.contentDocument?.URL === "about:blank") return;
      frame.remove();
      reject(new Error("An object was deleted, access to it was denied, or the node is busy."));
    };
  });
}

/** Closing the dialog stops it after the page of keys that it is at. */
function Deletion({
  bucket,
  entries,
  onDone,
}: {
  bucket: string;
  entries: s3.Entry[];
  onDone: () => void;
}) {
  const [deleted, setDeleted] = useState(0);
  const [closing] = useState(new AbortController());
  useEffect(() => () => closing.abort(), []);
  const remove = async () => {
    for await (const keys of s3.keysOf(bucket, entries)) {
      closing.signal.throwIfAborted();
      await s3.removeKeys(bucket, keys);
      setDeleted((before) => before + keys.length);
    }
    onDone();
  };
  const what = entries.length === 1 ? entries[0].key : `${entries.length} entries`;
  return (
    <FormDialog
      title={`Delete ${what}?`}
      verb="Delete"
      done={`Deleted ${what}`}
      isDangerous
      onSubmit={remove}
    >
      {entries.some((one) => one.kind === "folder") && (
        <p>Folders are deleted with everything in them.</p>
      )}
      <DeleteEffect place={{ bucket }} />
      {deleted > 0 && (
        <p class="muted" role="status">
          {count(deleted, "object")} deleted so far.
        </p>
      )}
    </FormDialog>
  );
}
