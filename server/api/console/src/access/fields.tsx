// Fields of the identity forms. One that the user may not change is shown, and submitted unchanged.

import { may } from "../api/session";
import { useLoad } from "../state";
import { Check, Choices, Field, type Values } from "../ui/form";
import { Badges, Enabled, Facts, Problem } from "../ui/parts";
import { policyNames } from "./identities";
import { mayAttach } from "./rights";

/** The value of a `NamesField`. No user, group or policy has a comma in its name. */
export const namesIn = (values: Values, field: string) =>
  values
    .list(field)
    .flatMap((text) => text.split(","))
    .map((name) => name.trim())
    .filter(Boolean);

/** `list` is false if the user may not list the candidates, and has to type their names. */
export function NamesField({
  list,
  mayAdd,
  mayRemove,
  ...field
}: {
  label: string;
  name: string;
  chosen: string[];
  list: (() => Promise<string[]>) | false;
  mayAdd: boolean;
  mayRemove: boolean;
}) {
  const { label, name, chosen } = field;
  const options = useLoad(async () => (mayAdd && list ? list() : []));
  if (mayAdd && !list)
    return (
      <Field
        label={label}
        name={name}
        defaultValue={chosen.join(", ")}
        hint="Separate names with commas."
      />
    );
  return mayAdd || mayRemove ? (
    <>
      <Choices {...field} options={options.data} />
      <Problem error={options.error} />
    </>
  ) : (
    <>
      <Facts of={[[label, <Badges of={chosen} />]]} />
      <input type="hidden" name={name} value={chosen.join()} />
    </>
  );
}

export const PoliciesField = ({ chosen }: { chosen: string[] }) => (
  <NamesField
    label="Policies"
    name="policies"
    chosen={chosen}
    list={may("ListUserPolicies") && policyNames}
    mayAdd={mayAttach()}
    mayRemove={mayAttach()}
  />
);

export const EnabledField = ({ is, mayChange }: { is: boolean; mayChange: boolean }) =>
  mayChange ? (
    <Check label="Enabled" name="enabled" initial={is} />
  ) : (
    <>
      <Facts of={[["Status", <Enabled is={is} />]]} />
      {is && <input type="hidden" name="enabled" />}
    </>
  );
