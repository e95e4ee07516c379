// What the readers return: the start of a table or of a text, and the limits that they share.

export const ROWS_MAX = 100;
export const COLUMNS_MAX = 500;
export const CELL_CHARACTERS_MAX = 500;
export const TEXT_BYTES_MAX = 256 << 10;

export interface Cell {
  text: string;
  /** A remark such as "null" or "truncated". It is styled so that it cannot be mistaken for data. */
  mark?: string;
}

export interface Sheet {
  columns: { name: string; type: string }[];
  rows: Cell[][];
  totalColumns: number;
  /** Rows in the whole object, if that is known. */
  totalRows?: number;
}

/** With neither a sheet nor a text, there is no preview and the notes say why. */
export interface Content {
  sheet?: Sheet;
  text?: string;
  isTruncated?: boolean;
  notes: string[];
}

export interface Source {
  name: string;
  size: number;
  contentType: string;
  contentEncoding: string;
  /** Reads the bytes from `from` up to before `to`. */
  range(from: number, to: number): Promise<ArrayBuffer>;
}

export const NULL: Cell = { text: "", mark: "null" };
export const MISSING: Cell = { text: "", mark: "missing" };

/** Ends with an ellipsis if it is too long. A surrogate pair is never split. */
export const shorten = (text: string, length: number) =>
  text.length > length ? `${text.slice(0, length).replace(/[\ud800-\udbff]$/, "")}…` : text;

export const cell = (text: string): Cell =>
  text.length > CELL_CHARACTERS_MAX
    ? { text: shorten(text, CELL_CHARACTERS_MAX), mark: "truncated" }
    : { text };
