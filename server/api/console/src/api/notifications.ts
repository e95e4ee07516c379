// A bucket's event notification rules.

import { parse, put, replaceRule, setting } from "./configuration";
import { relay } from "./http";
import * as xml from "./xml";

export interface Rule {
  id: string;
  arn: string;
  events: string[];
  filter: { prefix?: string; suffix?: string };
}

export async function rules(bucket: string): Promise<Rule[]> {
  const root = await parse(await relay("GET", setting(bucket, "notification")));
  return xml.children(root, "QueueConfiguration").map((rule) => ({
    id: xml.text(rule, "Id"),
    arn: xml.text(rule, "Queue"),
    events: xml.texts(rule, "Event"),
    filter: Object.fromEntries(
      [...rule.querySelectorAll("FilterRule")].map((one) => [
        xml.text(one, "Name"),
        xml.text(one, "Value"),
      ]),
    ),
  }));
}

function writeRule({ id, arn, events, filter }: Rule) {
  const FilterRule = Object.entries(filter).map(([Name, Value]) =>
    Value === undefined ? undefined : { Name, Value },
  );
  return { Id: id, Filter: { S3Key: { FilterRule } }, Event: events, Queue: arn };
}

export async function change(bucket: string, before?: Rule, after?: Rule) {
  const QueueConfiguration = replaceRule(await rules(bucket), before, after).map(writeRule);
  await put(bucket, "notification", xml.write("NotificationConfiguration", { QueueConfiguration }));
}
