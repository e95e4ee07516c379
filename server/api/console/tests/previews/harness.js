// Runs the preview readers in Node, and makes their samples with the interpreter in PYTHON.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { newFolder } from "../server.js";

const beside = (path) => fileURLToPath(new URL(path, import.meta.url));

const outfile = `${newFolder()}/read.mjs`;
await build({
  entryPoints: [beside("../../src/preview/read.ts")],
  bundle: true,
  format: "esm",
  outfile,
});
const { readContent } = await import(outfile);

/** Adds `bytesRead`, and the sheet as plain arrays with marks in angle quotes. */
export async function preview(name, body, more) {
  const bytes = new Uint8Array(Buffer.from(body));
  let bytesRead = 0;
  const range = async (from, to) => {
    const part = bytes.slice(from, to);
    bytesRead += part.length;
    return part.buffer;
  };
  const content = await readContent({
    name,
    size: bytes.length,
    contentType: "",
    contentEncoding: "",
    range,
    ...more,
  });
  return {
    ...content,
    bytesRead,
    names: content.sheet?.columns.map((column) => column.name),
    rows: content.sheet?.rows.map((row) =>
      row.map(({ text, mark }) => (mark ? `${text}«${mark}»` : text)),
    ),
  };
}

function python(args, options) {
  assert(process.env.PYTHON, "PYTHON is not set: run cargo xtask console");
  return execFileSync(process.env.PYTHON, ["-B", ...args], { maxBuffer: Infinity, ...options });
}

/** Returns the folder with the files of write.py. */
export function writeParquet() {
  const cwd = newFolder();
  python([beside("write.py")], { cwd });
  return cwd;
}

const ZSTD =
  "import sys, pyarrow; sys.stdout.buffer.write(pyarrow.compress(sys.stdin.buffer.read(), 'zstd'))";
export const zstd = (input) => python(["-c", ZSTD], { input });
