// The master key's name and state, as `mc admin kms key status` reports them.

import { tell } from "../api/admin";
import { unless } from "../api/http";
import { useLoad } from "../state";
import { Badge, Card, Facts, Loaded } from "../ui/parts";

const loadKey = () =>
  tell<{ "key-id": string; "decryption-error"?: string }>("kms/key/status").catch(
    unless("NotImplemented", undefined),
  );

export function MasterKey() {
  return (
    <Card title="Master key" about="Protects users' secrets and the keys of encrypted objects.">
      <div class="card-body">
        <Loaded load={useLoad(loadKey)}>
          {(key) =>
            key ? (
              <Facts
                of={[
                  ["Name", key["key-id"]],
                  [
                    "State",
                    <Badge tone={key["decryption-error"] ? "bad" : "good"}>
                      {key["decryption-error"] ?? "Decrypts the stored secrets"}
                    </Badge>,
                  ],
                ]}
              />
            ) : (
              <p>
                There is no master key. To use SSE-S3 or SSE-KMS, start all nodes with the same{" "}
                <span class="mono">MINIO_KMS_SECRET_KEY=NAME:KEY</span>.
              </p>
            )
          }
        </Loaded>
      </div>
    </Card>
  );
}
