// The targets of bucket events, audit entries and the log, with their delivery on all nodes.

import { Pencil, Plus, Trash2 } from "lucide-preact";
import { type Section, helpOf, isEnabled, resetSection, sections } from "../../api/config";
import { may } from "../../api/session";
import { count, number } from "../../format";
import { href, useLoad } from "../../state";
import { confirmDeletion, show } from "../../ui/dialog";
import { Badge, Button, Card, IconButton, Page, Problem, Subsection } from "../../ui/parts";
import { SectionForm, blank, titleOf } from "../settings-form";
import {
  type Activity,
  type Instance,
  type Webhook,
  instances,
  longestLeft,
  total,
  totalRate,
  useActivity,
} from "./activity";
import { Figures, LastErrorOf, known, perSecond, timeLeft } from "./figures";
import { Notices } from "./notices";

const KINDS = [
  {
    subsystem: "notify_webhook",
    brokers: ["kafka", "nats", "amqp", "mqtt", "redis", "postgres"].map((name) => `notify_${name}`),
    title: "Bucket events",
    noun: "event target",
    about: "Receive the events that a bucket's notification rules select.",
    afterDeletion:
      "Bucket rules that use it become inactive, and new events are not recorded for it.",
  },
  {
    subsystem: "audit_webhook",
    brokers: ["audit_kafka"],
    title: "Audit log",
    noun: "audit target",
    about: "Receive an entry for every S3, admin and STS request.",
    afterDeletion: "It receives no further entries. Entries queued in memory may be lost.",
  },
  {
    subsystem: "logger_webhook",
    brokers: [],
    title: "Server log",
    noun: "log target",
    about: "Receive the warnings and errors of all nodes.",
    afterDeletion: "It receives no further lines. Lines queued in memory may be lost.",
  },
];

export function Targets() {
  const activity = useActivity();
  return (
    <Page
      title="Notification targets"
      about="Webhooks and brokers, with the totals of all nodes since each started."
    >
      <Notices load={activity} />
      {KINDS.map((kind) => (
        <Kind kind={kind} activity={activity.data} />
      ))}
    </Page>
  );
}

async function settingsOf(subsystem: string) {
  if (!may("ConfigUpdate")) return undefined;
  const help = await helpOf(subsystem);
  return { help, all: await sections(help) };
}

const endpointOf = (section?: Section) => section?.overridden.endpoint ?? section?.values.endpoint;

/** The credentials, path and query of a webhook's URL may be secret. */
const originOf = (url = "") => (URL.canParse(url) ? new URL(url).origin : undefined);

function Kind({ kind, activity }: { kind: (typeof KINDS)[number]; activity?: Activity }) {
  const { data: settings, error } = useLoad(() => settingsOf(kind.subsystem));
  const running = instances(
    activity,
    ({ webhooks }) =>
      webhooks.filter(({ name }) => [kind.subsystem, ...kind.brokers].includes(name.split(":")[0])),
    ({ name }) => name,
  );
  const names = new Set(
    [...running, ...(settings?.all.filter(endpointOf) ?? [])].map(({ name }) => name),
  );
  const edit = (section: Section) => show(<SectionForm help={settings!.help} section={section} />);
  return (
    <Card
      title={kind.title}
      about={kind.about}
      actions={
        settings && (
          <Button icon={Plus} onClick={() => edit(blank(settings.all[0]))}>
            Add {kind.noun}
          </Button>
        )
      }
    >
      <Problem error={error} />
      {names.size === 0 && (settings || (activity && may("ServerInfo"))) && (
        <p class="card-body muted">No active targets.</p>
      )}
      {[...names].sort().map((name) => {
        const all = running.filter((one) => one.name === name);
        const section = settings?.all.find((one) => one.name === name);
        const [subsystem, target = "(unnamed)"] = name.split(":");
        const title = subsystem === kind.subsystem ? target : `${titleOf(subsystem)} ${target}`;
        const label = `${kind.noun} ${title}`;
        return (
          <Subsection
            key={name}
            title={title}
            about={all[0]?.endpoint ?? originOf(endpointOf(section))}
            actions={
              <>
                <State all={all} section={section} />
                {section && (
                  <IconButton icon={Pencil} label={`Edit ${label}`} onClick={() => edit(section)} />
                )}
                {section && !section.overridden.endpoint && (
                  <IconButton
                    icon={Trash2}
                    label={`Delete ${label}`}
                    onClick={() =>
                      confirmDeletion(label, kind.afterDeletion, () => resetSection(name))
                    }
                  />
                )}
              </>
            }
          >
            {all.length > 0 && <Delivery all={all} />}
          </Subsection>
        );
      })}
      {settings && kind.brokers.length > 0 && (
        <p class="card-body row">
          <span class="muted">Add or edit a broker:</span>
          {kind.brokers.map((of) => (
            <a href={href("settings", { of })}>{titleOf(of)}</a>
          ))}
        </p>
      )}
    </Card>
  );
}

function State({ all, section }: { all: Instance<Webhook>[]; section?: Section }) {
  const failing = all.filter((one) => one.failing).length;
  if (all.length === 0)
    return <Badge>{section && !isEnabled(section) ? "Disabled" : "No status"}</Badge>;
  if (failing > 0)
    return (
      <Badge tone="bad">
        Failing on {failing} of {count(all.length, "node")}
      </Badge>
    );
  return all.some((one) => one.delivered > 0) ? (
    <Badge tone="good">Delivering</Badge>
  ) : (
    <Badge>Nothing delivered yet</Badge>
  );
}

function Delivery({ all }: { all: Instance<Webhook>[] }) {
  const sumOf = (name: "queued" | "delivered" | "dropped" | "errors") =>
    known(
      total(all, (one) => one[name]),
      number,
    );
  const setAside = total(all, (one) => one.setAside ?? 0);
  return (
    <>
      <Figures
        of={{
          Queue: sumOf("queued"),
          Rate: perSecond(
            totalRate(all, (one) => one.delivered),
            number,
          ),
          "Time left": timeLeft(longestLeft(all, (one) => one.queued)),
          Delivered: sumOf("delivered"),
          Errors: sumOf("errors"),
          Dropped: sumOf("dropped"),
          ...(setAside ? { "Set aside": number(setAside) } : {}),
        }}
      />
      <LastErrorOf all={all} />
    </>
  );
}
