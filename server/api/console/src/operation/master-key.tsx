// The master key or the key service, and the state of the default key, as `mc admin kms` reports them.

import { admin, tell } from "../api/admin";
import { json, unless } from "../api/http";
import { useLoad } from "../state";
import { Badge, Card, Facts, Loaded } from "../ui/parts";

type KeyStatus = { "key-id": string; "encryption-error"?: string; "decryption-error"?: string };
type Service = { name: string; endpoints: Record<string, string> };

const MASTER_KEY = "MinIO builtin";

const loadKey = () => tell<KeyStatus>("kms/key/status").catch(unless("NotImplemented", undefined));

const loadService = () =>
  json<Service>(admin("POST", "kms/status")).catch(unless("NotImplemented", undefined));

const loadBoth = async () => {
  const [key, service] = await Promise.all([loadKey(), loadService()]);
  return { key, service: service?.name === MASTER_KEY ? undefined : service };
};

export function MasterKey() {
  return (
    <Card title="Master key" about="Protects the keys of encrypted objects.">
      <div class="card-body">
        <Loaded load={useLoad(loadBoth)}>
          {({ key, service }) =>
            key ? (
              <Key status={key} service={service} />
            ) : (
              <p>
                There is no master key. To use SSE-S3 or SSE-KMS, start all nodes with the same{" "}
                <span class="mono">MINIO_KMS_SECRET_KEY=NAME:KEY</span>, or with Vault or KES.
              </p>
            )
          }
        </Loaded>
      </div>
    </Card>
  );
}

function Key({ status, service }: { status: KeyStatus; service: Service | undefined }) {
  const error = status["encryption-error"] ?? status["decryption-error"];
  const works = service ? "Encrypts and decrypts" : "Decrypts the stored secrets";
  return (
    <>
      <Facts
        of={[
          ["Name", status["key-id"]],
          ["State", <Badge tone={error ? "bad" : "good"}>{error ?? works}</Badge>],
        ]}
      />
      {service && (
        <Facts
          of={Object.entries(service.endpoints).map(([url, state]) => [
            `${service.name} at ${url}`,
            <Badge tone={state === "online" ? "good" : "bad"}>{state}</Badge>,
          ])}
        />
      )}
    </>
  );
}
