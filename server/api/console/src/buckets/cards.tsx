// The two kinds of settings card: a single value, and a list of rules.

import { Pencil, Plus, Trash2 } from "lucide-preact";
import { conflict, isEqual } from "../api/configuration";
import type { Can } from "../api/permissions";
import { isDenied } from "../api/unknown";
import { type Load, useLoad } from "../state";
import { FormDialog, confirmDeletion, show } from "../ui/dialog";
import type { Values } from "../ui/form";
import { Button, Card, type Children, Facts, IconButton, Loaded } from "../ui/parts";

export interface BucketProps {
  bucket: string;
  can: Can;
}

export type Fact = [name: string, value: Children];

/** Leaves out the facts that have no value. */
export const GivenFacts = ({ of }: { of: Fact[] }) => (
  <Facts of={of.filter(([, value]) => value)} />
);

/** A policy's conditions can deny a read that the permissions call allowed. That is not a failure. */
export const CardBody = <T,>(props: { load: Load<T>; children: (data: T) => Children }) => (
  <div class="card-body">
    {isDenied(props.load.error) ? (
      <p class="muted">Your policies do not allow reading this.</p>
    ) : (
      <Loaded {...props} />
    )}
  </div>
);

export function Setting<T>(props: {
  title: string;
  about?: string;
  shape?: "wide";
  mayEdit: boolean;
  load: () => Promise<T>;
  view: (value: T) => Children;
  fields: (value: T) => Children;
  save: (values: Values, before: T) => Promise<unknown>;
}) {
  const load = useLoad(props.load);
  const edit = (value: T) => {
    const save = async (values: Values) => {
      if (!isEqual(await props.load(), value)) throw conflict();
      await props.save(values, value);
    };
    show(
      <FormDialog
        title={props.title}
        shape={props.shape}
        done={`${props.title} saved`}
        onSubmit={save}
      >
        {props.fields(value)}
      </FormDialog>,
    );
  };
  return (
    <Card
      title={props.title}
      about={props.about}
      actions={
        props.mayEdit &&
        !load.error && (
          <Button icon={Pencil} disabled={load.data === undefined} onClick={() => edit(load.data!)}>
            Edit
          </Button>
        )
      }
    >
      <CardBody load={load}>{props.view}</CardBody>
    </Card>
  );
}

/** A rule or target in a list. */
export const Item = (props: {
  name: string;
  badge?: Children;
  facts: Fact[];
  onEdit?: () => void;
  onDelete?: () => void;
}) => (
  <li class="setting-item" aria-label={props.name}>
    <div class="joined">
      <div class="row">
        <h3>{props.name}</h3>
        {props.badge}
      </div>
      {props.onEdit && (
        <IconButton icon={Pencil} label={`Edit ${props.name}`} onClick={props.onEdit} />
      )}
      {props.onDelete && (
        <IconButton icon={Trash2} label={`Delete ${props.name}`} onClick={props.onDelete} />
      )}
    </div>
    <GivenFacts of={props.facts} />
  </li>
);

export function Rules<T>(props: {
  title: string;
  about: string;
  load: Load<T[]>;
  mayEdit: boolean;
  /** The default is `mayEdit`. */
  mayAdd?: boolean;
  name: (rule: T) => string | undefined;
  badge?: (rule: T) => Children;
  facts: (rule: T) => Fact[];
  /** Opens the form; without a rule, for a new one. */
  edit: (rule?: T) => void;
  remove: (rule: T) => Promise<unknown>;
  /** The consequence of deleting a rule. */
  removal: string;
}) {
  const item = (rule: T, at: number) => {
    const name = props.name(rule) || `Rule ${at + 1}`;
    const actions = props.mayEdit && {
      onEdit: () => props.edit(rule),
      onDelete: () =>
        confirmDeletion(`rule ${props.name(rule) || at + 1}`, props.removal, () =>
          props.remove(rule),
        ),
    };
    return <Item name={name} badge={props.badge?.(rule)} facts={props.facts(rule)} {...actions} />;
  };
  return (
    <Card
      title={props.title}
      about={props.about}
      actions={
        (props.mayAdd ?? props.mayEdit) &&
        props.load.data && (
          <Button icon={Plus} onClick={() => props.edit()}>
            Add rule
          </Button>
        )
      }
    >
      <CardBody load={props.load}>
        {(rules) => (rules.length > 0 ? <ul>{rules.map(item)}</ul> : <p class="muted">No rules</p>)}
      </CardBody>
    </Card>
  );
}
