// Edits the statements of a bucket policy that open objects to everybody. An edit keeps denials,
// conditions and the rights of named principals. What is open, before and after, the server says.

import * as buckets from "./buckets";

type Many = string | string[];

interface Statement {
  Effect: string;
  Principal?: "*" | { AWS?: Many };
  Action?: Many;
  Resource?: Many;
  Condition?: Record<string, Record<string, Many>>;
}

export interface PublicPrefix {
  /** Matches keys, such as `images/*`. Outside the bucket's keys, it is the whole resource. */
  pattern: string;
  actions: string[];
  isConditional: boolean;
  /** Whether `remove` can find its statements. */
  isRemovable: boolean;
}

const list = (many?: Many) => [many ?? []].flat();
const objectsOf = (bucket: string) => `arn:aws:s3:::${bucket}/`;

const isForEverybody = ({ Effect, Principal }: Statement) =>
  Effect === "Allow" && (Principal === "*" || list(Principal?.AWS).includes("*"));
const isOpen = (statement: Statement) =>
  isForEverybody(statement) && Object.keys(statement.Condition ?? {}).length === 0;

async function read(bucket: string): Promise<{ Version: string; Statement: Statement[] }> {
  const policy = JSON.parse((await buckets.policy(bucket)) || '{ "Version": "2012-10-17" }');
  return { ...policy, Statement: [policy.Statement ?? []].flat() };
}

async function edit(bucket: string, change: (statements: Statement[]) => Statement[]) {
  const policy = await read(bucket);
  const Statement = change(policy.Statement);
  const document = Statement.length > 0 ? JSON.stringify({ ...policy, Statement }) : "";
  await buckets.setPolicy(bucket, document);
}

export async function all(bucket: string): Promise<PublicPrefix[]> {
  const { grants } = await buckets.anonymousAccess(bucket);
  // The bucket itself is named only if no prefix accounts for its statements.
  const ofObjects = grants.filter(({ resource }) => resource !== bucket);
  const found = new Map<string, PublicPrefix>();
  for (const { resource, actions, isConditional } of ofObjects.length > 0 ? ofObjects : grants) {
    const isOfKeys = resource.startsWith(`${bucket}/`);
    const id = `${isConditional} ${resource}`;
    found.set(id, {
      pattern: isOfKeys ? resource.slice(bucket.length + 1) : `arn:aws:s3:::${resource}`,
      actions: [...new Set([...(found.get(id)?.actions ?? []), ...actions])],
      isConditional,
      isRemovable: isOfKeys && !isConditional,
    });
  }
  return [...found.values()];
}

/** Allows downloads, but no listing. */
export async function add(bucket: string, prefix: string) {
  await edit(bucket, (statements) => [
    ...statements,
    {
      Effect: "Allow",
      Principal: { AWS: ["*"] },
      Action: ["s3:GetObject"],
      Resource: [`${objectsOf(bucket)}${prefix}*`],
    },
  ]);
  const { permission, isBlocked } = await buckets.anonymousAccess(bucket, prefix);
  if (permission !== "private") return;
  const obstacle = isBlocked ? "the public access block" : "a denial in the access policy";
  throw new Error(`The prefix is saved, but ${obstacle} keeps it private. Change that to open it.`);
}

/** Also withdraws the listing of the prefix, which `anonymous set download` allows. */
export async function remove(bucket: string, pattern: string) {
  const [objects, prefix] = [objectsOf(bucket) + pattern, pattern.replace(/\*$/, "")];
  const reduced = (statement: Statement): Statement[] => {
    const listed = statement.Condition?.StringEquals;
    if (isForEverybody(statement) && listed && list(listed["s3:prefix"]).includes(prefix)) {
      listed["s3:prefix"] = list(listed["s3:prefix"]).filter((one) => one !== prefix);
      return listed["s3:prefix"].length > 0 ? [statement] : [];
    }
    if (!isOpen(statement) || !statement.Resource) return [statement];
    const Resource = list(statement.Resource).filter(
      (one) => one !== objects && (prefix !== "" || `${one}/` !== objectsOf(bucket)),
    );
    return Resource.length > 0 ? [{ ...statement, Resource }] : [];
  };
  const onlyLocates = (statement: Statement) =>
    isOpen(statement) && list(statement.Action).join() === "s3:GetBucketLocation";
  await edit(bucket, (statements) => {
    const rest = statements.flatMap(reduced);
    const isLast = rest.filter(isForEverybody).every(onlyLocates);
    return isLast ? rest.filter((statement) => !onlyLocates(statement)) : rest;
  });
  const { grants } = await buckets.anonymousAccess(bucket, pattern.replace(/[*?].*/s, ""));
  const left = grants.find((one) => one.coversPrefix || one.resource === `${bucket}/${pattern}`);
  if (left)
    throw new Error(
      `Anonymous clients still have access through ${left.resource}. Edit the access policy to withdraw it.`,
    );
}
