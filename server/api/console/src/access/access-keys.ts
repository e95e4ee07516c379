// Lists the service accounts and temporary credentials of built-in, LDAP and OpenID users.

import { tell } from "../api/admin";
import { unless } from "../api/http";
import { users } from "./identities";

export interface Key {
  accessKey: string;
  parentUser: string;
  accountStatus: "on" | "off";
  impliedPolicy: boolean;
  expiration: string;
  name?: string;
  description?: string;
  policy?: string;
  isTemporary?: boolean;
  /** The owner with its provider, in the list of all keys. */
  owner?: string;
  isOfRoot?: boolean;
}

type Keys = { serviceAccounts: Key[] | null; stsKeys?: Key[] | null };
type ByUser = Record<string, Keys>;
type ByProvider = { configName: string; users: (Keys & { ID: string })[] }[];

/** 0 is never. */
export const endOf = (key?: Key) => (key ? Date.parse(key.expiration) : 0);

const flatten = ({ serviceAccounts, stsKeys }: Keys, extra?: Partial<Key>): Key[] => [
  ...(serviceAccounts ?? []).map((key) => ({ ...key, ...extra })),
  ...(stsKeys ?? []).map((key) => ({ ...key, ...extra, isTemporary: true })),
];

/** Without `user`, the caller's. */
export async function keysOf(user?: string): Promise<Key[]> {
  const found = await tell<ByUser>("list-access-keys-bulk", { users: user, listType: "all" });
  return Object.values(found).flatMap((keys) => flatten(keys));
}

export async function allKeys(): Promise<Key[]> {
  const query = { all: true, listType: "all" };
  const [stored, builtin, ldap, openid] = await Promise.all([
    users(),
    tell<ByUser>("list-access-keys-bulk", query),
    tell<ByUser>("idp/ldap/list-access-keys-bulk", query).catch(
      unless<ByUser>("XMinioLDAPNotEnabled", {}),
    ),
    tell<ByProvider>("idp/openid/list-access-keys-bulk", { ...query, allConfigs: true }).catch(
      unless("XMinioAdminNoSuchConfigTarget", []),
    ),
  ]);
  const names = new Set(stored.map((user) => user.name));
  return [
    ...Object.entries(builtin).flatMap(([owner, keys]) =>
      flatten(keys, { owner, isOfRoot: !names.has(owner) }),
    ),
    ...Object.entries(ldap).flatMap(([dn, keys]) => flatten(keys, { owner: `${dn} (LDAP)` })),
    ...openid.flatMap((provider) => {
      const title = provider.configName === "_" ? "OpenID" : `OpenID ${provider.configName}`;
      return provider.users.flatMap((user) => flatten(user, { owner: `${user.ID} (${title})` }));
    }),
  ];
}

export async function withPolicy(key: Key): Promise<Key> {
  if (key.impliedPolicy) return key;
  const { policy } = await tell<Key>("info-access-key", { accessKey: key.accessKey });
  return { ...key, policy };
}
