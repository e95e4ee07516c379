// Pages through a list that the server returns in batches, some of which may be empty.

import { useEffect, useState } from "preact/hooks";
import { Button, type Children, Problem } from "../../ui/parts";

const PAGE_ROWS = 100;

export interface Batch<T> {
  items: T[];
  /** The marker of the next batch. Empty at the end. */
  next: string | null;
  scanned?: number;
}

/** Requests batches only until the current page is full. Change its `key` to start over. */
export function Scan<T>(props: {
  load: (marker: string) => Promise<Batch<T>>;
  status: (found: number, scanned: number, isComplete: boolean) => string;
  children: (rows: T[]) => Children;
}) {
  const [scan, setScan] = useState({ items: [] as T[], marker: "", scanned: 0, isComplete: false });
  const [start, setStart] = useState(0);
  const [halt, setHalt] = useState<{ error?: Error }>();
  const hasNext = scan.items.length > start + PAGE_ROWS;
  const wantsMore = !scan.isComplete && !hasNext;
  useEffect(() => {
    if (!wantsMore || halt) return;
    let isWanted = true;
    props.load(scan.marker).then(
      ({ items, next, scanned = 0 }) =>
        isWanted &&
        setScan({
          items: [...scan.items, ...items],
          marker: next ?? "",
          scanned: scan.scanned + scanned,
          isComplete: !next,
        }),
      (error) => isWanted && setHalt({ error }),
    );
    return () => void (isWanted = false);
  }, [scan, wantsMore, halt]);
  return (
    <>
      <div class="toolbar">
        <span role="status">{props.status(scan.items.length, scan.scanned, scan.isComplete)}</span>
        <div class="row tight">
          {wantsMore && (
            <Button onClick={() => setHalt(halt ? undefined : {})}>
              {halt ? "Continue" : "Stop"}
            </Button>
          )}
          {scan.items.length > PAGE_ROWS && (
            <>
              <Button disabled={start === 0} onClick={() => setStart(start - PAGE_ROWS)}>
                Previous
              </Button>
              <span class="muted" role="status">
                Page {start / PAGE_ROWS + 1}
              </span>
              <Button disabled={!hasNext} onClick={() => setStart(start + PAGE_ROWS)}>
                Next
              </Button>
            </>
          )}
        </div>
      </div>
      <Problem error={halt?.error} />
      {scan.items.length > 0 && props.children(scan.items.slice(start, start + PAGE_ROWS))}
    </>
  );
}
