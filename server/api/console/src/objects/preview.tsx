// What an object holds. Text and tables are read by ranges and shown as text; images, sound and
// video are attachments in elements that run nothing; a PDF is drawn page by page.

import { File, FileAudio, FileImage, FileSpreadsheet, FileText, FileVideo } from "lucide-preact";
import { useState } from "preact/hooks";
import * as s3 from "../api/s3";
import { fileName } from "../format";
import { isParquet, readContent } from "../preview/read";
import { Rows } from "../preview/rows";
import type { Source } from "../preview/sheet";
import { useLoad } from "../state";
import { Code, Empty, Loaded } from "../ui/parts";
import { Pdf } from "./paper";

const KINDS = [
  ["image", FileImage, /\.(png|jpe?g|gif|webp|avif|bmp|ico|svg)$/i, /^image\//],
  ["video", FileVideo, /\.(mp4|m4v|webm|mov|mkv|ogv)$/i, /^video\//],
  ["audio", FileAudio, /\.(mp3|m4a|wav|flac|ogg|opus)$/i, /^audio\//],
  ["pdf", FileText, /\.pdf$/i, /^application\/pdf/],
  ["table", FileSpreadsheet, /\.(parquet|pq|[ct]sv|jsonl|ndjson)(\.(gz|zstd?))?$/i, /parquet|csv/],
  ["text", FileText, /\.(txt|md|log|json|ya?ml|xml|html?)$/i, /^text\//],
] as const;

const kindOf = (key: string, type = "") =>
  KINDS.find(([, , ending]) => ending.test(key)) ?? KINDS.find(([, , , types]) => types.test(type));
export const iconOf = (key: string) => kindOf(key)?.[1] ?? File;

type Of = { place: s3.ObjectPlace; head: s3.Head };

const sourceOf = ({ place, head }: Of): Source => ({
  name: fileName(place.key),
  size: head.size,
  contentType: head.type,
  contentEncoding: new Map(head.kept).get("x-stored-content-encoding") ?? "",
  range: (from, to) => s3.range(place, head, from, to),
});

export function Preview({ place, head }: Of) {
  const [hasFailed, setFailed] = useState(false);
  if (head.size === 0) return <Empty icon={File} title="This object is empty" />;
  if (hasFailed) return <Data place={place} head={head} />;
  const name = fileName(place.key);
  const isSvg = /\.svg$/i.test(name) || head.type.startsWith("image/svg");
  // A page keeps the images that it has shown, by their address.
  const src = `${s3.source(place, isSvg ? "svg" : undefined)}&etag=${encodeURIComponent(head.etag)}`;
  const media = { class: "preview", src, onError: () => setFailed(true) };
  const kind = kindOf(name, head.type)?.[0];
  switch (kind) {
    case "image":
      return <img {...media} alt={`Preview of ${name}`} />;
    case "video":
      return <video {...media} controls preload="metadata" aria-label={name} />;
    case "audio":
      return <audio {...media} controls preload="metadata" aria-label={name} />;
    case "pdf":
      return <PdfUnlessParquet place={place} head={head} />;
    default:
      return <Data place={place} head={head} />;
  }
}

function PdfUnlessParquet(object: Of) {
  const load = useLoad(() => isParquet(sourceOf(object)));
  return (
    <Loaded load={load}>
      {(isTable) => (isTable ? <Data {...object} /> : <Pdf {...object} />)}
    </Loaded>
  );
}

function Data(object: Of) {
  const load = useLoad(() => readContent(sourceOf(object)));
  return (
    <Loaded load={load}>
      {({ sheet, text, isTruncated, notes }) =>
        !sheet && text === undefined ? (
          <Empty icon={File} title="No preview">
            {[...notes, "Download the object to open it."].join(" ")}
          </Empty>
        ) : (
          <>
            {notes.map((note) => (
              <p class="note warn">{note}</p>
            ))}
            {isTruncated && <p class="muted">Only the start of this object is shown.</p>}
            {sheet ? (
              <Rows {...sheet} />
            ) : (
              <Code label="Content">{isTruncated ? `${text}…` : text!}</Code>
            )}
          </>
        )
      }
    </Loaded>
  );
}
