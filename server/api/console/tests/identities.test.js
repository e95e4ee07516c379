// The identity pages: LDAP mappings, the access keys of all providers, and limited administrators.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { AwsClient } from "aws4fetch";
import { Person, launch } from "./browser.js";
import { startDirectory } from "./directory.js";
import { allow, createUser, deny, offers, policy, visit } from "./limited-users.js";
import { startProvider } from "./provider.js";
import { ROOT, signIn, startNode, succeeded } from "./server.js";

const [ALICE, STAFF] = ["uid=alice,dc=example", "cn=staff,dc=example"];
const env = {
  ...(await startDirectory([ALICE, STAFF])),
  ...(await startProvider({ sub: "oscar", policy: "readonly" })),
};
const [node, browser] = await Promise.all([startNode({ env }), launch()]);
after(() => Promise.all([browser.close(), node.stop()]));

const root = await signIn(node);
await createUser(root, "readonly");
await root.admin("PUT", "update-group-members", { group: "readers", members: ["readonly"] });

const read = async (call) => (await root.admin("GET", call)).json();
const as = async (t, ...user) => visit(t, browser, node, await createUser(root, ...user));

test("a user with only admin:ListUsers can look and change nothing", async (t) => {
  const person = await as(
    t,
    "lister",
    allow("admin:ListUsers"),
    deny("admin:CreateServiceAccount"),
  );
  await person.follow("Users");
  await offers(person, "readers", ["lister", "readonly"]);
  assert.equal(await person.role("link", "Access keys of readonly").count(), 0);
  await person.press("readonly");
  await offers(person, "User readonly", []);
  assert.equal(await person.front.locator("input:visible").count(), 0);
  await person.judge("user-readonly");
  await person.open("keys");
  await offers(person, "No access keys yet", []);
});

test("groups and policies that may only be listed are read-only", async (t) => {
  const person = await as(t, "viewer", allow(["admin:ListGroups", "admin:ListUserPolicies"]));
  await person.follow("Groups");
  await offers(person, "Unknown: requires admin:GetGroup", []);
  await person.follow("Policies");
  await offers(person, "writeonly", Object.keys(await read("list-canned-policies")));
  await person.press("readonly");
  await offers(person, "user readonly", []);
  await person.press("Close");
  await person.follow("LDAP mappings");
  await offers(person, "No LDAP mappings", []);
});

test("a form keeps what the user may not change, and what changed meanwhile", async (t) => {
  for (const action of ["UpdatePolicyAssociation", "AttachUserOrGroupPolicy"]) {
    await root.admin("PUT", "set-user-or-group-policy?userOrGroup=readonly&policyName=readonly");
    const person = await as(t, action, allow(["admin:ListUsers", `admin:${action}`]));
    await person.follow("Users");
    await person.press("Edit readonly");
    await root.admin("POST", "idp/builtin/policy/attach", {
      user: "readonly",
      policies: ["diagnostics"],
    });
    assert.equal(await person.front.locator("input:visible").count(), 1);
    await person.submit("Save", { Policies: "writeonly" });
    const { status, memberOf, policyName } = await read("user-info?accessKey=readonly");
    assert.deepEqual(
      [status, memberOf, policyName],
      ["enabled", ["readers"], "diagnostics,writeonly"],
    );
  }
});

test("a group is disabled and given a policy in one step", async (t) => {
  const person = await visit(t, browser, node);
  await person.follow("Groups");
  await person.press("Edit readers");
  await person.submit("Save", { diagnostics: true, Enabled: false });
  const group = await read("group?group=readers");
  assert.deepEqual([group.status, group.policy], ["disabled", "diagnostics"]);
});

test("policies are attached to LDAP users and groups, and detached", async (t) => {
  const attached = async () => (await read("idp/ldap/policy-entities")).policyMappings;
  const person = await visit(t, browser, node);
  await person.open("policies", { ldap: "" });
  await person.press("Attach policies");
  await person.fill({ "Distinguished name": "cn=typo,dc=example", readwrite: true });
  await person.press("Attach");
  await person.sees("group does not exist");
  await person.submit("Attach", { "Distinguished name": STAFF });
  await person.press("Attach policies");
  await person.choose("Type", "User");
  await person.submit("Attach", { "Distinguished name": "alice", readwrite: true });
  assert.deepEqual(await attached(), [{ policy: "readwrite", users: [ALICE], groups: [STAFF] }]);
  await person.press(`Edit ${ALICE}`);
  await person.submit("Save", { readwrite: false, readonly: true });
  await person.judge("ldap-mappings");
  await person.press(`Detach all from ${STAFF}`);
  await person.submit("Detach");
  assert.deepEqual(await attached(), [{ policy: "readonly", users: [ALICE], groups: [] }]);
});

test("the access keys of all providers are listed, with temporary credentials", async (t) => {
  const oscar = await Person.at(browser, node.console);
  await oscar.press("Continue with Acme");
  await oscar.follow("Allow");
  await oscar.follow("Access keys");
  await oscar.press("Create access key");
  await oscar.submit("Create", { Name: "notebook" });
  const own = await oscar.field("Access key").inputValue();
  await oscar.press("Close");
  await offers(oscar, "notebook", ["Create access key", own, `Delete ${own}`]);

  await root.admin("POST", "idp/ldap/policy/attach", { user: ALICE, policies: ["writeonly"] });
  await root.admin("PUT", "idp/ldap/add-service-account", {
    targetUser: "alice",
    accessKey: "alice-key",
    secretKey: "secret of the key",
  });
  const sts = new AwsClient({
    accessKeyId: ROOT.name,
    secretAccessKey: ROOT.secret,
    service: "sts",
  });
  const form = {
    Action: "AssumeRole",
    Version: "2011-06-15",
    Policy: JSON.stringify(policy(allow("s3:ListBucket"))),
  };
  const issued = await succeeded(
    sts.fetch(node.url, {
      body: String(new URLSearchParams(form)),
      headers: { "content-type": "application/x-www-form-urlencoded" },
    }),
  );
  const [, temporary] = /<AccessKeyId>([^<]+)/.exec(await issued.text());

  const person = await visit(t, browser, node);
  await person.follow("Access keys");
  await person.follow("All users");
  for (const owner of [`${ALICE} (LDAP)`, "oscar (OpenID)"]) await person.sees(owner);
  await person.judge("all-keys");
  await person.press(temporary);
  await offers(person, "s3:ListBucket", []);
  await person.press("Close");
  await person.press("Edit alice-key");
  await root.admin("POST", "update-service-account?accessKey=alice-key", {
    newPolicy: policy(allow("s3:GetObject")),
  });
  await person.submit("Save", { Enabled: false });
  const key = await read("info-access-key?accessKey=alice-key");
  assert.deepEqual([key.accountStatus, key.impliedPolicy], ["off", false]);
});
