// Builds dist/, which the server embeds; with --check, fails unless dist/ is what the sources give.
// The compressor is a locked package and not the zlib of Node, so the bytes are the same everywhere.

import { readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build } from "esbuild";
import { gzipSync } from "fflate";
import { runbooksPage } from "./build-runbooks.js";

const OPTIONS = {
  external: ["./brotli.js", "./parquet.js", "./text.js", "./pdf.js"],
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome114", "firefox125", "safari17"],
  legalComments: "none",
  outdir: "dist",
  write: false,
};

// The frame imports the start, so the chunk that they share is all of the start, in one request.
const pages = await build({
  ...OPTIONS,
  entryPoints: ["src/main.tsx", "src/frame.tsx"],
  splitting: true,
  chunkNames: "console",
});
const others = await build({
  ...OPTIONS,
  entryPoints: {
    console: "src/styles/all.css",
    brotli: "src/preview/brotli.ts",
    parquet: "src/preview/parquet.ts",
    text: "src/preview/text.ts",
    pdf: "src/objects/pdf.ts",
    "pdf-worker": "pdfjs-dist/legacy/build/pdf.worker.mjs",
    // For scanned pages. The worker asks for them by these names.
    jbig2_nowasm_fallback: "pdfjs-dist/wasm/jbig2_nowasm_fallback.js",
    openjpeg_nowasm_fallback: "pdfjs-dist/wasm/openjpeg_nowasm_fallback.js",
    runbooks: "src/runbooks.ts",
  },
});
const outputFiles = [...pages.outputFiles, ...others.outputFiles].filter(
  (file) => basename(file.path) !== "main.js",
);

const bundled = Object.keys(JSON.parse(readFileSync("package.json")).dependencies);
const licenses = [
  ...bundled.map((name) => `${name}/LICENSE`),
  "@uwdata/wk-geojson/LICENSE",
  ...["JBIG2", "PDFJS_JBIG2", "OPENJPEG", "PDFJS_OPENJPEG"].map(
    (name) => `pdfjs-dist/wasm/LICENSE_${name}`,
  ),
].map((path) => `# ${path}\n\n${readFileSync(`node_modules/${path}`)}`);
const files = [
  ...outputFiles.map((file) => [basename(file.path), file.contents]),
  ...["index.html", "icon.svg"].map((name) => [name, readFileSync(`src/${name}`)]),
  ["runbooks.html", runbooksPage()],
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
