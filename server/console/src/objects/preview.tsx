// What an object holds. Text and tables are read by ranges and shown as text; images, sound and
// video are attachments in elements that run nothing; a PDF is drawn page by page.

import { File, FileAudio, FileImage, FileSpreadsheet, FileText, FileVideo } from "lucide-preact";
import { useState } from "preact/hooks";
import * as s3 from "../api/s3";
import { bytes, count, fileName } from "../format";
import { useLoad } from "../state";
import { Code, Empty, Loaded } from "../ui/parts";
import { Table } from "../ui/table";
import { Pdf } from "./paper";
import { type Sheet, readCsv } from "./sheet";

const TEXT_BYTES = 256 << 10;

const KINDS = [
  ["image", FileImage, /\.(png|jpe?g|gif|webp|avif|bmp|ico|svg)$/i, /^image\//],
  ["video", FileVideo, /\.(mp4|m4v|webm|mov|mkv|ogv)$/i, /^video\//],
  ["audio", FileAudio, /\.(mp3|m4a|wav|flac|ogg|opus)$/i, /^audio\//],
  ["pdf", FileText, /\.pdf$/i, /^application\/pdf/],
  ["parquet", FileSpreadsheet, /\.(parquet|pq)$/i, /parquet/],
  ["csv", FileSpreadsheet, /\.[ct]sv$/i, /^text\/(csv|tab-separated)/],
  ["text", FileText, /\.(txt|md|log|json|ya?ml|xml|html?)$/i, /^text\//],
] as const;

const kindOf = (key: string, type = "") =>
  KINDS.find(([, , ending]) => ending.test(key)) ?? KINDS.find(([, , , types]) => types.test(type));
export const iconOf = (key: string) => kindOf(key)?.[1] ?? File;

type Of = { place: s3.ObjectPlace; head: s3.Head };

const None = () => (
  <Empty icon={File} title="No preview">
    Download the object to open it.
  </Empty>
);

export function Preview({ place, head }: Of) {
  const [hasFailed, setFailed] = useState(false);
  if (head.size === 0) return <Empty icon={File} title="This object is empty" />;
  if (hasFailed) return <None />;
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
      return <Pdf place={place} head={head} />;
    case "parquet":
      return <Parquet place={place} head={head} />;
    default:
      return <Text place={place} head={head} isTable={kind === "csv"} />;
  }
}

function Text({ place, head, isTable }: Of & { isTable: boolean }) {
  const isCut = head.size > TEXT_BYTES;
  const load = useLoad(async () =>
    new TextDecoder().decode(await s3.range(place, head, 0, TEXT_BYTES), { stream: isCut }),
  );
  return (
    <Loaded load={load}>
      {(text) => {
        if (text.includes("\0")) return <None />;
        if (isTable) return <Rows sheet={readCsv(text, isCut)} />;
        return (
          <>
            {isCut && <p class="muted">The first {bytes(TEXT_BYTES)}.</p>}
            <Code label="Content">{text}</Code>
          </>
        );
      }}
    </Loaded>
  );
}

function Parquet({ place, head }: Of) {
  const load = useLoad(async () => {
    const { readParquet } = await import("./parquet.js");
    return readParquet(head.size, (from, to) => s3.range(place, head, from, to));
  });
  return <Loaded load={load}>{(sheet) => <Rows sheet={sheet} />}</Loaded>;
}

function Rows({ sheet: { columns, rows, total, hindrance } }: { sheet: Sheet }) {
  const shown =
    total === rows.length
      ? count(total, "row")
      : `first ${rows.length} ${total ? `of ${count(total, "row")}` : "rows"}`;
  return (
    <>
      <p class="muted">
        {count(columns.length, "column")} · {shown}
      </p>
      <div class="card sheet">
        <Table
          label="Rows"
          rows={rows}
          columns={columns.map(({ name, type }, at) => [
            <>
              {name}
              <small class="mono">{type}</small>
            </>,
            (row: string[]) => row[at],
          ])}
        />
      </div>
      {hindrance && <p class="note warn">The rows cannot be shown: {hindrance}</p>}
    </>
  );
}
