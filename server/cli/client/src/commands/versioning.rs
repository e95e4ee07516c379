//! `version`

use clap::Subcommand;
use serde_json::{Value, json};

use crate::error::{Context, Result};
use crate::location::RemotePath;
use crate::output::{Field, without_empty};
use crate::remote::xml;
use crate::session::Session;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Keep every version of the bucket's objects
    Enable {
        /// ALIAS/BUCKET
        bucket: String,
        /// Keep no versions of keys that begin with these patterns
        #[arg(long, value_name = "PREFIX", value_delimiter = ',')]
        excluded_prefixes: Vec<String>,
        /// Keep no versions of keys that end with a slash
        #[arg(long)]
        exclude_folders: bool,
    },
    /// Create no further versions, and keep the existing ones
    Suspend { bucket: String },
    /// Show the versioning state
    Info { bucket: String },
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Self::Enable { bucket, .. } | Self::Suspend { bucket } | Self::Info { bucket }) =
            &self;
        let path = session.bucket(bucket)?;
        let set = |document: Value| put(&path, &document).map(|()| document);
        let (operation, document) = match &self {
            Self::Enable { excluded_prefixes, exclude_folders, .. } => {
                let prefixes =
                    Vec::from_iter(excluded_prefixes.iter().map(|it| json!({ "Prefix": it })));
                let folders = exclude_folders.then_some("true");
                (
                    "enable",
                    set(
                        json!({ "Status": "Enabled", "ExcludedPrefixes": prefixes, "ExcludeFolders": folders }),
                    ),
                )
            }
            Self::Suspend { .. } => ("suspend", set(json!({ "Status": "Suspended" }))),
            Self::Info { .. } => {
                ("info", path.remote.document(&path.bucket_call("GET", "versioning")))
            }
        };
        let document =
            document.context(|| format!("`version {operation}` failed for `{bucket}`"))?;
        let prefixes = document["ExcludedPrefixes"].items().iter().map(|it| it["Prefix"].text());
        let folders = (document["ExcludeFolders"] == "true").then_some(true);
        let mut state = without_empty(
            json!({ "ExcludedPrefixes": Vec::from_iter(prefixes), "ExcludeFolders": folders }),
        );
        (state["status"], state["MFADelete"]) =
            (document["Status"].text().into(), document["MfaDelete"].text().into());
        let text = match document["Status"].text() {
            "" => format!("{bucket} is un-versioned"),
            status => format!("{bucket} versioning is {}", status.to_ascii_lowercase()),
        };
        session
            .output
            .success(json!({ "Op": operation, "url": bucket, "versioning": state }), text);
        Ok(())
    }
}

pub(super) fn put(bucket: &RemotePath, configuration: &Value) -> Result<()> {
    let document = xml::write("VersioningConfiguration", configuration);
    bucket.remote.send(&bucket.bucket_call("PUT", "versioning").document(document)).map(drop)
}
