// Files and folders that somebody chooses or drops, on their way into the queue of uploads.

import { useLayoutEffect, useState } from "preact/hooks";
import { attempt } from "../ui/dialog";
import { confirmUpload } from "./default-retention";
import { enqueue } from "./uploads";

export type Where = { bucket: string; prefix: string };

const add = ({ bucket, prefix }: Where, path: string, file: File) =>
  enqueue({ bucket, key: prefix + path }, file);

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
    confirmUpload(where.bucket, () => {
      for (const file of files) add(where, file.webkitRelativePath || file.name, file);
    });
  };
  document.body.append(input);
  input.click();
}

async function addEntry(where: Where, entry: FileSystemEntry) {
  if (entry.isFile) {
    const file = await new Promise<File>((...ends) => (entry as FileSystemFileEntry).file(...ends));
    return add(where, entry.fullPath.slice(1), file);
  }
  // It tells a hundred at a time.
  const reader = (entry as FileSystemDirectoryEntry).createReader();
  const next = () => new Promise<FileSystemEntry[]>((...ends) => reader.readEntries(...ends));
  for (let some = await next(); some.length > 0; some = await next()) {
    for (const one of some) await addEntry(where, one);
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
      confirmUpload(where.bucket, () => {
        for (const [entry, file] of dropped) {
          if (entry?.isDirectory)
            attempt(`${entry.name} could not be read completely`, () => addEntry(where, entry));
          else if (file) add(where, file.name, file);
        }
      });
    });
    return () => leaving.abort();
  }, [where.bucket, where.prefix, mayUpload]);
  return isOver;
}
