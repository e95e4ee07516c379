// Builds dist/, which the server embeds; with --check, fails unless dist/ is what the sources give.
// The compressor is a locked package and not the zlib of Node, so the bytes are the same everywhere.

import { readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build } from "esbuild";
import { gzipSync } from "fflate";

const { outputFiles } = await build({
  entryPoints: [
    { in: "src/main.tsx", out: "console" },
    { in: "src/styles/all.css", out: "console" },
    { in: "src/objects/parquet.ts", out: "parquet" },
  ],
  external: ["./parquet.js"],
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome114", "firefox125", "safari17"],
  legalComments: "none",
  outdir: "dist",
  write: false,
});

const bundled = Object.keys(JSON.parse(readFileSync("package.json")).dependencies);
const licenses = bundled.map(
  (name) => `# ${name}\n\n${readFileSync(`node_modules/${name}/LICENSE`)}`,
);
const files = [
  ...outputFiles.map((file) => [basename(file.path), file.contents]),
  ...["index.html", "icon.svg"].map((name) => [name, readFileSync(`src/${name}`)]),
  ["licenses.txt", Buffer.from(licenses.join("\n\n"))],
];

for (const [name, contents] of files) {
  const [path, gzipped] = [`dist/${name}.gz`, gzipSync(contents, { level: 9, mtime: 0 })];
  if (!process.argv.includes("--check")) {
    writeFileSync(path, gzipped);
  } else if (!readFileSync(path).equals(gzipped)) {
    console.error(`${path} is not what the sources give: run cargo xtask console --write`);
    process.exitCode = 1;
  }
}
