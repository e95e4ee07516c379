// A sheet as a table, in which nulls, truncated values and invisible characters are marked.

import { count, number } from "../format";
import { Table } from "../ui/table";
import { CELL_CHARACTERS_MAX, type Cell, type Sheet, shorten } from "./sheet";

const TYPE_CHARACTERS_MAX = 60;

/** Outer spaces, and characters that have no glyph or that reorder their neighbours. */
const INVISIBLE =
  /(^\p{Zs}+|\p{Zs}+$|[\p{Cc}\p{Cs}\p{Zl}\p{Zp}\p{Bidi_Control}\xad\u200b\u2060\ufeff])/u;
const ESCAPES: Record<string, string> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

function invisible(part: string) {
  if (/\p{Zs}/u.test(part)) return <span class="spaces">{part}</span>;
  const code = part.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0");
  return <i class="remark">{ESCAPES[part] ?? `U+${code}`}</i>;
}

const value = ({ text, mark }: Cell) => (
  <div class="value">
    {text.split(INVISIBLE).map((part, at) => (at % 2 ? invisible(part) : part))}
    {mark && <i class="remark">{mark}</i>}
  </div>
);

function extent(shown: number, total: number | undefined, noun: string) {
  if (total === undefined) return `first ${count(shown, noun)}`;
  return shown === total ? count(total, noun) : `first ${number(shown)} of ${count(total, noun)}`;
}

export const Rows = ({ columns, rows, totalColumns, totalRows }: Sheet) => (
  <>
    <p class="muted">
      {extent(columns.length, totalColumns, "column")} · {extent(rows.length, totalRows, "row")}
    </p>
    <div class="card sheet">
      <Table
        label="Rows"
        rows={rows}
        columns={columns.map(({ name, type }, at) => [
          <>
            {value({ text: shorten(name, CELL_CHARACTERS_MAX), mark: name ? "" : "no name" })}
            <small class="mono" title={type.length > TYPE_CHARACTERS_MAX ? type : undefined}>
              {shorten(type, TYPE_CHARACTERS_MAX)}
            </small>
          </>,
          (row: Cell[]) => value(row[at]),
        ])}
      />
    </div>
  </>
);
