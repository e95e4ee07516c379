// The Iceberg catalog of a bucket.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { launch } from "./browser.js";
import { visit } from "./limited-users.js";
import { startNode, succeeded } from "./server.js";

const [browser, node] = await Promise.all([launch(), startNode()]);
after(() => Promise.all([browser.close(), node.stop()]));

// Neither ID fits into a JavaScript number, and both round to the same one.
const SNAPSHOTS = ["9007199254740992001", "9007199254740992002"];
const field = (id, name, type) => ({ id, name, type, required: false });
const schema = {
  type: "struct",
  fields: [
    field(1, "at", "timestamptz"),
    field(2, "buyer", { type: "struct", fields: [field(3, "city", "string")] }),
  ],
};

function post(path, document) {
  const body = JSON.stringify(document).replace(/"(9007\d{15})"/g, "$1");
  return succeeded(node.s3("POST", `/_iceberg/v1/lake/namespaces${path}`, body));
}

test("a bucket shows its namespaces, tables and views, and how to connect", async (t) => {
  await node.put("/lake");
  const person = await visit(t, browser, node);
  await person.open("buckets", { bucket: "lake" });
  await person.follow("Tables");
  await person.sees("No tables yet");
  assert.match(
    await person.role("group", "Settings for DuckDB").innerText(),
    /'lake'.*:\d+\/_iceberg'/s,
  );

  await post("", { namespace: ["sales", "e+u"] });
  const spec = { fields: [{ name: "at_day", transform: "day", "source-id": 1 }] };
  const location = "s3://lake/orders";
  await post("/sales%1Fe%2Bu/tables", { name: "orders", location, schema, "partition-spec": spec });
  const updates = SNAPSHOTS.map((id, at) => ({
    action: "add-snapshot",
    snapshot: {
      "snapshot-id": id,
      "sequence-number": at + 1,
      "timestamp-ms": Date.now(),
      "manifest-list": `${location}/${at}.avro`,
      summary: { operation: "append", "total-records": "1200" },
    },
  }));
  const main = { action: "set-snapshot-ref", "ref-name": "main", type: "branch" };
  await post("/sales%1Fe%2Bu/tables/orders", {
    updates: [...updates, { ...main, "snapshot-id": SNAPSHOTS[0] }],
  });
  const representations = [{ type: "sql", dialect: "spark", sql: "SELECT * FROM orders" }];
  const version = { "timestamp-ms": 1, summary: {}, "default-namespace": [], representations };
  await post("/sales%1Fe%2Bu/views", { name: "all", schema, "view-version": version });

  await person.open("buckets", { bucket: "lake", tables: "" });
  await person.follow("sales");
  await person.follow("e+u");
  await person.role("link", "orders").waitFor();
  await person.judge("tables");
  await person.follow("orders");
  const row = (name) => person.role("row", name).innerText();
  assert.match(await row(/buyer\.city/), /string\s+No/);
  assert.match(await row(/at_day/), /day\s+at/);
  assert.match(await row(new RegExp(SNAPSHOTS[0])), /main.*append\s+1,200\s+–/s);
  assert.doesNotMatch(await row(new RegExp(SNAPSHOTS[1])), /main/);
  await person.judge("table");
  await person.follow("e+u");
  await person.follow("all");
  await person.sees("SELECT * FROM orders");

  // Its manifest lists do not exist.
  const orders = "/sales%1Fe%2Bu/tables/orders";
  await post(orders, {
    updates: [{ action: "set-properties", updates: { "basalt.maintenance": "on" } }],
  });
  await node.s3("POST", `/_iceberg/v1/lake/namespaces${orders}/maintenance`, '{"dry-run":false}');
  await person.open("buckets", { bucket: "lake", tables: "" });
  await person.sees("Freed in total");
  await person.judge("maintenance");
  await person.follow("sales.e+u.orders");
  await person.sees("Metadata size");
  await person.sees("Pending deletion");
  await person.sees("Table maintenance has stopped. Cannot read s3://lake/orders/0.avro");
  await person.open("buckets", { bucket: "lake", tables: "absent" });
  await person.sees("Namespace does not exist: absent");
  person.hasSeenNoFault();
});
