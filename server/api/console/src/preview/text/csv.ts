// CSV and TSV as a table. The dialect is detected, and fields are never converted. A file that is
// valid in no dialect is left to be shown as text.

import {
  CELL_CHARACTERS_MAX,
  COLUMNS_MAX,
  type Content,
  MISSING,
  ROWS_MAX,
  cell,
  shorten,
} from "../sheet";

const DELIMITERS = [",", "\t", ";", "|"];
const TITLE_LINES_MAX = 20;

/** The inside of a quoted field: by RFC 4180, and as Spark and MySQL write it. */
const QUOTINGS = [
  { inside: `[^"]*(?:""[^"]*)*`, escape: /"(")/g },
  { inside: String.raw`[^"\\]*(?:\\[^][^"\\]*)*`, escape: /\\(["\\])/g },
];

const NUMBER = /^[-+]?\d+(\.\d*)?(e[-+]?\d+)?$/i;
const TYPES: [string, RegExp][] = [
  ["integer", /^[-+]?\d+$/],
  ["number", NUMBER],
  ["boolean", /^(true|false)$/i],
  ["date", /^\d{4}-\d\d-\d\d$/],
  ["timestamp", /^\d{4}-\d\d-\d\d[T ]\d\d:\d\d/],
];

interface Parsed {
  /** A blank line has no fields. */
  records: string[][];
  /** The offset of a field with invalid quotes, where parsing stopped. */
  invalidAt?: number;
}

function parseQuoted(
  text: string,
  isTruncated: boolean,
  delimiter: string,
  { inside, escape }: (typeof QUOTINGS)[0],
): Parsed {
  const field = new RegExp(
    `(?: *"(${inside})" *|(?! *")([^${delimiter}\r\n]*))([${delimiter}]|\r*\n|\r|$)`,
    "y",
  );
  const records: string[][] = [];
  let record: string[] = [];
  while (field.lastIndex < text.length || record.length > 0) {
    const at = field.lastIndex;
    const found = field.exec(text);
    if (!found) {
      const continues = isTruncated && new RegExp(`^ *"${inside}\\\\?$`).test(text.slice(at));
      return { records, invalidAt: continues ? undefined : at };
    }
    const [, quoted, plain, end] = found;
    record.push(quoted?.replace(escape, "$1") ?? plain);
    if (end && end === delimiter) continue;
    if (end || !isTruncated) records.push(record.length === 1 && plain === "" ? [] : record);
    record = [];
  }
  return { records };
}

function parse(text: string, isTruncated: boolean, delimiter: string): Parsed {
  const standard = parseQuoted(text, isTruncated, delimiter, QUOTINGS[0]);
  if (standard.invalidAt === undefined) return standard;
  const escaped = parseQuoted(text, isTruncated, delimiter, QUOTINGS[1]);
  if (escaped.invalidAt === undefined) return escaped;
  if (delimiter !== "\t") return standard;
  // In many TSV files a quote is an ordinary character.
  const lines = text.split(/\r\n?|\n/).slice(0, isTruncated ? -1 : undefined);
  return { records: lines.map((line) => (line ? line.split("\t") : [])) };
}

/** Skips titles: lines with only one value above a line that can be a header. */
function findHeader(records: string[][]): number {
  const first = records.findIndex((record) => record.length > 0);
  const wide = records.findIndex((record) => record.slice(1).some(Boolean));
  if (wide <= first || wide - first > TITLE_LINES_MAX) return first;
  // A title that a spreadsheet padded looks like unnamed columns, unless an empty row follows it.
  if (records[wide - 1].length > 1 && records[wide - 1][0]) return first;
  const [names, ...rows] = records.slice(wide).filter((record) => record.length > 0);
  const fitting = rows.filter((row) => row.length === names.length).length;
  const areNames = names.every((name) => !NUMBER.test(name) && !name.startsWith(" "));
  return areNames && fitting > rows.length / 2 ? wide : first;
}

/** Prefers the delimiter that gives the most records the width of the header, then the widest. */
function detect(text: string, isTruncated: boolean, delimiters: string[]) {
  const candidate = (delimiter: string) => {
    const parsed = parse(text, isTruncated, delimiter);
    const header = findHeader(parsed.records);
    const width = parsed.records[header]?.length ?? 0;
    const fitting = parsed.records.filter((record) => record.length === width).length;
    return { ...parsed, delimiter, header, width, fitting };
  };
  const candidates = delimiters.map(candidate).filter(({ width }) => width > 1);
  // Commas are common within fields, but tabs are not.
  if (candidates[0]?.delimiter === "\t" && candidates[0].header === 0) return candidates[0];
  candidates.sort((one, other) => other.fitting - one.fitting || other.width - one.width);
  return candidates[0] ?? candidate("");
}

function typeOf(values: string[]): string {
  const found = TYPES.find(
    ([, form]) => values.length > 0 && values.every((value) => form.test(value)),
  );
  return found?.[0] ?? "text";
}

/** `expected` is the delimiter that the object's name or type suggests. */
export function readCsv(source: string, isTruncated: boolean, expected: string): Content {
  // Excel's way to name the delimiter. The line break stays, so that line numbers are right.
  const [directive = "", declared] = /^sep=([,;|\t])(?=[\r\n])/.exec(source) ?? [];
  const text = source.slice(directive.length);
  const delimiters = declared ? [declared] : [...new Set([expected, ...DELIMITERS])];
  const { records, invalidAt, header, width } = detect(text, isTruncated, delimiters);
  if (invalidAt !== undefined) {
    const line = text.slice(0, invalidAt).split(/\r\n?|\n/).length;
    return { notes: [`Shown as text: a field on line ${line} has unbalanced quotes.`] };
  }
  // In a table with one column, a blank line is an empty value.
  const all = records.slice(header + 1).flatMap((record) => {
    if (width === 1) return [[record[0] ?? ""]];
    return record.length > 1 || record[0]?.trim() ? [record] : [];
  });
  if (width === 0 || (isTruncated && all.length === 0)) return { notes: [] };

  const shown = all.slice(0, ROWS_MAX);
  const totalColumns = Math.max(width, ...shown.map((record) => record.length));
  const columns = Array.from({ length: Math.min(totalColumns, COLUMNS_MAX) }, (_, at) => ({
    name: records[header][at] ?? "",
    type: typeOf(shown.map((record) => record[at]).filter(Boolean)),
  }));
  const rows = shown.map((record) =>
    columns.map((_, at) => (at < record.length ? cell(record[at]) : MISSING)),
  );

  const notes = [];
  const titles = records
    .slice(0, header)
    .map((record) => record[0])
    .filter(Boolean);
  if (titles.length > 0)
    notes.push(`Above the header: ${shorten(titles.join(" / "), CELL_CHARACTERS_MAX)}`);
  const ragged = shown.findIndex((record) => record.length !== width);
  if (ragged >= 0) {
    notes.push(
      `The header has ${width} fields, but row ${ragged + 1} has ${shown[ragged].length}. ` +
        "Values in such rows may belong to other columns.",
    );
  }
  const totalRows = isTruncated ? undefined : all.length;
  return { sheet: { columns, rows, totalColumns, totalRows }, notes };
}
