// A bucket's replication: rules, remote targets, statistics and backlog.

import { admin, follow, tell } from "./admin";
import {
  type Filter,
  conflict,
  get,
  isEqual,
  put,
  readFilter,
  replaceRule,
  setting,
  status,
  writeFilter,
} from "./configuration";
import { json, relay, unless } from "./http";
import * as s3 from "./s3";
import * as xml from "./xml";

const UNSET = "ReplicationConfigurationNotFoundError";

/** What a rule can replicate besides new versions, by XML element. */
export const OPTIONS: Record<string, string> = {
  ExistingObjectReplication: "Existing objects",
  DeleteMarkerReplication: "Delete markers",
  DeleteReplication: "Permanent deletes",
  ReplicaModifications: "Metadata changes of replicas",
};

export interface Rule {
  id: string;
  isEnabled: boolean;
  priority: number;
  filter: Filter;
  arn: string;
  storageClass?: string;
  /** The keys of `OPTIONS` that are enabled. */
  options: string[];
}

export const isForSite = (rule: Rule) => rule.id.startsWith("site-repl-");

export async function rules(bucket: string): Promise<Rule[]> {
  const root = await get(bucket, "replication", UNSET);
  return (root ? xml.children(root, "Rule") : []).map((rule) => ({
    id: xml.text(rule, "ID"),
    isEnabled: xml.text(rule, "Status") === "Enabled",
    priority: Number(xml.text(rule, "Priority")),
    filter: readFilter(rule),
    arn: xml.find(rule, "Bucket")!,
    storageClass: xml.find(rule, "StorageClass"),
    options: Object.keys(OPTIONS).filter(
      (name) => xml.find(rule, `${name} > Status`) === "Enabled",
    ),
  }));
}

function writeRule(rule: Rule) {
  const { ReplicaModifications, ...options } = Object.fromEntries(
    Object.keys(OPTIONS).map((name) => [name, status(rule.options.includes(name))]),
  );
  return {
    ID: rule.id,
    ...status(rule.isEnabled),
    Priority: rule.priority,
    Filter: writeFilter(rule.filter),
    Destination: { Bucket: rule.arn, StorageClass: rule.storageClass },
    ...options,
    SourceSelectionCriteria: { ReplicaModifications },
  };
}

/** With the last rule, the server removes all targets too. */
export async function change(bucket: string, before?: Rule, after?: Rule) {
  const changed = replaceRule(await rules(bucket), before, after);
  const document = xml.write("ReplicationConfiguration", { Rule: changed.map(writeRule) });
  await put(bucket, "replication", changed.length > 0 ? document : "");
}

export interface TargetSettings {
  endpoint: string;
  secure: boolean;
  targetbucket: string;
  /** An update without `secretKey` keeps the stored credentials. */
  credentials: { accessKey: string; secretKey?: string };
  region: string;
  path: string;
  replicationSync: boolean;
  /** In bytes per second; 0 is unlimited. */
  bandwidthlimit: number;
  /** In nanoseconds, as all durations of a target. */
  healthCheckDuration: number;
}

export interface Target extends TargetSettings {
  arn: string;
  isOnline: boolean;
  lastOnline: string;
  /** Why the latest transfer failed, if it did. */
  lastError?: string | null;
  totalDowntime: number;
  latency: { avg: number };
}

export const origin = (target: TargetSettings) =>
  `${target.secure ? "https" : "http"}://${target.endpoint}`;
export const url = (target: TargetSettings) => `${origin(target)}/${target.targetbucket}`;

/** A target's URL, or its ARN for a user who may not list targets. */
export function targetName(arn: string, known: Target[] = []) {
  const target = known.find((one) => one.arn === arn);
  return target ? url(target) : arn;
}

export const targets = (bucket: string) => tell<Target[]>("list-remote-targets", { bucket });

const setTarget = (bucket: string, target: TargetSettings, arn?: string) =>
  json<string>(
    admin(
      "PUT",
      "set-remote-target",
      { bucket, update: arn && true },
      { ...target, arn, type: "replication" },
    ),
  );

export const removeTarget = (bucket: string, arn: string) =>
  admin("DELETE", "remove-remote-target", { bucket, arn });

export async function updateTarget(bucket: string, before: Target, after: TargetSettings) {
  const current = (await targets(bucket)).find((one) => one.arn === before.arn);
  const names = Object.keys(after) as (keyof TargetSettings)[];
  if (!names.every((name) => isEqual(current?.[name], before[name]))) throw conflict();
  await setTarget(bucket, after, before.arn);
}

/** Adds a target and its first rule, as `mc replicate add` does. */
export async function addWithTarget(bucket: string, rule: Rule, target: TargetSettings) {
  // The server would overwrite the settings of an existing target with this address.
  const isSame = (one: Target) =>
    one.endpoint === target.endpoint && one.targetbucket === target.targetbucket;
  if ((await targets(bucket)).some(isSame))
    throw new Error("This target exists already. Select it under Target.");
  const arn = await setTarget(bucket, target);
  try {
    await change(bucket, undefined, { ...rule, arn });
  } catch (error) {
    // The server keeps the target if the rule was stored after all. A leftover is listed as unused.
    await removeTarget(bucket, arn).catch(() => {});
    throw error;
  }
}

export interface Amount {
  count: number;
  bytes: number;
}

export interface Transfers {
  replicationCount: number;
  completedReplicationSize: number;
  failed: { lastHour: Amount; totals: Amount };
}

export interface Metrics extends Transfers {
  /** By ARN. */
  Stats: Record<string, Transfers & { currentBandwidth: number }>;
  queued: { curr: Amount };
  replicaCount: number;
  replicaSize: number;
}

/** The server stops counting the queue here. */
export const QUEUE_COUNT_MAX = 100_000;

export const metrics = (bucket: string) =>
  json<Metrics>(relay("GET", s3.target({ bucket }, { "replication-metrics": 1 }))).catch(
    unless(UNSET, undefined),
  );

export interface Resync {
  arn: string;
  resyncStatus: string;
  startTime: string;
  replicationCount: number;
  completedReplicationSize: number;
  failedReplicationCount: number;
}

export const resyncs = (bucket: string) =>
  json<{ target: Resync[] }>(relay("GET", setting(bucket, "replication-reset-status"))).then(
    ({ target }) => target,
    unless<Resync[]>(UNSET, []),
  );

/** An entry that the server could not read lacks some or all of these. */
export interface Pending {
  object?: string;
  versionId?: string;
  lastModified?: string;
  deletemarker?: boolean;
  rStatus?: string;
  dStatus?: string;
}

export async function backlog(bucket: string, limit: number) {
  const controller = new AbortController();
  const entries: Pending[] = [];
  for await (const page of follow<Pending>("replication/mrf", { bucket }, controller.signal)) {
    if (entries.push(...page) > limit) break;
  }
  controller.abort();
  return { entries: entries.slice(0, limit), isTruncated: entries.length > limit };
}
