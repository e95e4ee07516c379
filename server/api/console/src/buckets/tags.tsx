// The tags of a bucket, an object or a version.

import { useCan } from "../api/permissions";
import * as s3 from "../api/s3";
import { PairFields } from "../ui/form";
import { Badges } from "../ui/parts";
import { Setting } from "./cards";

export function Tags({ place }: { place: s3.Place }) {
  const can = useCan(place);
  const kind = place.key === undefined ? "Bucket" : place.versionId ? "ObjectVersion" : "Object";
  return (
    <Setting
      key={s3.target(place)}
      title="Tags"
      about="Names and values of your choice."
      mayEdit={can(`s3:Put${kind}Tagging`)}
      load={() => s3.tags(place)}
      view={(tags) => <Badges of={tags.map((tag) => tag.join(" = "))} />}
      fields={(tags) => <PairFields noun="tag" initial={tags.length > 0 ? tags : [["", ""]]} />}
      save={(values) => s3.setTags(place, values.pairs())}
    />
  );
}
