// The dialog that creates a presigned URL for an object.

import { useState } from "preact/hooks";
import * as s3 from "../api/s3";
import { fileName, moment } from "../format";
import { useLoad } from "../state";
import { Dialog } from "../ui/dialog";
import { Copyable, Select } from "../ui/form";
import { Loaded } from "../ui/parts";

const LIFETIMES: [string, number][] = [
  ["15 minutes", 900],
  ["1 hour", 3600],
  ["12 hours", 43_200],
  ["1 day", 86_400],
  ["3 days", 259_200],
  ["7 days", 604_800],
];

export function Share({ place }: { place: s3.ObjectPlace }) {
  const [seconds, setSeconds] = useState(86_400);
  return (
    <Dialog title={`Share ${fileName(place.key)}`}>
      <Select label="Expires after" initial={seconds} options={LIFETIMES} onChange={setSeconds} />
      <Loaded load={useLoad(() => s3.link(place, seconds), [seconds])}>
        {({ url, endsMs }) => (
          <>
            <Copyable label="Link" value={url} />
            <p class="muted">
              Anyone with this presigned URL can download the object until {moment(endsMs)}, as long
              as you still have access to it.
            </p>
          </>
        )}
      </Loaded>
    </Dialog>
  );
}
