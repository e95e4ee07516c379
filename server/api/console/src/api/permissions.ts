// What the signed-in user's policies allow on a bucket, a folder or an object. Pages use this to
// leave out actions that would be denied. The server still authorizes every request.

import { type Load, useLoad } from "../state";
import { Refusal, call, json } from "./http";
import { may } from "./session";

/**
 * Without `bucket`, an action is allowed if it may be allowed on some bucket. Without `key`, an
 * object action is allowed if it may be allowed on some key directly in the folder `prefix`, or
 * anywhere in the bucket if that is undefined.
 */
export interface Resource {
  bucket?: string;
  key?: string;
  prefix?: string;
}

/** Takes an action as policies spell it, such as `s3:PutObject` or `admin:SetBucketQuota`. */
export type Can = (action: `s3:${string}` | `admin:${string}`) => boolean;

export async function permissions({ bucket, key, prefix }: Resource): Promise<Can> {
  try {
    const answer = call("GET", "permissions", { bucket, key, prefix });
    const { actions } = await json<{ actions: string[] }>(answer);
    return (action) => actions.includes(action);
  } catch (error) {
    // A node of an earlier release lacks the call, and policies may be unreadable in an outage.
    if (!(error instanceof Refusal && error.status >= 500)) throw error;
    return (action) => action.startsWith("s3:") || may(action.slice("admin:".length));
  }
}

export const usePermissions = (resource: Resource): Load<Can> =>
  useLoad(() => permissions(resource), [resource.bucket, resource.key, resource.prefix]);

/** Allows nothing until the permissions have loaded. */
export const useCan = (resource: Resource): Can => usePermissions(resource).data ?? (() => false);
