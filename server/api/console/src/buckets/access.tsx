// The settings that control who can use a bucket: policy, public prefixes, public access block, ownership and CORS.

import { Plus } from "lucide-preact";
import { PolicyEditor } from "../access/editor";
import * as buckets from "../api/buckets";
import * as prefixes from "../api/public-prefixes";
import { useLoad } from "../state";
import { FormDialog, confirmDeletion, show } from "../ui/dialog";
import { Check, Choices, Field, Select, type Values } from "../ui/form";
import { Badge, Badges, Button, Card, Code } from "../ui/parts";
import { type BucketProps, CardBody, Item, Rules, Setting } from "./cards";

const BLOCKS: Record<string, string> = {
  BlockPublicPolicy: "Block public policies",
  RestrictPublicBuckets: "Ignore a public policy",
  BlockPublicAcls: "Block public ACLs",
  IgnorePublicAcls: "Ignore public ACLs",
};

export const Blocks = ({ bucket, can }: BucketProps) => (
  <Setting
    title="Public access block"
    about="Prevents making the bucket public by mistake."
    mayEdit={can("s3:PutBucketPublicAccessBlock")}
    load={() => buckets.blocks(bucket)}
    view={(on) => <Badges of={on.map((name) => BLOCKS[name])} />}
    fields={(on) =>
      Object.entries(BLOCKS).map(([name, label]) => (
        <Check label={label} name="on" value={name} initial={on.includes(name)} />
      ))
    }
    save={(values) => buckets.setBlocks(bucket, values.list("on"))}
  />
);

const OWNERSHIPS = ["", "BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"];

export const Ownership = ({ bucket, can }: BucketProps) => (
  <Setting
    title="Object ownership"
    about="BucketOwnerEnforced rejects ACLs that grant access to others."
    mayEdit={can("s3:PutBucketOwnershipControls")}
    load={() => buckets.ownership(bucket)}
    view={(rule) => <Badge>{rule || "Not set"}</Badge>}
    fields={(rule) => (
      <Select
        label="Rule"
        name="rule"
        initial={OWNERSHIPS.indexOf(rule)}
        options={OWNERSHIPS.map((one, at) => [one || "Not set", at])}
      />
    )}
    save={(values) => buckets.setOwnership(bucket, OWNERSHIPS[Number(values.text("rule"))])}
  />
);

export const Policy = ({ bucket, can }: BucketProps) => (
  <Setting
    title="Access policy"
    about="Controls access to this bucket, including anonymous access."
    shape="wide"
    mayEdit={can("s3:PutBucketPolicy")}
    load={() => buckets.policy(bucket)}
    view={(policy) =>
      policy ? <Code label="Bucket policy">{policy}</Code> : <Badge tone="good">Private</Badge>
    }
    fields={(policy) => <PolicyEditor bucket={bucket} initial={policy} />}
    save={(values) => buckets.setPolicy(bucket, values.text("policy"))}
  />
);

export function PublicPrefixes({ bucket, can }: BucketProps) {
  const load = useLoad(() => prefixes.all(bucket));
  const mayEdit = can("s3:PutBucketPolicy");
  const add = () =>
    show(
      <FormDialog
        title="Public prefix"
        verb="Make public"
        done="The prefix is public"
        onSubmit={(values) => prefixes.add(bucket, values.text("prefix"))}
      >
        <Field
          label="Prefix"
          name="prefix"
          required
          pattern="[^*?$\/][^*?$]*"
          placeholder="public/"
          hint="Anyone who knows a key that begins with this can download the object. Leave out the bucket, a leading slash, *, ? and $."
        />
      </FormDialog>,
    );
  const item = ({ pattern, actions, isConditional, isRemovable }: prefixes.PublicPrefix) => {
    const remove = () =>
      confirmDeletion(`public access to ${pattern}`, "The objects stay.", () =>
        prefixes.remove(bucket, pattern),
      );
    return (
      <Item
        name={pattern}
        badge={isConditional && <Badge tone="warn">Conditional</Badge>}
        facts={[["Allows", actions.join(", ")]]}
        onDelete={mayEdit && isRemovable ? remove : undefined}
      />
    );
  };
  return (
    <Card
      title="Public prefixes"
      about="What the access policy allows without credentials."
      actions={
        mayEdit &&
        load.data && (
          <Button icon={Plus} onClick={add}>
            Add prefix
          </Button>
        )
      }
    >
      <CardBody load={load}>
        {(all) => (all.length > 0 ? <ul>{all.map(item)}</ul> : <p class="muted">None</p>)}
      </CardBody>
    </Card>
  );
}

const CORS_LABELS = {
  AllowedOrigin: "Origins",
  AllowedMethod: "Methods",
  AllowedHeader: "Allowed headers",
  ExposeHeader: "Exposed headers",
  MaxAgeSeconds: "Max age in seconds",
};

export const Cors = ({ bucket, can }: BucketProps) => (
  <Rules
    title="CORS"
    about="Which web pages may use this bucket. Without rules, the server's setting applies."
    load={useLoad(() => buckets.cors(bucket))}
    mayEdit={can("s3:PutBucketCORS")}
    name={(rule) => rule.ID?.[0]}
    facts={(rule) =>
      Object.entries(CORS_LABELS).map(([name, label]) => [label, rule[name]?.join(", ")])
    }
    edit={(rule) =>
      show(
        <CorsForm
          rule={rule ?? { AllowedMethod: ["GET"] }}
          save={(changed) => buckets.changeCors(bucket, rule, changed)}
        />,
      )
    }
    remove={(rule) => buckets.changeCors(bucket, rule)}
    removal="If no rule remains, the server's allowed origins apply."
  />
);

function CorsForm({
  rule,
  save,
}: {
  rule: buckets.CorsRule;
  save: (rule: buckets.CorsRule) => Promise<unknown>;
}) {
  const named = (name: string) => ({ name, defaultValue: rule[name]?.join(", ") });
  const submit = (values: Values) => {
    const typed = ["AllowedOrigin", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds"].map(
      (name) => [
        name,
        values
          .text(name)
          .split(/[\s,]+/)
          .filter(Boolean),
      ],
    );
    return save({ ...rule, ...Object.fromEntries(typed), AllowedMethod: values.list("methods") });
  };
  return (
    <FormDialog title="CORS rule" done="CORS rule saved" onSubmit={submit}>
      <Field
        label="Origins"
        {...named("AllowedOrigin")}
        required
        placeholder="https://app.example.com"
        hint="Separate with commas. Use * as a wildcard."
      />
      <Choices
        label="Methods"
        name="methods"
        options={["GET", "HEAD", "PUT", "POST", "DELETE"]}
        chosen={rule.AllowedMethod}
      />
      <Field label="Allowed headers" {...named("AllowedHeader")} />
      <Field label="Exposed headers" {...named("ExposeHeader")} />
      <Field label="Max age in seconds" {...named("MaxAgeSeconds")} type="number" min={0} />
    </FormDialog>
  );
}
