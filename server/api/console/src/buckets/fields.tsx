// Fields that several bucket forms share, and the text for their values.

import { useId, useState } from "preact/hooks";
import type { Filter } from "../api/configuration";
import { UNITS } from "../format";
import { useLoad } from "../state";
import { Check, Field, PairFields, Select, type Values } from "../ui/form";
import type { Children } from "../ui/parts";

/** The index of the largest unit in which a size has at most two decimals. */
const exactUnit = (size: number) =>
  Math.max(
    0,
    UNITS.findLastIndex((_, power) => size >= 1024 ** power && (4 * size) % 1024 ** power === 0),
  );

export function exactSize(size: number) {
  const power = exactUnit(size);
  return `${(size / 1024 ** power).toLocaleString("en")} ${UNITS[power]}`;
}

export function SizeField(props: {
  label: string;
  name: string;
  initial?: number;
  unit: string;
  hint?: string;
}) {
  const { label, name, initial, hint } = props;
  const id = useId();
  const initialPower = initial ? exactUnit(initial) : UNITS.indexOf(props.unit);
  const [power, setPower] = useState(initialPower);
  return (
    <div class="field size-field">
      <label for={id}>{label}</label>
      <div class="joined">
        <input
          id={id}
          name={name}
          type="number"
          min={0}
          step="any"
          aria-describedby={hint && `${id}-hint`}
          defaultValue={initial === undefined ? "" : String(initial / 1024 ** initialPower)}
        />
        <select
          name={`${name}-unit`}
          aria-label={`${label}, unit`}
          value={power}
          onChange={(event) => setPower(event.currentTarget.selectedIndex)}
        >
          {UNITS.map((unit, at) => (
            <option value={at}>{unit}</option>
          ))}
        </select>
      </div>
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

/** The value of a `SizeField`, in bytes. */
export function sizeOf(values: Values, name: string) {
  const amount = values.number(name);
  return amount && Math.ceil(amount * 1024 ** values.number(`${name}-unit`)!);
}

export const IntegerField = ({
  initial,
  ...field
}: {
  label: string;
  name: string;
  initial?: number;
  min: number;
  max?: number;
  required?: boolean;
  hint?: string;
  onChange?: (text: string) => void;
}) => <Field type="number" max={2 ** 32 - 1} defaultValue={initial?.toString()} {...field} />;

/** A checkbox whose fields are part of the form only while it is checked. */
export function Optional(props: {
  label: string;
  name: string;
  initial: boolean;
  onChange?: (isOn: boolean) => void;
  children: Children;
}) {
  const [isOn, setOn] = useState(props.initial);
  const toggle = (is: boolean) => {
    setOn(is);
    props.onChange?.(is);
  };
  return (
    <div>
      <Check label={props.label} name={props.name} initial={props.initial} onChange={toggle} />
      {isOn && (
        <div class="dependent-fields stack" role="group" aria-label={`${props.label}: options`}>
          {props.children}
        </div>
      )}
    </div>
  );
}

export const Group = (props: { title: string; children: Children }) => (
  <fieldset class="field-group">
    <legend>{props.title}</legend>
    <div class="stack">{props.children}</div>
  </fieldset>
);

/** A choice among names that the server lists. A user who cannot list them types the name. */
export function NameField(props: {
  label: string;
  name: string;
  initial?: string;
  placeholder?: string;
  list: () => Promise<string[]>;
  ifEmpty: string;
}) {
  const { label, name, initial } = props;
  const listed = useLoad(() => props.list().catch(() => null)).data;
  if (listed === null || listed?.length === 0)
    return (
      <Field
        label={label}
        name={name}
        defaultValue={initial}
        placeholder={props.placeholder}
        hint={listed && props.ifEmpty}
        required
      />
    );
  // While the list loads, the form can be submitted with the initial name.
  const names = [...new Set([...(initial ? [initial] : []), ...(listed ?? [])])];
  return (
    <Select
      key={names[0]}
      label={label}
      name={name}
      initial={names[0]}
      options={names.map((one) => [one, one])}
      required
    />
  );
}

export const FilterFields = ({ filter, hasSizes }: { filter?: Filter; hasSizes?: boolean }) => (
  <Group title="Applies to">
    <Field
      label="Prefix"
      name="prefix"
      defaultValue={filter?.prefix}
      hint="Empty for the whole bucket. “log” also matches “logo.png”, so end a folder with a slash. An object must match every condition."
    />
    {hasSizes && (
      <div class="columns">
        <SizeField label="Larger than" name="larger" initial={filter?.largerThan} unit="MiB" />
        <SizeField label="Smaller than" name="smaller" initial={filter?.smallerThan} unit="MiB" />
      </div>
    )}
    <fieldset>
      <legend>Tags</legend>
      <div class="field">
        <PairFields noun="tag" initial={filter?.tags ?? []} />
      </div>
    </fieldset>
  </Group>
);

export const filterOf = (values: Values): Filter => ({
  prefix: values.text("prefix"),
  tags: values.pairs(),
  largerThan: sizeOf(values, "larger"),
  smallerThan: sizeOf(values, "smaller"),
});

export function describeFilter({ prefix, tags, largerThan, smallerThan }: Filter) {
  const conditions = [
    prefix && `Prefix “${prefix}”`,
    ...tags.map(([key, value]) => `Tag ${key} = ${value}`),
    largerThan !== undefined && `Larger than ${exactSize(largerThan)}`,
    smallerThan !== undefined && `Smaller than ${exactSize(smallerThan)}`,
  ];
  return conditions.filter(Boolean).join(" · ") || "The whole bucket";
}
