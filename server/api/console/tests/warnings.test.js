// The banner shows a node's warnings until their cause ends.

import { execFileSync } from "node:child_process";
import { after, test } from "node:test";
import { Person, launch } from "./browser.js";
import { ROOT, newFolder, signIn, startNode } from "./server.js";

const [original, browser] = await Promise.all([startNode(), launch()]);
const backup = `${newFolder()}/backup`;
execFileSync(process.env.SERVER, ["backup", original.url, "--quiet", "--to", backup], {
  env: { MINIO_ROOT_USER: ROOT.name, MINIO_ROOT_PASSWORD: ROOT.secret },
});
const copy = await startNode({ drives: [`${backup}/drive1`] });
after(() => Promise.all([browser.close(), original.stop(), copy.stop()]));

test("a server on a backup names the command that activates it", async () => {
  const person = await Person.at(browser, copy.console);
  await person.signIn();
  const banner = person.page.getByRole("region", { name: "Cluster health" });
  await banner.getByText("basalt admin activate").waitFor();
  await (await signIn(copy)).admin("POST", "activate");
  await banner.locator(".note").waitFor({ state: "detached" });
  await person.hasSeenNoFault();
});
