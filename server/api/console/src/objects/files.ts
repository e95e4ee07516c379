// Files and folders that somebody chooses or drops, on their way into the queue of uploads.

import { useLayoutEffect, useState } from "preact/hooks";
import { bucketLock, versionedKeys } from "../api/object-lock";
import { attempt } from "../ui/dialog";
import { confirmUpload } from "./default-retention";
import { enqueue } from "./uploads";

export type Where = { bucket: string; prefix: string };

type Destination = Where & { mayReplace: boolean };

const add = ({ bucket, prefix, mayReplace }: Destination, path: string, file: File) =>
  enqueue({ place: { bucket, key: prefix + path }, file, mayReplace });

/** Reads the bucket's settings at each upload, because they may have changed since the page loaded. */
const begin = (where: Where, addFiles: (to: Destination) => void) =>
  attempt("Nothing was uploaded", async () => {
    const [lock, versioned] = await Promise.all([bucketLock(where.bucket), versionedKeys(where)]);
    confirmUpload(where.bucket, lock, () =>
      addFiles({ ...where, mayReplace: versioned === "all" }),
    );
  });

export function choose(where: Where, what: "files" | "folder") {
  const input = Object.assign(document.createElement("input"), {
    type: "file",
    hidden: true,
    multiple: true,
    webkitdirectory: what === "folder",
  });
  input.onchange = input.oncancel = () => {
    const files = [...input.files!];
    input.remove();
    if (files.length === 0) return;
    begin(where, (to) => {
      for (const file of files) add(to, file.webkitRelativePath || file.name, file);
    });
  };
  document.body.append(input);
  input.click();
}

async function addEntry(to: Destination, entry: FileSystemEntry) {
  if (entry.isFile) {
    const file = await new Promise<File>((...ends) => (entry as FileSystemFileEntry).file(...ends));
    return add(to, entry.fullPath.slice(1), file);
  }
  // It tells a hundred at a time.
  const reader = (entry as FileSystemDirectoryEntry).createReader();
  const next = () => new Promise<FileSystemEntry[]>((...ends) => reader.readEntries(...ends));
  for (let some = await next(); some.length > 0; some = await next()) {
    for (const one of some) await addEntry(to, one);
  }
}

/** Takes what is dropped on the window, and tells whether files are held over it. */
export function useDrop(where: Where, mayUpload: boolean): boolean {
  const [isOver, setOver] = useState(false);
  useLayoutEffect(() => {
    const leaving = new AbortController();
    const on = (
      name: "dragenter" | "dragover" | "dragleave" | "drop",
      take: (event: DragEvent) => void,
    ) =>
      addEventListener(
        name,
        (event) => {
          if (!event.dataTransfer?.types.includes("Files")) return;
          event.preventDefault();
          if (mayUpload && !document.querySelector("dialog")) take(event);
          else event.dataTransfer.dropEffect = "none";
        },
        { signal: leaving.signal },
      );
    // The browser refuses a drop on an element that has just appeared, unless this is accepted too.
    on("dragenter", () => setOver(true));
    on("dragover", () => setOver(true));
    on("dragleave", (event) => setOver(event.relatedTarget !== null));
    on("drop", (event) => {
      setOver(false);
      // The items are readable only during the event.
      const dropped = [...event.dataTransfer!.items].map(
        (item) => [item.webkitGetAsEntry(), item.getAsFile()] as const,
      );
      begin(where, (to) => {
        for (const [entry, file] of dropped) {
          if (entry?.isDirectory)
            attempt(`${entry.name} could not be read completely`, () => addEntry(to, entry));
          else if (file) add(to, file.name, file);
        }
      });
    });
    return () => leaving.abort();
  }, [where.bucket, where.prefix, mayUpload]);
  return isOver;
}
