// The editor of policies. What is typed is checked by the server's own reader of policies.

import { CircleAlert, CircleCheck } from "lucide-preact";
import { useEffect, useId, useRef, useState } from "preact/hooks";
import { call, json } from "../api/http";
import { indented } from "../format";
import { Button } from "../ui/parts";

const PAUSE_MS = 250;

/** A policy for a bucket: so much on the bucket itself, so much on its objects. */
function policy(bucket: string, writes: boolean, Principal?: object): string {
  const allow = (actions: string[], resource: string) => ({
    Effect: "Allow",
    Principal,
    Action: actions.map((one) => `s3:${one}`),
    Resource: [`arn:aws:s3:::${resource}`],
  });
  const writing = writes
    ? ["PutObject", "DeleteObject", "AbortMultipartUpload", "ListMultipartUploadParts"]
    : [];
  const Statement = [
    allow(["GetBucketLocation", "ListBucket"], bucket),
    allow(["GetObject", ...writing], `${bucket}/*`),
  ];
  return indented({ Version: "2012-10-17", Statement });
}

function templates(bucket?: string): [string, string][] {
  if (!bucket)
    return [
      ["Read a bucket", policy("my-bucket", false)],
      ["Read and write a bucket", policy("my-bucket", true)],
    ];
  const anybody = { AWS: ["*"] };
  return [
    ["Private", ""],
    ["Public read", policy(bucket, false, anybody)],
    ["Public read and write", policy(bucket, true, anybody)],
  ];
}

function select(area: HTMLTextAreaElement, line: number) {
  const lines = area.value.split("\n");
  const end = lines.slice(0, line).join("\n").length;
  area.focus();
  area.setSelectionRange(end - lines[line - 1].length, end);
  area.scrollTop = (area.scrollHeight * line) / lines.length - area.clientHeight / 2;
}

/** What the server says about a document: why it is not valid, or what it allows unlike in S3. */
interface Check {
  fault: string | null;
  warning?: string | null;
}

export const check = (text: string, bucket?: string) =>
  json<Check>(call("POST", "check", { bucket }, { body: text }));

/** Of a bucket's policy, which may be empty, where one is named; else of an identity's. */
export function PolicyEditor({ bucket, initial }: { bucket?: string; initial?: string }) {
  const id = useId();
  const [text, setText] = useState(initial ?? templates(bucket)[0][1]);
  const [verdict, setVerdict] = useState<Check & { text: string }>();
  const isPrivate = bucket !== undefined && !text.trim();
  useEffect(() => {
    let isWanted = !isPrivate;
    const timer = setTimeout(async () => {
      const checked = await check(text, bucket).catch((error: Error) => ({ fault: error.message }));
      if (isWanted) setVerdict({ text, ...checked });
    }, PAUSE_MS);
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [text]);
  const fault = verdict?.text === text ? verdict.fault : undefined;
  const area = useRef<HTMLTextAreaElement>(null);
  const line = Number(fault?.match(/.*\bline (\d+)/)?.[1]);
  return (
    <div class="field">
      <div class="row apart">
        <label for={id}>Policy document</label>
        <div class="row tight" role="group" aria-label="Templates">
          {templates(bucket).map(([title, document]) => (
            <Button onClick={() => setText(document)}>{title}</Button>
          ))}
        </div>
      </div>
      <textarea
        ref={area}
        id={id}
        name="policy"
        class="mono"
        rows={16}
        spellcheck={false}
        required={!bucket}
        value={text}
        aria-invalid={Boolean(fault)}
        aria-describedby={`${id}-verdict`}
        onInput={(event) => setText(event.currentTarget.value)}
      />
      <div id={`${id}-verdict`} role="status">
        {fault === undefined && (
          <p class="note plain">
            {isPrivate ? "No policy: access depends on each user's own policies." : "Checking…"}
          </p>
        )}
        {fault === null && !verdict?.warning && (
          <p class="note good">
            <CircleCheck />
            The policy is valid.
          </p>
        )}
        {fault === null && verdict?.warning && (
          <p class="note warn">
            <CircleAlert />
            The policy is valid, but {verdict.warning}
          </p>
        )}
        {fault && (
          <p class="note bad">
            <CircleAlert />
            Not valid: {fault}
          </p>
        )}
      </div>
      {line > 0 && (
        <div>
          <Button onClick={() => select(area.current!, line)}>Go to line {line}</Button>
        </div>
      )}
    </div>
  );
}
