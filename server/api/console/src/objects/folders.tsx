// Moving between folders: the path, a new folder, and the way on from one that may not be listed.

import { ChevronRight, EyeOff, Folder } from "lucide-preact";
import { tell } from "../api/admin";
import { relay, unless } from "../api/http";
import { type BucketLock, bucketLock } from "../api/object-lock";
import * as s3 from "../api/s3";
import { standing } from "../api/session";
import { go, href, useLoad } from "../state";
import { FormDialog, attempt, show } from "../ui/dialog";
import { Field, type Values, useSubmit } from "../ui/form";
import { Empty } from "../ui/parts";
import { DefaultRetention } from "./default-retention";
import type { Where } from "./files";

export function Path({ bucket, prefix }: Where) {
  const folders = prefix.split("/").slice(0, -1);
  return (
    <nav class="path" aria-label="Path">
      <a href={href("buckets")}>Buckets</a>
      {[bucket, ...folders].map((name, depth) => (
        <>
          <ChevronRight />
          <a
            href={href("buckets", { bucket, prefix: [...folders.slice(0, depth), ""].join("/") })}
            aria-current={depth === folders.length ? "location" : undefined}
          >
            <bdi>{name || "/"}</bdi>
          </a>
        </>
      ))}
    </nav>
  );
}

export const createFolder = (where: Where) =>
  attempt("Cannot create a folder", async () =>
    show(<NewFolder {...where} lock={await bucketLock(where.bucket)} />),
  );

function NewFolder({ bucket, prefix, lock }: Where & { lock: BucketLock }) {
  const create = async (values: Values) => {
    const key = `${prefix}${values.text("name").replace(/^\/+|\/+$/g, "")}/`;
    await relay("PUT", s3.target({ bucket, key }), { headers: { "if-none-match": "*" } }).catch(
      unless("PreconditionFailed", null),
    );
    go(href("buckets", { bucket, prefix: key }));
  };
  return (
    <FormDialog title="New folder" verb="Create" onSubmit={create}>
      <Field label="Name" name="name" required />
      <DefaultRetention lock={lock} what="the folder's empty object" />
    </FormDialog>
  );
}

const folderOf = (key: string) => key.slice(0, key.lastIndexOf("/") + 1);

/** The folders below this one that the user's policies name in an Allow statement. */
async function grantedFolders({ bucket, prefix }: Where): Promise<string[]> {
  type Statement = { Effect: string; Resource?: string | string[] };
  const { Policy } = await tell<{ Policy: { Statement?: Statement[] } }>("accountinfo");
  const start = `arn:aws:s3:::${bucket}/`;
  const folders = (Policy.Statement ?? [])
    .flatMap(({ Effect, Resource = [] }) => (Effect === "Allow" ? Resource : []))
    .map((arn) => arn.replace(/\$\{(aws|ldap):username\}/g, () => standing.value!.session!.name))
    .filter((arn) => arn.startsWith(start + prefix))
    .map((arn) => folderOf(arn.slice(start.length).split(/[*?]|\$\{/)[0]));
  return [...new Set(folders)].filter((folder) => folder.length > prefix.length);
}

export function Unlisted({ bucket, prefix, mayUpload }: Where & { mayUpload: boolean }) {
  const folders = useLoad(() => grantedFolders({ bucket, prefix })).data;
  const { onSubmit } = useSubmit(async (values) => {
    const key = prefix + values.text("path");
    go(
      href("buckets", { bucket, prefix: folderOf(key), key: key.endsWith("/") ? undefined : key }),
    );
  });
  return (
    <div class="card unlisted">
      <Empty icon={EyeOff} title="You may not list this folder">
        {mayUpload ? "You can still upload to it." : "Listing requires s3:ListBucket."}
      </Empty>
      <form class="stack" onSubmit={onSubmit}>
        {folders?.map((folder) => (
          <a class="name folder" href={href("buckets", { bucket, prefix: folder })}>
            <Folder />
            <bdi>{folder.slice(prefix.length)}</bdi>
          </a>
        ))}
        <Field
          label="Open by name"
          name="path"
          required
          hint="End the name of a folder with a slash."
        />
        <button class="button">Open</button>
      </form>
    </div>
  );
}
