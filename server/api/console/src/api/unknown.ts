// Values that the user may not read. They are unknown, which is different from being unset.

import { Refusal } from "./http";

export const UNKNOWN = "unknown";
export type Unknown = typeof UNKNOWN;

/** The response to a HEAD request has no error code. */
export const isDenied = (error: unknown) =>
  error instanceof Refusal && error.status === 403 && ["", "AccessDenied"].includes(error.code);

/** For `catch`. */
export function unknownIfDenied(error: unknown): Unknown {
  if (isDenied(error)) return UNKNOWN;
  throw error;
}

export const known = <T>(value: T | Unknown) => (value === UNKNOWN ? undefined : (value as T));
