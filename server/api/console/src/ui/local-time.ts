// The value of a `datetime-local` field, which is in the browser's time zone and has no seconds.

export const localTime = (ms: number) =>
  new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
