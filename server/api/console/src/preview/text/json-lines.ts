// JSON Lines as a table. Values are copied from the source text, because parsing would round numbers
// and drop repeated keys.

import { COLUMNS_MAX, type Content, MISSING, NULL, ROWS_MAX, cell } from "../sheet";

const STRING_OR_PUNCTUATION = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]/g;
const TYPES: Record<string, string> = {
  '"': "string",
  "{": "object",
  "[": "array",
  t: "boolean",
  f: "boolean",
};

function isObject(line: string): boolean {
  try {
    // Python writes NaN and Infinity, which JSON lacks.
    JSON.parse(line.replace(/\b(NaN|Infinity)\b/g, "0"));
    return line.startsWith("{");
  } catch {
    return false;
  }
}

/** The keys of a valid object, each with the source text of its value. */
function* members(line: string): Generator<[string, string]> {
  let [depth, from] = [0, 1];
  let key: string | undefined;
  for (const { 0: token, index } of line.matchAll(STRING_OR_PUNCTUATION)) {
    if (depth === 1 && ":,}".includes(token)) {
      const source = line.slice(from, index).trim();
      from = index + 1;
      if (token === ":") key = JSON.parse(source);
      else if (key !== undefined) yield [key, source];
    }
    if ("{[".includes(token)) depth++;
    if ("}]".includes(token)) depth--;
  }
}

/** A key that is repeated within a line gets a column for each occurrence. */
function toColumns(lines: string[]) {
  const columns = new Map<string, { name: string; values: string[] }>();
  lines.forEach((line, row) => {
    const occurrences = new Map<string, number>();
    for (const [name, source] of members(line)) {
      occurrences.set(name, (occurrences.get(name) ?? 0) + 1);
      const id = `${occurrences.get(name)} ${name}`;
      if (!columns.has(id)) columns.set(id, { name, values: [] });
      columns.get(id)!.values[row] = source;
    }
  });
  return [...columns.values()];
}

function typeOf(values: string[]): string {
  const types = values
    .filter((value) => value !== "null")
    .map((value) => TYPES[value[0]] ?? "number");
  return [...new Set(types)].join(" or ") || "null";
}

function toCell(source: string | undefined, type: string) {
  if (source === undefined) return MISSING;
  if (source === "null") return NULL;
  // In a column of mixed types, the quotes distinguish "1" from 1.
  return cell(type === "string" ? JSON.parse(source) : source);
}

export function readJsonLines(text: string, isTruncated: boolean): Content {
  const lines = text.split(/\r\n?|\n/).map((line) => line.trim());
  if (isTruncated) lines.pop();
  const invalid = lines.findIndex((line) => line && !isObject(line));
  if (invalid >= 0) return { notes: [`Shown as text: line ${invalid + 1} is not a JSON object.`] };
  const records = lines.filter(Boolean);
  const shown = records.slice(0, ROWS_MAX);
  const all = toColumns(shown);
  if (all.length === 0) return { notes: [] };
  const columns = all
    .slice(0, COLUMNS_MAX)
    .map(({ name, values }) => ({ name, type: typeOf(values) }));
  const rows = shown.map((_, row) =>
    columns.map(({ type }, at) => toCell(all[at].values[row], type)),
  );
  const totalRows = isTruncated ? undefined : records.length;
  return { sheet: { columns, rows, totalColumns: all.length, totalRows }, notes: [] };
}
