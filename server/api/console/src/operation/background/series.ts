// Recent samples of a polled report, and the rates and time left that follow from them.

import { useRef } from "preact/hooks";
import { type Load, useLoad } from "../../state";

const WINDOW_MS = 30_000;

/** The latest sample comes first. */
export type Series<T> = { atMs: number; value: T }[];

export const latest = <T>(series: Series<T>) => series[0].value;

export function useSeries<T>(load: () => Promise<T>, everyMs = 3000): Load<Series<T>> {
  const kept = useRef<Series<T>>([]);
  const sample = async () => {
    const [value, atMs] = [await load(), performance.now()];
    const recent = kept.current.filter((one, index) => index === 0 || atMs - one.atMs < WINDOW_MS);
    return (kept.current = [{ atMs, value }, ...recent]);
  };
  return useLoad(sample, [], everyMs);
}

/** The series of one part of a report, since the last sample that lacks it. */
export function part<T, P>(series: Series<T>, read: (value: T) => P | null | undefined): Series<P> {
  const parts: Series<P> = [];
  for (const { atMs, value: whole } of series) {
    const value = read(whole);
    if (value === undefined || value === null) break;
    parts.push({ atMs, value });
  }
  return parts;
}

/** A counter's increase per second since it last restarted. Undefined until there are two samples. */
export function rate(counter: Series<number>): number | undefined {
  const start = counter.find(({ value }, index) => !(counter[index + 1]?.value <= value));
  if (!start || start.atMs >= counter[0].atMs) return undefined;
  return (1000 * (latest(counter) - start.value)) / (counter[0].atMs - start.atMs);
}

/**
 * Seconds until a queue is empty, at the pace at which it has shrunk since its peak. That allows for
 * new work. Infinity if it has not shrunk, and undefined until there are two samples.
 */
export function secondsLeft(queue: Series<number>): number | undefined {
  if (queue[0]?.value === 0) return 0;
  if (queue.length < 2) return undefined;
  const peak = queue.reduce((highest, one) => (one.value > highest.value ? one : highest));
  const shrunk = peak.value - latest(queue);
  return shrunk > 0 ? (latest(queue) * (queue[0].atMs - peak.atMs)) / shrunk / 1000 : Infinity;
}
