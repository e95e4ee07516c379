// The preview of a PDF: a page at a time, and on request all of it in the browser's own viewer.

import { ChevronLeft, ChevronRight } from "lucide-preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import * as s3 from "../api/s3";
import { fileName } from "../format";
import { useLoad } from "../state";
import { Button, IconButton, Loaded } from "../ui/parts";

const WHOLE_BYTES_MAX = 64 << 20;

type Of = { place: s3.ObjectPlace; head: s3.Head };

export function Pdf(of: Of) {
  const [isWhole, setWhole] = useState(false);
  return isWhole ? <Whole {...of} /> : <Pages {...of} onWhole={() => setWhole(true)} />;
}

function Pages({ place, head, onWhole }: Of & { onWhole: () => void }) {
  const [page, setPage] = useState(1);
  const [closing] = useState(new AbortController());
  useEffect(() => () => closing.abort(), []);
  const paper = useMemo(async () => {
    const { openPdf } = await import("./pdf.js");
    return openPdf(head.size, (from, to) => s3.range(place, head, from, to), closing.signal);
  }, []);
  const pages = useLoad(() => paper).data?.pages;
  const drawn = useLoad(async () => (await paper).draw(page), [page]);
  return (
    <>
      <div class="row apart">
        {pages && (
          <div class="row pager">
            <IconButton
              icon={ChevronLeft}
              label="Previous page"
              disabled={page === 1}
              onClick={() => setPage(page - 1)}
            />
            <input
              type="number"
              aria-label="Page"
              min={1}
              max={pages}
              required
              value={page}
              onInput={({ currentTarget: field }) =>
                field.validity.valid && setPage(field.valueAsNumber)
              }
            />
            <span class="muted">of {pages}</span>
            <IconButton
              icon={ChevronRight}
              label="Next page"
              disabled={page === pages}
              onClick={() => setPage(page + 1)}
            />
          </div>
        )}
        {navigator.pdfViewerEnabled && head.size <= WHOLE_BYTES_MAX && (
          <Button onClick={onWhole}>Open in viewer</Button>
        )}
      </div>
      <Loaded load={drawn}>
        {(canvas) => (
          <div
            class="paper"
            role="group"
            aria-label={`Page ${page}`}
            tabIndex={0}
            ref={(frame) => frame?.replaceChildren(canvas)}
          />
        )}
      </Loaded>
    </>
  );
}

/** From memory: a PDF can read its own address, and that of an object holds the page's token. */
function Whole({ place, head }: Of) {
  const load = useLoad(async () => {
    const content = await s3.range(place, head, 0, head.size);
    return URL.createObjectURL(new Blob([content], { type: "application/pdf" }));
  });
  useEffect(() => () => URL.revokeObjectURL(load.data ?? ""), [load.data]);
  return (
    <Loaded load={load}>
      {(url) => (
        <iframe class="preview" title={fileName(place.key)} src={`${url}#navpanes=0&view=FitH`} />
      )}
    </Loaded>
  );
}
