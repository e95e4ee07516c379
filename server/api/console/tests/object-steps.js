// Steps that the tests of object status and of permissions share.

import { createHash } from "node:crypto";

export const WITH_LOCK = { "x-amz-bucket-object-lock-enabled": "true" };
export const [MODE, UNTIL, HOLD] = ["mode", "retain-until-date", "legal-hold"].map(
  (name) => `x-amz-object-lock-${name}`,
);
/** With seconds, which the date field cannot show. */
export const FAR = "2090-06-15T12:00:30.000Z";
export const CONFIRM = "I understand that this cannot be undone";

export const configure = (node, path, document) =>
  node.put(path, document, { "content-md5": createHash("md5").update(document).digest("base64") });

/** The text of one row in an object's status card. */
export const statusRow = (person, name) => person.front.locator(`dt:text-is("${name}") + dd`);

export async function uploadFiles(person, files) {
  const [chooser] = await Promise.all([
    person.page.waitForEvent("filechooser"),
    person.press("Upload files"),
  ]);
  await chooser.setFiles(files);
}

export const uploadText = (person, name) =>
  uploadFiles(person, { name, mimeType: "text/plain", buffer: Buffer.from(name) });

/** Returns whether the page accepted the drag. */
export async function dropFiles({ page }, files) {
  const devtools = await page.context().newCDPSession(page);
  const data = { items: [], files, dragOperationsMask: 1 };
  const drag = (type) => devtools.send("Input.dispatchDragEvent", { type, x: 700, y: 400, data });
  await page.evaluate(() =>
    addEventListener("dragover", (event) => (window.dropEffect = event.dataTransfer.dropEffect)),
  );
  await drag("dragEnter");
  await drag("dragOver");
  const effect = await (await page.waitForFunction(() => window.dropEffect)).jsonValue();
  await drag("drop");
  return effect !== "none";
}
