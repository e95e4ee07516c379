//! `quota`

use clap::Subcommand;
use serde_json::json;

use crate::error::{Context, Result, unless};
use crate::output::Field;
use crate::remote::admin;
use crate::session::Session;
use crate::units::{parse_size, size};

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Refuse writes once the bucket has this size
    Set {
        /// ALIAS/BUCKET
        bucket: String,
        /// Such as 500GiB
        #[arg(long, value_parser = parse_size)]
        size: u64,
    },
    /// Show the quota
    Info { bucket: String },
    /// Remove the quota
    Clear { bucket: String },
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Self::Set { bucket, .. } | Self::Info { bucket } | Self::Clear { bucket }) = &self;
        let path = session.bucket(bucket)?;
        let (remote, name) = (&path.remote, path.bucket());
        let set = |bytes: u64| {
            let quota = json!({ "quota": bytes, "size": bytes, "quotatype": "hard" });
            let call = admin::call("PUT", "set-bucket-quota").query("bucket", name);
            let set = remote.send(&call.body(quota.to_string()));
            set.map(|_| bytes).context(|| format!("cannot change the quota of `{bucket}`"))
        };
        let bytes = match self {
            Self::Set { size, .. } => set(size)?,
            Self::Clear { .. } => set(0)?,
            Self::Info { .. } => {
                let quota =
                    remote.json(&admin::call("GET", "get-bucket-quota").query("bucket", name));
                let quota = unless("XMinioAdminNoSuchQuotaConfiguration", quota);
                let quota = quota.context(|| format!("cannot read the quota of `{bucket}`"))?;
                quota.map_or(0, |it| it["size"].number().max(it["quota"].number()))
            }
        };
        match bytes {
            0 => session
                .output
                .success(json!({ "bucket": name }), format!("Bucket `{name}` has no quota")),
            _ => session.output.success(
                json!({ "bucket": name, "quota": bytes, "type": "hard" }),
                format!("Bucket `{name}` has hard quota of {}", size(bytes)),
            ),
        }
        Ok(())
    }
}
