// Shows a missing permission as a plain fact instead of an error.

import { EyeOff } from "lucide-preact";
import { isDenied } from "../api/unknown";
import type { Load } from "../state";
import { type Children, Empty, Loaded } from "./parts";

/** `what` completes "You may not". */
export const NotPermitted = ({ what }: { what: string }) => (
  <Empty icon={EyeOff} title={`You may not ${what}`}>
    Ask an administrator if you need access.
  </Empty>
);

export function Permitted<T>(props: {
  load: Load<T>;
  what: string;
  children: (data: T) => Children;
}) {
  return isDenied(props.load.error) ? <NotPermitted what={props.what} /> : <Loaded {...props} />;
}

export const UnknownValue = ({ needs }: { needs: string }) => (
  <span class="muted">Unknown: requires {needs}</span>
);
