// Users, groups and policies, as the admin API has them.

import { admin, tell } from "../api/admin";
import { unless } from "../api/http";
import { may } from "../api/session";

export interface User {
  name: string;
  status: string;
  policyName?: string;
  memberOf?: string[];
}
export interface Group {
  name: string;
  status: string;
  policy: string;
  members: string[];
}
export interface Policy {
  Statement?: { Effect: string; Action?: string | string[] }[];
}

export const names = (joined = "") => joined.split(",").filter(Boolean);
export const without = (all: string[], others: string[]) =>
  all.filter((one) => !others.includes(one));

export async function users(): Promise<User[]> {
  return Object.entries(await tell<Record<string, User>>("list-users")).map(([name, user]) => ({
    ...user,
    name,
  }));
}

export const groupNames = async () => (await tell<string[] | null>("groups")) ?? [];
export const groupInfo = (group: string) => tell<Group>("group", { group });
export const policies = async () =>
  Object.entries(await tell<Record<string, Policy>>("list-canned-policies"));
export const policyNames = async () => (await policies()).map(([name]) => name);

/** Makes the group where there is none. */
export const join = (group: string, members: string[]) =>
  admin("PUT", "update-group-members", {}, { group, members });

export async function leave(group: string, members: string[]) {
  // Without members, the same call removes the group.
  if (members.length > 0)
    await admin("PUT", "update-group-members", {}, { group, members, isRemove: true });
}

export async function removeGroup({ name, members }: Group) {
  await leave(name, members);
  await admin("PUT", "update-group-members", {}, { group: name, isRemove: true });
}

export type Provider = "builtin" | "ldap";
export interface Entity {
  kind: "user" | "group";
  name: string;
}
export type Mapping = Entity & { policies: string[] };

/** The users and groups of a provider that have policies attached. */
export async function mappings(provider: Provider): Promise<Mapping[]> {
  type Entities = { policyMappings?: { policy: string; users: string[]; groups: string[] }[] };
  const { policyMappings = [] } = await tell<Entities>(`idp/${provider}/policy-entities`);
  return (["group", "user"] as const).flatMap((kind) => {
    const byName = new Map<string, string[]>();
    for (const one of policyMappings)
      for (const name of one[`${kind}s`])
        byName.set(name, [...(byName.get(name) ?? []), one.policy]);
    return [...byName.keys()].sort().map((name) => ({ kind, name, policies: byName.get(name)! }));
  });
}

/** Attaches before it detaches, so that no Deny is missing in between. */
export async function changePolicies(
  provider: Provider,
  { kind, name }: Entity,
  before: string[],
  after: string[],
) {
  const steps = { attach: without(after, before), detach: without(before, after) };
  for (const [step, changed] of Object.entries(steps)) {
    if (changed.length === 0) continue;
    await admin(
      "POST",
      `idp/${provider}/policy/${step}`,
      {},
      { [kind]: name, policies: changed },
    ).catch(unless("XMinioAdminPolicyChangeAlreadyApplied", null));
  }
}

/** Applies only the difference, so that it keeps another administrator's changes. */
export async function setPolicies(entity: Entity, before: string[], after: string[]) {
  const [added, removed] = [without(after, before), without(before, after)];
  if (added.length === 0 || removed.length === 0 || !may("AttachUserOrGroupPolicy"))
    return changePolicies("builtin", entity, before, after);
  // In one step, so that the entity never has both the old and the new permissions.
  const { kind, name } = entity;
  const current = (await mappings("builtin")).find((one) => one.kind === kind && one.name === name);
  await admin("PUT", "set-user-or-group-policy", {
    userOrGroup: name,
    isGroup: kind === "group",
    policyName: [...without(current?.policies ?? [], removed), ...added].join(","),
  });
}
