// The beginning of a table, and how it is read from CSV.

export const ROWS_MAX = 100;
const COLUMNS_MAX = 500;

export interface Sheet {
  columns: { name: string; type: string }[];
  rows: string[][];
  /** Rows in the whole object, where that is known. */
  total?: number;
  /** Why there is a schema and no rows. */
  hindrance?: string;
}

const TYPES: [string, RegExp][] = [
  ["integer", /^[-+]?\d+$/],
  ["number", /^[-+]?\d+(\.\d*)?(e[-+]?\d+)?$/i],
  ["boolean", /^(true|false)$/i],
  ["date", /^\d{4}-\d\d-\d\d/],
];

/** By RFC 4180, with the separator that the first line has most of. Types are guessed. */
export function readCsv(text: string, isCut: boolean): Sheet {
  const first = text.split("\n", 1)[0].replace(/"[^"]*"/g, "");
  const [separator] = [",", "\t", ";", "|"].sort(
    (one, other) => first.split(other).length - first.split(one).length,
  );
  const field = new RegExp(
    `(?:"((?:[^"]|"")*)"|([^${separator}\r\n]*))([${separator}]|\r\n?|\n|$)`,
    "gy",
  );
  const lines: string[][] = [];
  let line: string[] = [];
  for (const [, quoted, plain, end] of text.matchAll(field)) {
    line.push(quoted?.replaceAll('""', '"') ?? plain);
    if (end === separator) continue;
    if ((end || !isCut) && (line.length > 1 || line[0])) lines.push(line);
    line = [];
  }
  const [names = [], ...rows] = lines;
  const columns = names.slice(0, COLUMNS_MAX).map((name, at) => {
    const values = rows.map((row) => row[at]).filter(Boolean);
    const found = TYPES.find(
      ([, form]) => values.length > 0 && values.every((value) => form.test(value)),
    );
    return { name, type: found?.[0] ?? "text" };
  });
  return { columns, rows: rows.slice(0, ROWS_MAX), total: isCut ? undefined : rows.length };
}
