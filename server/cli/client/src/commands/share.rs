//! `share`: presigned downloads and form uploads. The URLs are credentials, so none is stored.

use std::time::Duration;

use basalt_encoding::date;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::error::{Context, Error, Result};
use crate::listing::Listing;
use crate::location::{Location, RemotePath};
use crate::remote::call::Call;
use crate::session::Session;
use crate::units::{now_ms, parse_duration, readable_duration};

const EXPIRY_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Print a URL that downloads an object
    Download {
        #[command(flatten)]
        shared: Shared,
        /// Share this version
        #[arg(long, alias = "vid", value_name = "ID", conflicts_with = "recursive")]
        version_id: Option<String>,
    },
    /// Print a curl command that uploads an object
    Upload {
        #[command(flatten)]
        shared: Shared,
        /// Allow only this content type
        #[arg(long, short = 'T', value_name = "TYPE")]
        content_type: Option<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Shared {
    /// ALIAS/BUCKET/KEY
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<String>,
    /// Treat the target as a prefix
    #[arg(long, short)]
    recursive: bool,
    /// How long it works, up to 7d
    #[arg(long, short = 'E', value_name = "TIME", default_value = "168h", value_parser = expiry)]
    expire: Duration,
}

fn expiry(text: &str) -> std::result::Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=EXPIRY_MAX;
    Some(parse_duration(text)?)
        .filter(|it| allowed.contains(it))
        .ok_or("expected a time from 1s to 7d")
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Self::Download { shared, .. } | Self::Upload { shared, .. }) = &self;
        for target in &shared.targets {
            let path = session.in_bucket(target)?;
            match &self {
                Self::Download { version_id, .. } => {
                    shared.downloads(session, &path, version_id.as_deref())
                }
                Self::Upload { content_type, .. } => {
                    shared.upload(session, &path, content_type.as_deref())
                }
            }
            .context(|| format!("cannot share `{target}`"))?;
        }
        Ok(())
    }
}

impl Shared {
    fn downloads(&self, session: &Session, path: &RemotePath, version: Option<&str>) -> Result<()> {
        let print = |path: &RemotePath| {
            let call = path.call("GET").queries("versionId", version);
            let (mut client, is_bucket_in_host, origin) = path.remote.signer(&call);
            let signed =
                call.as_request(is_bucket_in_host, |it| client.presign(it, self.expire.as_secs()));
            self.print(session, path, &(origin + &signed));
        };
        let (location, listing) =
            (Location::Remote(path.clone()), Listing::new(self.recursive, false, false));
        if !self.recursive && !location.name().is_empty() && path.head(version)?.is_some() {
            print(path);
            return Ok(());
        }
        let (location, mut is_found) = (location.folder_or_prefix(listing)?, false);
        for entry in listing.of(&location).filter(|_| self.recursive || location.name().is_empty())
        {
            let entry = entry?;
            if !entry.is_folder() {
                print(&path.with_path(location.parent().join(&entry.name).path().to_owned()));
                is_found = true;
            }
        }
        is_found.then_some(()).ok_or_else(Error::not_found)
    }

    fn upload(
        &self,
        session: &Session,
        path: &RemotePath,
        content_type: Option<&str>,
    ) -> Result<()> {
        let (remote, bucket, key) = (&path.remote, path.bucket(), path.key());
        if !self.recursive && (key.is_empty() || key.ends_with('/')) {
            return Err(Error::usage(
                format!("`{path}` is a folder"),
                "name a key, or add --recursive",
            ));
        }
        remote.learn_region(bucket)?;
        let mut fields = vec![("bucket", bucket.to_owned())];
        fields.extend(content_type.map(|it| ("Content-Type", it.to_owned())));
        let (mut client, is_bucket_in_host, origin) = remote.signer(&Call::new("POST", bucket, ""));
        let signed = client.sign_form(|signed| {
            let equal = fields
                .iter()
                .chain(signed)
                .map(|(name, value)| json!(["eq", format!("${name}"), value]));
            let of_key = json!([if self.recursive { "starts-with" } else { "eq" }, "$key", key]);
            let expiration = date::iso(now_ms() + self.expire.as_millis() as u64);
            let conditions = Vec::from_iter(equal.chain([of_key]));
            BASE64_STANDARD
                .encode(json!({ "expiration": expiration, "conditions": conditions }).to_string())
        });
        let fields = fields.iter().chain(&signed).map(|(name, value)| form_field(name, value));
        let url =
            if is_bucket_in_host { format!("{origin}/") } else { format!("{origin}/{bucket}/") };
        let (fields, key) = (fields.collect::<String>(), form_field("key", key));
        let name = if self.recursive { "<NAME>" } else { "" };
        self.print(session, path, &format!("curl {url}{fields}{key}{name} -F file=@<FILE>"));
        Ok(())
    }

    fn print(&self, session: &Session, path: &RemotePath, share: &str) {
        let (url, expiry) = (path.url(), readable_duration(self.expire.as_secs()));
        let fields =
            json!({ "url": url, "share": share, "timeLeft": self.expire.as_nanos() as u64 });
        session.output.success(fields, format!("URL: {url}\nExpire: {expiry}\nShare: {share}\n"));
    }
}

/// An argument of curl, which neither the shell nor curl interprets.
fn form_field(name: &str, value: &str) -> String {
    match value.chars().all(|it| it.is_ascii_alphanumeric() || "-_./+=".contains(it)) {
        true => format!(" -F {name}={value}"),
        false => format!(" --form-string {name}='{}'", value.replace('\'', "'\\''")),
    }
}
