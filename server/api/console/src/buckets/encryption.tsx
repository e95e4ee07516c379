// A bucket's default encryption, and whether it blocks SSE-C.

import { useState } from "preact/hooks";
import * as buckets from "../api/buckets";
import { Check, Field, Select } from "../ui/form";
import { Badge } from "../ui/parts";
import { type BucketProps, GivenFacts, Setting } from "./cards";

const MODES: Record<string, string> = { "": "Not set", AES256: "SSE-S3", "aws:kms": "SSE-KMS" };

export const Encryption = ({ bucket, can }: BucketProps) => (
  <Setting
    title="Default encryption"
    about="Applies to uploads that specify no encryption."
    mayEdit={can("s3:PutEncryptionConfiguration")}
    load={() => buckets.encryption(bucket)}
    view={({ algorithm = "", keyId, bucketKey, blocked }) => (
      <GivenFacts
        of={[
          ["Mode", <Badge tone={algorithm ? "good" : "plain"}>{MODES[algorithm]}</Badge>],
          ["Key", keyId],
          ["Bucket key", bucketKey === "true" && "Enabled"],
          ["SSE-C uploads", blocked === "SSE-C" && "Blocked"],
        ]}
      />
    )}
    fields={(encryption) => <EncryptionFields {...encryption} />}
    save={(values, before) =>
      buckets.setEncryption(bucket, {
        algorithm: values.text("algorithm") || undefined,
        keyId: values.text("key") || undefined,
        bucketKey: before.bucketKey,
        blocked: values.has("block") ? "SSE-C" : before.blocked === "NONE" ? "NONE" : undefined,
      })
    }
  />
);

function EncryptionFields(before: buckets.Encryption) {
  const [algorithm, setAlgorithm] = useState(before.algorithm ?? "");
  return (
    <>
      <Select
        label="Mode"
        name="algorithm"
        initial={algorithm}
        onChange={setAlgorithm}
        options={Object.entries(MODES).map(([value, title]) => [title, value])}
      />
      {algorithm === "aws:kms" && (
        <Field
          label="Key"
          name="key"
          defaultValue={before.keyId}
          hint="The name of the master key, or of a key in Vault or KES. Empty for the default."
        />
      )}
      <Check label="Block SSE-C uploads" name="block" initial={before.blocked === "SSE-C"} />
      <p class="muted">Existing objects do not change.</p>
      {algorithm && (
        <p class="note warn">
          Keep a backup of the key. Encrypted objects cannot be recovered without it.
        </p>
      )}
    </>
  );
}
