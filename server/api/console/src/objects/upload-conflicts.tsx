// Asks what to do with uploads that would destroy an existing object.

import type { ObjectPlace } from "../api/s3";
import { count, number } from "../format";
import { FormDialog, show } from "../ui/dialog";
import { Irreversible } from "../ui/irreversible";
import { Button, Code } from "../ui/parts";

const NAMES_MAX = 100;

export function UploadConflicts({
  places,
  onSkip,
  onReplace,
}: {
  places: ObjectPlace[];
  onSkip: () => void;
  onReplace: () => void;
}) {
  const confirm = () => {
    const names = places.slice(0, NAMES_MAX).map(({ bucket, key }) => `${bucket}/${key}`);
    if (places.length > NAMES_MAX) names.push(`and ${number(places.length - NAMES_MAX)} more`);
    show(
      <FormDialog
        title={`Replace ${count(places.length, "object")}?`}
        verb="Replace"
        isDangerous
        onSubmit={async () => onReplace()}
      >
        <Code label="Objects to replace">{names.join("\n")}</Code>
        <Irreversible>
          Without versioning, the existing data, metadata and tags are lost permanently.
        </Irreversible>
      </FormDialog>,
    );
  };
  return (
    <div class="note warn upload-conflicts">
      <span role="alert">
        {count(places.length, "object already exists", "objects already exist")}
      </span>
      <Button onClick={onSkip}>Skip</Button>
      <Button onClick={confirm}>Replace</Button>
    </div>
  );
}
