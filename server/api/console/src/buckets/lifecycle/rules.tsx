// The list of a bucket's lifecycle rules.

import * as lifecycle from "../../api/lifecycle";
import { useLoad } from "../../state";
import { show } from "../../ui/dialog";
import { Enabled } from "../../ui/parts";
import { type BucketProps, Rules } from "../cards";
import { describe } from "./describe";
import { RuleForm } from "./form";

export const Lifecycle = ({ bucket, can }: BucketProps) => (
  <Rules
    title="Lifecycle rules"
    about="Delete objects or move them to a tier automatically."
    load={useLoad(() => lifecycle.rules(bucket))}
    mayEdit={can("s3:PutLifecycleConfiguration")}
    name={(rule) => rule.id}
    badge={(rule) => <Enabled is={rule.isEnabled} />}
    facts={describe}
    edit={(rule) => show(<RuleForm bucket={bucket} before={rule} />)}
    remove={(rule) => lifecycle.change(bucket, rule)}
    removal="The rule stops applying. Objects that it has deleted or moved are not restored."
  />
);
