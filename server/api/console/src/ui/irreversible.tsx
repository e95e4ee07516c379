// The warning for a change that cannot be undone. Its form submits only after the user confirms.

import { TriangleAlert } from "lucide-preact";
import type { Children } from "./parts";

export const Irreversible = (props: { children: Children }) => (
  <>
    <p class="note warn" role="status">
      <TriangleAlert />
      <span>{props.children}</span>
    </p>
    <label class="check">
      <input type="checkbox" required />I understand that this cannot be undone
    </label>
  </>
);
