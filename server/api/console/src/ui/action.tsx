// A button for a reversible change that needs no confirmation. A failure opens a dialog.

import { useState } from "preact/hooks";
import { refresh } from "../state";
import { attempt, say } from "./dialog";

export function ActionButton(props: { label: string; done: string; run: () => Promise<unknown> }) {
  const [isBusy, setBusy] = useState(false);
  const onClick = async () => {
    if (isBusy) return;
    setBusy(true);
    await attempt(props.label, () => props.run().then(() => say(props.done)));
    setBusy(false);
    refresh();
  };
  return (
    <button type="button" class="button" aria-disabled={isBusy} onClick={onClick}>
      {props.label}
    </button>
  );
}
