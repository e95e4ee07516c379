// Dialogs, which the browser keeps the focus in, and the line that says what was done.

import { CircleCheck, X } from "lucide-preact";
import { createContext } from "preact";
import { useContext, useEffect, useId, useLayoutEffect, useRef } from "preact/hooks";
import { Shared, refresh } from "../state";
import { type Submit, useSubmit } from "./form";
import { Button, type Children, IconButton, Problem } from "./parts";

const TOAST_MS = 4000;

const dialogs = new Shared<Children[]>([]);
const toast = new Shared({ text: "" });
const Closed = createContext(() => {});

export const show = (dialog: Children) => dialogs.set([...dialogs.value, dialog]);
export const say = (text: string) => toast.set({ text });

/** Does something that has no dialog of its own to fail in. */
export async function attempt(title: string, work: () => Promise<unknown>) {
  await work().catch((error) =>
    show(
      <Dialog title={title}>
        <Problem error={error} />
      </Dialog>,
    ),
  );
}

export function Overlays() {
  const said = toast.use();
  useEffect(() => {
    const timer = said.text ? setTimeout(() => say(""), TOAST_MS) : 0;
    return () => clearTimeout(timer);
  }, [said]);
  // Whoever signs in next must not find the dialogs of the last.
  useEffect(() => () => dialogs.set([]), []);
  return (
    <>
      {dialogs.use().map((dialog) => (
        <Closed.Provider
          key={dialog}
          value={() => dialogs.set(dialogs.value.filter((one) => one !== dialog))}
        >
          {dialog}
        </Closed.Provider>
      ))}
      <div role="status">
        {said.text && (
          <p class="toast">
            <CircleCheck />
            {said.text}
          </p>
        )}
      </div>
    </>
  );
}

interface DialogProps {
  title: string;
  shape?: "wide" | "drawer";
  children: Children;
}

export function Dialog(props: DialogProps & { onClose?: () => void }) {
  const [id, element, closed] = [useId(), useRef<HTMLDialogElement>(null), useContext(Closed)];
  useLayoutEffect(() => {
    element.current!.showModal();
    element.current!.querySelector<HTMLElement>("input, select, textarea")?.focus();
  }, []);
  const close = () => element.current!.close();
  // A slip of the mouse closes nothing that somebody has typed into.
  const onClick = (event: Event) =>
    props.shape === "drawer" && event.target === element.current && close();
  return (
    <dialog
      ref={element}
      class={props.shape}
      aria-labelledby={id}
      onClose={props.onClose ?? closed}
      onClick={onClick}
    >
      <div class="dialog-head">
        <h2 id={id}>{props.title}</h2>
        <IconButton icon={X} label="Close" onClick={close} />
      </div>
      <div class="dialog-body">{props.children}</div>
    </dialog>
  );
}

/** It stays open with the reason where its work fails. `done` is said where that has succeeded. */
export function FormDialog(
  props: DialogProps & {
    verb?: string;
    done?: string;
    isDangerous?: boolean;
    /** Shows the content without a form, to a user who may change none of it. */
    isReadOnly?: boolean;
    onSubmit: Submit;
  },
) {
  const form = useRef<HTMLFormElement>(null);
  const close = () => form.current?.closest("dialog")!.close();
  const { onSubmit, isBusy, error } = useSubmit(async (values) => {
    // What fails may have been done in part.
    await props.onSubmit(values).finally(refresh);
    close();
    if (props.done) say(props.done);
  });
  if (props.isReadOnly) return <Dialog {...props} />;
  return (
    <Dialog title={props.title} shape={props.shape}>
      <form ref={form} class="stack" onSubmit={onSubmit}>
        {props.children}
        <Problem error={error} />
        <div class="row end">
          <Button onClick={close}>Cancel</Button>
          <button
            class={`button primary ${props.isDangerous ? "danger" : ""}`}
            aria-disabled={isBusy}
          >
            {props.verb ?? "Save"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

export const confirmDeletion = (what: string, consequence: string, work: () => Promise<unknown>) =>
  show(
    <FormDialog
      title={`Delete ${what}?`}
      verb="Delete"
      done={`Deleted ${what}`}
      isDangerous
      onSubmit={work}
    >
      <p>{consequence}</p>
    </FormDialog>,
  );
