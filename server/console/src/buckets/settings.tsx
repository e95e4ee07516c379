// The settings of a bucket: a card for each, which loads and fails by itself.

import { Pencil, Plus, Trash2 } from "lucide-preact";
import { PolicyEditor } from "../access/editor";
import * as buckets from "../api/buckets";
import * as s3 from "../api/s3";
import { may } from "../api/session";
import { UNITS, bytes } from "../format";
import { go, href, useLoad } from "../state";
import { FormDialog, confirmDeletion, show } from "../ui/dialog";
import { Check, Choices, Field, PairFields, Select, type Values } from "../ui/form";
import {
  Badge,
  Badges,
  Button,
  Card,
  type Children,
  Code,
  IconButton,
  Loaded,
  Page,
  Tabs,
} from "../ui/parts";
import { Table, actions } from "../ui/table";

type Of = { bucket: string };

export const BucketTabs = ({ bucket, current }: Of & { current: string }) => (
  <Tabs
    label="Bucket"
    current={current}
    tabs={[
      ["Objects", href("buckets", { bucket })],
      ["Settings", href("buckets", { bucket, settings: "" })],
    ]}
  />
);

/** As much of it as this person may know. */
export function Summary({ bucket }: Of) {
  const isPublic = useLoad(() => buckets.isPublic(bucket)).data;
  const versioning = useLoad(() => buckets.versioning(bucket)).data;
  const told = [
    isPublic !== undefined && `Access: ${isPublic ? "public" : "private"}`,
    versioning !== undefined && `Versioning: ${versioning.toLowerCase() || "off"}`,
  ];
  return <>{told.filter(Boolean).join(" · ") || "\u00a0"}</>;
}

export function BucketSettings({ bucket }: Of) {
  return (
    <Page title={bucket} about={<Summary bucket={bucket} />}>
      <BucketTabs bucket={bucket} current="Settings" />
      <div class="columns large">
        <Versioning bucket={bucket} />
        {may("GetBucketQuota") && <Quota bucket={bucket} />}
        <Tags place={{ bucket }} />
        <Blocks bucket={bucket} />
      </div>
      <Policy bucket={bucket} />
      <Cors bucket={bucket} />
      <Ownership bucket={bucket} />
      <Card
        title="Delete bucket"
        about="This cannot be undone."
        actions={
          <Button kind="danger" icon={Trash2} onClick={() => show(<Deletion bucket={bucket} />)}>
            Delete bucket
          </Button>
        }
      />
    </Page>
  );
}

function Setting<T>(props: {
  title: string;
  about?: string;
  shape?: "wide";
  load: () => Promise<T>;
  view: (value: T) => Children;
  fields: (value: T) => Children;
  save: (values: Values, before: T) => Promise<unknown>;
}) {
  const load = useLoad(props.load);
  const edit = (value: T) =>
    show(
      <FormDialog
        title={props.title}
        shape={props.shape}
        done={`${props.title} saved`}
        onSubmit={(values) => props.save(values, value)}
      >
        {props.fields(value)}
      </FormDialog>,
    );
  return (
    <Card
      title={props.title}
      about={props.about}
      actions={
        <Button icon={Pencil} disabled={load.data === undefined} onClick={() => edit(load.data!)}>
          Edit
        </Button>
      }
    >
      <div class="card-body">
        <Loaded load={load}>{props.view}</Loaded>
      </div>
    </Card>
  );
}

const Versioning = ({ bucket }: Of) => (
  <Setting
    title="Versioning"
    about="Keeps previous versions of overwritten and deleted objects."
    load={() => buckets.versioning(bucket)}
    view={(status) => (
      <Badge tone={status === "Enabled" ? "good" : "plain"}>{status || "Off"}</Badge>
    )}
    fields={(status) => (
      <>
        <Check label="Enable versioning" name="on" initial={status === "Enabled"} />
        <p class="muted">
          Once enabled, versioning can only be suspended. Existing versions remain until deleted.
        </p>
      </>
    )}
    save={async (values, status) => {
      if (values.has("on") !== (status === "Enabled"))
        await buckets.setVersioning(bucket, values.has("on") ? "Enabled" : "Suspended");
    }}
  />
);

const QUOTA_UNITS = [2, 3, 4, 5].map((power): [string, number] => [UNITS[power], 1024 ** power]);

const Quota = ({ bucket }: Of) => (
  <Setting
    title="Quota"
    about="Uploads that exceed the quota are rejected."
    load={() => buckets.quota(bucket)}
    view={(size) => <Badge>{size ? bytes(size) : "No limit"}</Badge>}
    fields={(size) => {
      const [, unit] =
        QUOTA_UNITS.findLast(([, unit]) => unit <= size) ?? QUOTA_UNITS[size ? 0 : 1];
      return (
        <div class="columns">
          <Field
            label="Limit"
            name="size"
            type="number"
            min={0}
            step="any"
            defaultValue={size ? String(size / unit) : ""}
            hint="Empty for no limit."
          />
          <Select label="Unit" name="unit" initial={unit} options={QUOTA_UNITS} />
        </div>
      );
    }}
    save={(values) =>
      buckets.setQuota(bucket, Math.ceil(Number(values.text("size")) * Number(values.text("unit"))))
    }
  />
);

/** Of a bucket or of an object. */
export const Tags = ({ place }: { place: s3.Place }) => (
  <Setting
    title="Tags"
    about="Names and values of your choice."
    load={() => s3.tags(place)}
    view={(tags) => <Badges of={tags.map((tag) => tag.join(" = "))} />}
    fields={(tags) => <PairFields noun="tag" initial={tags.length > 0 ? tags : [["", ""]]} />}
    save={(values) => s3.setTags(place, values.pairs())}
  />
);

const BLOCKS: Record<string, string> = {
  BlockPublicPolicy: "Block public policies",
  RestrictPublicBuckets: "Ignore a public policy",
  BlockPublicAcls: "Block public ACLs",
  IgnorePublicAcls: "Ignore public ACLs",
};

const Blocks = ({ bucket }: Of) => (
  <Setting
    title="Public access block"
    about="Prevents making the bucket public by mistake."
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

const Ownership = ({ bucket }: Of) => (
  <Setting
    title="Object ownership"
    about="BucketOwnerEnforced rejects ACLs that grant access to others."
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

const Policy = ({ bucket }: Of) => (
  <Setting
    title="Access policy"
    about="Controls access to this bucket, including anonymous access."
    shape="wide"
    load={() => buckets.policy(bucket)}
    view={(policy) =>
      policy ? <Code label="Bucket policy">{policy}</Code> : <Badge tone="good">Private</Badge>
    }
    fields={(policy) => <PolicyEditor bucket={bucket} initial={policy} />}
    save={(values) => buckets.setPolicy(bucket, values.text("policy"))}
  />
);

function Cors({ bucket }: Of) {
  const load = useLoad(() => buckets.cors(bucket));
  const rules = load.data ?? [];
  const edit = (at: number) =>
    show(
      <CorsForm
        rule={rules[at] ?? { AllowedMethod: ["GET"] }}
        save={(rule) => buckets.setCors(bucket, rules.toSpliced(at, 1, rule))}
      />,
    );
  const remove = (at: number) =>
    confirmDeletion(
      `CORS rule ${at + 1}`,
      "If no rule remains, the server's allowed origins apply.",
      () => buckets.setCors(bucket, rules.toSpliced(at, 1)),
    );
  return (
    <Card
      title="CORS"
      about="Which web pages may use this bucket. Without rules, the server's setting applies."
      actions={
        <Button icon={Plus} disabled={!load.data} onClick={() => edit(rules.length)}>
          Add rule
        </Button>
      }
    >
      <Loaded load={load}>
        {() =>
          rules.length > 0 && (
            <Table
              label="CORS rules"
              rows={[...rules.keys()]}
              columns={[
                ["Origins", (at) => <Badges of={rules[at].AllowedOrigin} />],
                ["Methods", (at) => <Badges of={rules[at].AllowedMethod} />, "minor"],
                actions<number>((at) => (
                  <>
                    <IconButton
                      icon={Pencil}
                      label={`Edit rule ${at + 1}`}
                      onClick={() => edit(at)}
                    />
                    <IconButton
                      icon={Trash2}
                      label={`Delete rule ${at + 1}`}
                      onClick={() => remove(at)}
                    />
                  </>
                )),
              ]}
            />
          )
        }
      </Loaded>
    </Card>
  );
}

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

function Deletion({ bucket }: Of) {
  const remove = async (values: Values) => {
    if (values.text("name") !== bucket) throw new Error("That is not the name of this bucket.");
    await buckets.remove(bucket, values.has("force"));
    go(href("buckets"));
  };
  return (
    <FormDialog
      title={`Delete bucket ${bucket}?`}
      verb="Delete"
      done="Bucket deleted"
      isDangerous
      onSubmit={remove}
    >
      <Field label="Type the bucket name to confirm" name="name" required />
      <Check label="Also delete all objects and versions" name="force" />
    </FormDialog>
  );
}
