// The space that compression has saved on the uploads to all nodes.

import { bytes, sum } from "../../format";
import { Card } from "../../ui/parts";
import { nodesOf, useActivity } from "./activity";
import { Figures, percent } from "./figures";
import { Notices } from "./notices";

export function CompressionSavings() {
  const activity = useActivity();
  const all = nodesOf(activity.data).flatMap(({ compression }) => compression ?? []);
  const [input, output, skipped] = (["inputBytes", "outputBytes", "skippedBytes"] as const).map(
    (name) => sum(all.map((one) => one[name])),
  );
  const saved = Math.max(0, input - output);
  return (
    <>
      <Notices load={activity} />
      {all.length > 0 && (
        <Card title="Space saved" about="Uploads since each node started, before erasure coding.">
          <div class="card-body">
            <Figures
              of={{
                Compressed: bytes(input),
                "Stored as": bytes(output),
                Saved: input > 0 && `${bytes(saved)} (${percent(saved / input)})`,
                Incompressible: bytes(skipped),
              }}
            />
          </div>
        </Card>
      )}
    </>
  );
}
