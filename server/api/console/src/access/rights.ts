// Which changes to identities the signed-in user may make. These follow the checks of the admin
// calls, several of which accept either of two actions.

import { may, standing } from "../api/session";

const session = () => standing.value?.session;

/** As in the admin API, no name means the caller. */
export const isSelf = (user?: string) => !user || user === (session()?.user ?? session()?.name);

/** Users may act on their own keys without an Allow, unless their access key is restricted. */
export const mayFor = (user: string | undefined, action: string) =>
  isSelf(user) ? (session()?.ownActions?.includes(`admin:${action}`) ?? true) : may(action);

/** A restricted key cannot edit its user's keys, and the keys that it creates get its policy. */
export const passesOnRestriction = (user?: string) =>
  isSelf(user) && session()?.isRestricted === true;

export const mayAttach = () => may("AttachUserOrGroupPolicy") || may("UpdatePolicyAssociation");
export const mayLeave = () => may("RemoveUserFromGroup") || may("AddUserToGroup");
export const maySetStatus = (kind: "User" | "Group", status = "enabled") =>
  may(`Enable${kind}`) || (status === "enabled" && may(`Disable${kind}`));
