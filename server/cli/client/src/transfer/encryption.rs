//! The flags and variables that ask for server-side encryption below a prefix.

use clap::Args;

use super::attributes::Headers;
use crate::error::{Error, Result};
use crate::location::{Location, RemotePath};

pub(super) const HEADER: &str = "x-amz-server-side-encryption";
pub(super) const KEY_HEADER: &str = "x-amz-server-side-encryption-aws-kms-key-id";

#[derive(Args, Debug)]
pub(crate) struct Encryption {
    /// Encrypt new objects below these prefixes with the server's default key
    #[arg(long, env = "MC_ENC_S3", value_name = "ALIAS/BUCKET/PREFIX", value_delimiter = ',')]
    enc_s3: Vec<String>,
    /// Encrypt new objects below these prefixes with a named key
    #[arg(long, env = "MC_ENC_KMS", value_name = "ALIAS/BUCKET/PREFIX=KEY", value_delimiter = ',')]
    enc_kms: Vec<String>,
}

impl Encryption {
    /// Each prefix, and its key if it should have one.
    fn rules(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        fn given(rules: &[String]) -> impl Iterator<Item = &str> {
            rules.iter().map(|rule| rule.trim()).filter(|rule| !rule.is_empty())
        }
        let named = given(&self.enc_kms).map(|rule| rule.rsplit_once('=').unwrap_or((rule, "")));
        let named = named.map(|(prefix, key)| (prefix, Some(key)));
        given(&self.enc_s3).map(|prefix| (prefix, None)).chain(named)
    }

    /// A mistyped prefix would leave the objects unencrypted.
    pub(crate) fn check(&self, arguments: &[&Location]) -> Result<()> {
        for (prefix, key) in self.rules() {
            if key == Some("") {
                let cause = format!("the prefix `{prefix}` of --enc-kms or MC_ENC_KMS has no key");
                return Err(Error::usage(cause, "write ALIAS/BUCKET/PREFIX=KEY"));
            }
            let mut remote = arguments.iter().filter(|it| !it.is_local()).map(ToString::to_string);
            if !remote.any(|path| covers(prefix, &path) || prefix.starts_with(&path)) {
                let cause = format!("the prefix `{prefix}` for encryption matches no argument");
                let remedy = "correct --enc-s3 or --enc-kms, or unset MC_ENC_S3 and MC_ENC_KMS";
                return Err(Error::usage(cause, remedy));
            }
        }
        Ok(())
    }

    /// The encryption headers of the longest prefix that matches `target`.
    pub(super) fn headers(&self, target: &RemotePath) -> Option<Headers> {
        let rules = self.rules().filter(|(prefix, _)| covers(prefix, &target.to_string()));
        let headers = match rules.max_by_key(|(prefix, _)| prefix.len())?.1 {
            Some(key) => vec![(HEADER, "aws:kms"), (KEY_HEADER, key)],
            None => vec![(HEADER, "AES256")],
        };
        Some(headers.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    }
}

/// An alias matches only in full.
fn covers(prefix: &str, path: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| prefix.contains('/') || rest.starts_with('/'))
}
