// Reads and edits the statements of a bucket policy that open objects to everybody. An edit keeps
// denials, conditions and the rights of named principals.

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
  /** Matches keys, such as `images/*`. */
  pattern: string;
  actions: string[];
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
  const found = new Map<string, string[]>();
  for (const { Resource, Action } of (await read(bucket)).Statement.filter(isOpen))
    for (const resource of list(Resource).filter((one) => one.startsWith(objectsOf(bucket)))) {
      const pattern = resource.slice(objectsOf(bucket).length);
      found.set(pattern, [...new Set([...(found.get(pattern) ?? []), ...list(Action)])]);
    }
  return [...found].map(([pattern, actions]) => ({ pattern, actions }));
}

/** Allows downloads, but no listing. */
export const add = (bucket: string, prefix: string) =>
  edit(bucket, (statements) => [
    ...statements,
    {
      Effect: "Allow",
      Principal: { AWS: ["*"] },
      Action: ["s3:GetObject"],
      Resource: [`${objectsOf(bucket)}${prefix}*`],
    },
  ]);

/** Also withdraws the listing of the prefix, which `anonymous set download` allows. */
export function remove(bucket: string, pattern: string) {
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
  return edit(bucket, (statements) => {
    const rest = statements.flatMap(reduced);
    const isPrivate = rest.filter(isForEverybody).every(onlyLocates);
    return isPrivate ? rest.filter((statement) => !onlyLocates(statement)) : rest;
  });
}
