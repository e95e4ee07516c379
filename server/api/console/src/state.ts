// Values that several views follow, the address in the location bar, and data that is loaded.

import { useEffect, useLayoutEffect, useState } from "preact/hooks";

export class Shared<T> {
  private followers = new Set<() => void>();

  constructor(public value: T) {}

  set(value: T) {
    this.value = value;
    this.followers.forEach((tell) => tell());
  }

  /** A hook: the component is drawn anew whenever the value is set. */
  use(): T {
    const [, redraw] = useState({});
    useLayoutEffect(() => {
      const tell = () => redraw({});
      this.followers.add(tell);
      return () => void this.followers.delete(tell);
    }, []);
    return this.value;
  }
}

export type Query = Record<string, string | number | boolean | undefined>;

/** With its question mark; what is undefined is left out. */
export function queryText(query: Query): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  const pairs = given.map(([name, value]) => `${name}=${encodeURIComponent(value!)}`);
  return pairs.length > 0 ? `?${pairs.join("&")}` : "";
}

function readRoute() {
  const [, path, query] = /^#?\/?([^?]*)(.*)/.exec(location.hash)!;
  return { path, query: new URLSearchParams(query) };
}

/** It stands behind the `#`, so the console works below any path of a proxy. */
export const route = new Shared(readRoute());
addEventListener("hashchange", () => route.set(readRoute()));

export const href = (path: string, query: Query = {}) => `#/${path}${queryText(query)}`;
export const go = (to: string) => location.assign(to);

const revision = new Shared(0);

/** Whatever is shown is loaded again. */
export const refresh = () => revision.set(revision.value + 1);

export interface Load<T> {
  data?: T;
  error?: Error;
}

/** Data stays while it is refreshed, and never outlives the `subject` that it was loaded for. */
export function useLoad<T>(
  load: () => Promise<T>,
  subject: unknown[] = [],
  everyMs?: number,
): Load<T> {
  const about = JSON.stringify(subject);
  const [state, setState] = useState<Load<T> & { about?: string }>({});
  useEffect(() => {
    let [isWanted, timer] = [true, 0];
    const later = () => {
      if (everyMs) timer = setTimeout(() => (document.hidden ? later() : run()), everyMs);
    };
    const run = async () => {
      const outcome = await load().then(
        (data) => ({ data }),
        (error: Error) => ({ error }),
      );
      if (!isWanted) return;
      setState({ about, ...outcome });
      later();
    };
    run();
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [about, revision.use()]);
  return state.about === about ? state : {};
}
