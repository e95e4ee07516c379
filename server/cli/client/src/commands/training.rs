//! `training`

use clap::Subcommand;
use serde_json::{Value, json};

use crate::error::{Context, Result};
use crate::remote::admin;
use crate::session::Session;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Keep a read copy of each object of 8 to 512 KiB in the drives' free space
    Enable {
        /// ALIAS/BUCKET
        bucket: String,
        /// Give new small objects only this many data shards, from 4 on. They then take fewer
        /// reads without a copy, but more space
        #[arg(long, value_name = "COUNT")]
        data_shards: Option<u8>,
    },
    /// Show whether the bucket is marked
    Info { bucket: String },
    /// Remove the mark
    Disable { bucket: String },
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Self::Enable { bucket, .. } | Self::Info { bucket } | Self::Disable { bucket }) =
            &self;
        let path = session.bucket(bucket)?;
        let (remote, name) = (&path.remote, path.bucket());
        let set = |is_enabled: bool, data_shards: Option<u8>| {
            let mark = json!({ "enabled": is_enabled, "dataShards": data_shards });
            let call = admin::call("PUT", "set-bucket-training").query("bucket", name);
            remote
                .json(&call.body(mark.to_string()))
                .context(|| format!("cannot change the training mark of `{bucket}`"))
        };
        let mark: Value = match self {
            Self::Enable { data_shards, .. } => set(true, data_shards)?,
            Self::Disable { .. } => set(false, None)?,
            Self::Info { .. } => remote
                .json(&admin::call("GET", "get-bucket-training").query("bucket", name))
                .context(|| format!("cannot read the training mark of `{bucket}`"))?,
        };
        let (is_enabled, data_shards) = (mark["enabled"] == true, mark["dataShards"].as_u64());
        let state = match (is_enabled, data_shards) {
            (false, _) => "is not marked as training data".to_owned(),
            (true, None) => "is marked as training data".to_owned(),
            (true, Some(count)) => format!("is marked as training data, with {count} data shards"),
        };
        let reason = mark["inactiveBecause"].as_str();
        let caveat = reason.map(|reason| format!(". It gets no read copies, because {reason}"));
        session.output.success(
            json!({
                "bucket": name,
                "enabled": is_enabled,
                "dataShards": data_shards,
                "inactiveBecause": reason,
            }),
            format!("Bucket `{name}` {state}{}", caveat.unwrap_or_default()),
        );
        Ok(())
    }
}
