// Exact text for numbers, times and bytes.

import { hex } from "../bytes";
import { CELL_CHARACTERS_MAX, type Cell } from "../sheet";

/** More than a cell holds, in UTF-8 or in hexadecimal. */
const CELL_BYTES = 4 * CELL_CHARACTERS_MAX;
/** The Gregorian calendar repeats every 400 years. */
const DAYS_IN_400_YEARS = 146_097;

const pad = (value: number | bigint, digits: number) => String(value).padStart(digits, "0");

export function decimal(unscaled: bigint, scale: number): string {
  if (unscaled < 0n) return `-${decimal(-unscaled, scale)}`;
  if (scale < 0 || scale > CELL_CHARACTERS_MAX) return `${unscaled}e${-scale}`;
  const digits = pad(unscaled, scale + 1);
  return scale === 0 ? digits : `${digits.slice(0, -scale)}.${digits.slice(-scale)}`;
}

export function double(value: number): string {
  if (Object.is(value, -0)) return "-0";
  // Written in full, such a number would end in zeros that are not its digits.
  return Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : String(value);
}

/** The fewest digits that identify the 32-bit value: 0.1, not 0.10000000149011612. */
export function float(value: number): string {
  if (value === 0 || !Number.isFinite(value)) return double(value);
  for (let digits = 1; ; digits++) {
    const short = Number(value.toPrecision(digits));
    if (Math.fround(short) !== value) continue;
    return Math.abs(short) > 2 ** 24 ? short.toExponential() : String(short);
  }
}

/** ISO 8601, also beyond the range of `Date`. */
export function date(days: number): string {
  const cycles = Math.floor(days / DAYS_IN_400_YEARS);
  const day = new Date((days - cycles * DAYS_IN_400_YEARS) * 86_400_000);
  const year = day.getUTCFullYear() + 400 * cycles;
  const sign = year < 0 ? "-" : year > 9999 ? "+" : "";
  return sign + pad(Math.abs(year), 4) + day.toISOString().slice(4, 10);
}

/** `digits` is the number of decimal places that the unit of `ticks` has. */
export function time(ticks: bigint, digits: number, isUtc: boolean): string {
  if (ticks < 0n) return `-${time(-ticks, digits, isUtc)}`;
  const perSecond = 10n ** BigInt(digits);
  const seconds = ticks / perSecond;
  const clock = [seconds / 3600n, (seconds / 60n) % 60n, seconds % 60n].map((part) => pad(part, 2));
  return `${clock.join(":")}.${pad(ticks % perSecond, digits)}${isUtc ? "Z" : ""}`;
}

export function timestamp(ticks: bigint, digits: number, isUtc: boolean): string {
  const perDay = 86_400n * 10n ** BigInt(digits);
  const inDay = ((ticks % perDay) + perDay) % perDay;
  return `${date(Number((ticks - inDay) / perDay))} ${time(inDay, digits, isUtc)}`;
}

export const uuid = (bytes: Uint8Array) =>
  hex(bytes).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");

export const hexadecimal = (bytes: Uint8Array) => `0x${hex(bytes.subarray(0, CELL_BYTES))}`;

export function string(bytes: Uint8Array): string | Cell {
  try {
    const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
    return decoder.decode(bytes.subarray(0, CELL_BYTES), { stream: bytes.length > CELL_BYTES });
  } catch {
    return { text: hexadecimal(bytes), mark: "not UTF-8" };
  }
}

/** Older writers store strings as plain binary, so printable UTF-8 is shown in quotes. */
export function binary(bytes: Uint8Array): string {
  const text = string(bytes);
  return typeof text === "string" && !/\p{C}/u.test(text)
    ? JSON.stringify(text)
    : hexadecimal(bytes);
}
