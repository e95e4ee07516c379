// Renders docs/runbooks as one static page, which a node serves without a session, without quorum
// and without internet access. The style sheet shows only the runbook that the fragment names.

import { readFileSync, readdirSync } from "node:fs";
import { posix } from "node:path";
import { Marked, Renderer } from "marked";

const FOLDER = "../../../docs/runbooks";

const slug = (heading) =>
  heading
    .toLowerCase()
    .replace(/[^\w -]/g, "")
    .replaceAll(" ", "-");

function article(file) {
  const name = posix.basename(file, ".md");
  const renderer = {
    heading({ tokens, depth, text }) {
      return `<h${depth} id="${name}.${slug(text)}">${this.parser.parseInline(tokens)}</h${depth}>`;
    },
    link({ href, tokens }) {
      const [text, [path, anchor]] = [this.parser.parseInline(tokens), href.split("#")];
      if (path !== "" && !/^[\w-]+\.md$/.test(path))
        return `${text} <span class="muted">(${posix.join("docs/runbooks", path)})</span>`;
      const runbook = posix.basename(path, ".md") || name;
      return `<a href="#${runbook}${anchor ? `.${anchor}` : ""}">${text}</a>`;
    },
    // Whatever scrolls has to be reachable by keyboard.
    code(token) {
      return Renderer.prototype.code.call(this, token).replace("<pre>", '<pre tabindex="0">');
    },
    table(token) {
      return `<div class="card table" tabindex="0">${Renderer.prototype.table.call(this, token)}</div>`;
    },
  };
  const html = new Marked({ renderer }).parse(readFileSync(`${FOLDER}/${file}`, "utf8"));
  return `<article id="${name}">${html}</article>`;
}

export function runbooksPage() {
  const files = readdirSync(FOLDER).filter((file) => file.endsWith(".md"));
  const articles = files.toSorted().map(article).join("\n");
  const template = readFileSync("src/runbooks.html", "utf8");
  return Buffer.from(template.replace("<!-- runbooks -->", () => articles));
}
