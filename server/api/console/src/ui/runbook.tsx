// Links to the runbooks that the node serves.

import type { Children } from "./parts";

/** `name` is a file in docs/runbooks, without its extension. */
export const RunbookLink = (props: { name: string; children: Children }) => (
  <a href={`runbooks.html#${props.name}`} target="_blank">
    {props.children}
  </a>
);
