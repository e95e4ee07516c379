// Numbers and times as people read them.

export const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

export const number = (value: number) =>
  value.toLocaleString("en", { maximumFractionDigits: value < 100 ? 1 : 0 });

export function bytes(value: number): string {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), UNITS.length - 1);
  return `${number(value / 1024 ** power)} ${UNITS[power]}`;
}

export const count = (value: number, one: string, many = `${one}s`) =>
  `${number(value)} ${value === 1 ? one : many}`;

export function duration(seconds: number): string {
  const [minutes, hours, days] = [60, 3600, 86400].map((unit) => Math.floor(seconds / unit));
  if (days > 0) return `${days} d ${hours % 24} h`;
  if (hours > 0) return `${hours} h ${minutes % 60} min`;
  return minutes > 0 ? `${minutes} min` : `${Math.ceil(seconds)} s`;
}

/** Formats take long to make, and a table needs one for each row. */
function formatter(options: Intl.DateTimeFormatOptions) {
  let format: Intl.DateTimeFormat;
  return (at: string | number) =>
    (format ??= new Intl.DateTimeFormat(undefined, options)).format(new Date(at));
}

export const moment = formatter({ dateStyle: "medium", timeStyle: "short" });
export const exactMoment = formatter({ dateStyle: "medium", timeStyle: "medium" });
export const clock = formatter({ timeStyle: "medium", hourCycle: "h23" });

export const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);
export const fileName = (key: string) => key.slice(key.lastIndexOf("/") + 1) || key;

/** JSON with short lists of texts on one line. No text in JSON holds a line break. */
export const indented = (document: unknown) =>
  JSON.stringify(document, null, 2).replace(/\[\n(?: *".*",?\n)+ *\]/g, (list) => {
    const line = list.replace(/,\n */g, ", ").replace(/\n */g, "");
    return line.length <= 64 ? line : list;
  });
