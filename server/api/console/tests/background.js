// What the tests of the pages on background work share.

import { Person } from "./browser.js";
import { signIn, succeeded } from "./server.js";

/** Calls the admin API from outside the browser. */
export async function admin(node, method, call) {
  const text = await (await succeeded(node.s3(method, `/minio/admin/v3/${call}`))).text();
  return text && JSON.parse(text);
}

/** Like `mc admin config set`. The console's relay encrypts the body. */
export async function configure(node, body) {
  const { cookie, token } = await signIn(node);
  await succeeded(
    fetch(`${node.console}/api/relay?to=/minio/admin/v3/set-config-kv`, {
      method: "PUT",
      headers: { cookie, "x-console-token": token },
      body,
    }),
  );
}

/** Signs in a new user who has only this admin action. */
export async function personWith(browser, node, action) {
  const [root, name, secret] = [await signIn(node), `may-${action}`, "a user's secret"];
  await root.admin("PUT", `add-canned-policy?name=${name}`, {
    Version: "2012-10-17",
    Statement: [{ Effect: "Allow", Action: [`admin:${action}`] }],
  });
  await root.admin("PUT", `add-user?accessKey=${name}`, { secretKey: secret, status: "enabled" });
  await root.admin(
    "PUT",
    `set-user-or-group-policy?userOrGroup=${name}&isGroup=false&policyName=${name}`,
  );
  const person = await Person.at(browser, node.console);
  await person.signIn({ name, secret });
  return person;
}

/** Waits until each of these labels has its value within `area`. */
export async function shows(area, figures) {
  for (const [label, value] of Object.entries(figures)) {
    await area
      .locator(`dt:text-is("${label}") + dd, [data-label="${label}"]`)
      .getByText(value, { exact: true })
      .first()
      .waitFor();
  }
}
