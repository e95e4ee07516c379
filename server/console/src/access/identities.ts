// Users, groups and policies, as the admin API has them.

import { admin, tell } from "../api/admin";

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
export const groups = async () =>
  Promise.all((await groupNames()).map((group) => tell<Group>("group", { group })));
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

/** In one step, so that nobody has more in between than before or after. */
export async function setPolicies(
  userOrGroup: string,
  isGroup: boolean,
  before: string[],
  after: string[],
) {
  if (before.length === after.length && without(before, after).length === 0) return;
  await admin("PUT", "set-user-or-group-policy", {
    userOrGroup,
    isGroup,
    policyName: after.join(","),
  });
}
