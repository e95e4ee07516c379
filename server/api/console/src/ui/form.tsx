// Fields. They keep their own values, which are read by name when their form is sent.

import { Check as Tick, Copy, Plus, X } from "lucide-preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Pairs } from "../api/s3";
import { Button, type Children, IconButton } from "./parts";

export class Values extends FormData {
  text = (name: string) => String(this.get(name) ?? "");
  list = (name: string) => this.getAll(name).map(String);
  /** Undefined if the field is empty or absent. */
  number = (name: string) => (this.text(name) ? Number(this.text(name)) : undefined);
  /** Of the form's `PairFields`. */
  pairs = (): Pairs =>
    this.list("pair-name").map((name, at) => [name, this.list("pair-value")[at]]);
}

export type Submit = (values: Values) => Promise<unknown>;

export function useSubmit(work: Submit) {
  const [state, setState] = useState<{ isBusy?: boolean; error?: Error }>({});
  const form = useRef<HTMLFormElement>(null);
  // Enter submits a long form while its end, where the error appears, is out of view.
  useLayoutEffect(() => {
    if (state.error)
      form.current?.querySelector("[role=alert]")?.scrollIntoView({ block: "center" });
  }, [state.error]);
  const onSubmit = (event: Event) => {
    event.preventDefault();
    if (state.isBusy) return;
    setState({ isBusy: true });
    form.current = event.currentTarget as HTMLFormElement;
    work(new Values(form.current)).then(
      () => setState({}),
      (error) => setState({ error }),
    );
  };
  return { ...state, onSubmit };
}

interface FieldProps {
  label: string;
  name: string;
  hint?: Children;
  defaultValue?: string;
  placeholder?: string;
  type?: "password" | "number" | "date" | "datetime-local";
  autocomplete?: string;
  required?: boolean;
  disabled?: boolean;
  pattern?: string;
  minLength?: number;
  maxLength?: number;
  min?: number;
  max?: number;
  step?: "any";
  onChange?: (text: string) => void;
}

export function Field({ label, hint, onChange, ...input }: FieldProps) {
  const id = useId();
  const autocomplete = input.type === "password" ? "new-password" : "off";
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <input
        id={id}
        aria-describedby={hint ? `${id}-hint` : undefined}
        autocomplete={autocomplete}
        autocapitalize="off"
        spellcheck={false}
        onInput={(event) => onChange?.(event.currentTarget.value)}
        {...(input as object)}
      />
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

export function Select<T extends string | number>(props: {
  label: string;
  name?: string;
  initial: T;
  required?: boolean;
  options: [string, T][];
  onChange?: (value: T) => void;
}) {
  const [id, [value, setValue]] = [useId(), useState(props.initial)];
  const choose = (chosen: T) => {
    setValue(chosen);
    props.onChange?.(chosen);
  };
  return (
    <div class="field">
      <label for={id}>{props.label}</label>
      <select
        id={id}
        name={props.name}
        value={value}
        required={props.required}
        onChange={(event) => choose(props.options[event.currentTarget.selectedIndex][1])}
      >
        {props.options.map(([title, value]) => (
          <option value={value}>{title}</option>
        ))}
      </select>
    </div>
  );
}

export const Check = (props: {
  label: string;
  name?: string;
  value?: string;
  initial?: boolean;
  disabled?: boolean;
  onChange?: (is: boolean) => void;
}) => (
  <label class="check">
    <input
      type="checkbox"
      name={props.name}
      value={props.value ?? "on"}
      defaultChecked={props.initial}
      disabled={props.disabled}
      onChange={(event) => props.onChange?.(event.currentTarget.checked)}
    />
    {props.label}
  </label>
);

/** What is chosen is offered too, so that saving drops nothing that could not be listed. */
export function Choices(props: {
  label: string;
  name: string;
  options?: string[];
  chosen: string[];
}) {
  const all = [...new Set([...(props.options ?? []), ...props.chosen])];
  return (
    <fieldset>
      <legend>{props.label}</legend>
      <div class="choices">
        {all.map((one) => (
          <Check
            key={one}
            label={one}
            name={props.name}
            value={one}
            initial={props.chosen.includes(one)}
          />
        ))}
        {all.length === 0 && <span class="muted">None to choose from</span>}
      </div>
    </fieldset>
  );
}

export function PairFields(props: { noun: string; initial: Pairs; pattern?: string }) {
  const [pairs, setPairs] = useState(props.initial);
  return (
    <>
      {pairs.map((pair, at) => (
        <div class="joined" key={pair}>
          <input
            name="pair-name"
            aria-label={`Name ${at + 1}`}
            placeholder="Name"
            defaultValue={pair[0]}
            pattern={props.pattern}
            required
          />
          <input
            name="pair-value"
            aria-label={`Value ${at + 1}`}
            placeholder="Value"
            defaultValue={pair[1]}
          />
          <IconButton
            icon={X}
            label={`Remove ${props.noun} ${at + 1}`}
            onClick={() => setPairs(pairs.filter((one) => one !== pair))}
          />
        </div>
      ))}
      <div>
        <Button icon={Plus} onClick={() => setPairs([...pairs, ["", ""]])}>
          Add {props.noun}
        </Button>
      </div>
    </>
  );
}

export function Copyable({ label, value }: { label: string; value: string }) {
  const [id, input] = [useId(), useRef<HTMLInputElement>(null)];
  const [copied, setCopied] = useState("");
  const copy = () => {
    input.current!.select();
    // Pages on plain HTTP have no `navigator.clipboard`.
    if (document.execCommand("copy")) setCopied(value);
  };
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <div class="joined">
        <input id={id} ref={input} class="mono" readOnly value={value} />
        <Button icon={copied === value ? Tick : Copy} onClick={copy}>
          {copied === value ? "Copied" : "Copy"}
        </Button>
      </div>
    </div>
  );
}
