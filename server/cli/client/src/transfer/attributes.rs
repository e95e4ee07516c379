//! The attributes that a copy gets, whatever its size and route: those of its source, and what the
//! flags add.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::time::{Duration, SystemTime};

use basalt_encoding::{date, percent};
use basalt_s3_client::Answer;
use clap::Args;
use http::HeaderName;

use super::encryption::{self, Encryption};
use super::lock;
use super::protection::{Kind, Need, Protection};
use super::rights::mode_in_group;
use crate::location::RemotePath;
use crate::units::now_ms;

pub(super) type Headers = Vec<(String, String)>;

pub(super) const USER_PREFIX: &str = "x-amz-meta-";
/// `mc` keeps a file's mode, owner and times here, as `NAME:VALUE` with slashes between.
const FILE_HEADER: &str = "x-amz-meta-mc-attrs";
pub(super) const LOCK_MODE: &str = "x-amz-object-lock-mode";
pub(super) const LOCK_UNTIL: &str = "x-amz-object-lock-retain-until-date";
pub(super) const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
const REDIRECT: &str = "x-amz-website-redirect-location";
const STANDARD_HEADERS: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    REDIRECT,
];

#[derive(Args, Debug)]
pub(crate) struct Attributes {
    /// Headers and user metadata, such as "Cache-Control=no-cache;team=data"
    #[arg(long, value_name = "PAIRS", value_parser = parse_metadata)]
    attr: Option<Headers>,
    /// Tags, such as "team=data&stage=raw"
    #[arg(long, value_name = "PAIRS", value_parser = parse_tags)]
    tags: Option<String>,
    /// Storage class of the new objects
    #[arg(long, alias = "sc", value_name = "CLASS")]
    storage_class: Option<String>,
    /// Keep a file's mode, owner and modification time. Fail if an object's tags or lock cannot be kept
    #[arg(long, short = 'a')]
    pub(crate) preserve: bool,
    #[command(flatten)]
    pub(crate) encryption: Encryption,
}

/// The attributes that a copy must keep even without `--preserve`.
#[derive(Clone, Copy, Default)]
pub(super) struct Strictness {
    /// Everything, because the source is deleted.
    pub(super) is_move: bool,
    /// The retention, the legal hold and a file's unknown type, as scripts for `mc` expect.
    pub(super) is_mc: bool,
}

/// The metadata of a source.
#[derive(Default)]
pub(super) struct Stored {
    headers: Headers,
    /// The value of [`FILE_HEADER`] for a local file.
    of_file: Option<String>,
    /// The permissions of a local file.
    pub(super) mode: Option<u32>,
    pub(super) has_tags: bool,
    /// The tags as a query string. Reading them takes a separate request.
    pub(super) tags: String,
    lock: Headers,
    encryption: Headers,
    is_for_other_store: bool,
}

/// Whether a response's header is metadata that belongs to the object.
pub(crate) fn is_metadata(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with(USER_PREFIX) || STANDARD_HEADERS.contains(&name.as_str())
}

impl Stored {
    pub(super) fn of_file(name: &str, metadata: &Metadata) -> Self {
        let (uid, gid, mode) = (metadata.uid(), metadata.gid(), metadata.mode());
        let accessed = format!("{}#{}", metadata.atime(), metadata.atime_nsec());
        let modified = format!("{}#{}", metadata.mtime(), metadata.mtime_nsec());
        let of_file = format!("atime:{accessed}/gid:{gid}/mode:{mode}/mtime:{modified}/uid:{uid}");
        let headers = Vec::from_iter(content_type(name));
        Self { headers, of_file: Some(of_file), mode: Some(mode), ..Self::default() }
    }

    pub(super) fn of_object(answer: &Answer) -> Self {
        let headers = answer.headers().filter(|(name, _)| is_metadata(name));
        let headers = headers.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
        let pair = |name: &str| Some((name.to_owned(), answer.header(name)?.to_owned()));
        // A store refuses a retention that has ended.
        let has_ended =
            answer.header(LOCK_UNTIL).and_then(date::parse_iso).is_some_and(|it| it <= now_ms());
        let retention = pair(LOCK_MODE).zip(pair(LOCK_UNTIL)).filter(|_| !has_ended);
        let hold = pair(LEGAL_HOLD).filter(|(_, status)| status.eq_ignore_ascii_case("on"));
        Self {
            headers: headers.collect(),
            has_tags: answer.header("x-amz-tagging-count").is_some_and(|count| count != "0"),
            lock: retention.into_iter().flat_map(<[_; 2]>::from).chain(hold).collect(),
            encryption: [encryption::HEADER, encryption::KEY_HEADER]
                .into_iter()
                .filter_map(pair)
                .collect(),
            ..Self::default()
        }
    }

    /// The name of a key means nothing to another store, which uses its default key.
    pub(super) fn for_other_store(&mut self) {
        self.is_for_other_store = true;
        self.encryption.truncate(1);
        self.encryption.iter_mut().for_each(|(_, method)| "AES256".clone_into(method));
    }
}

fn content_type(name: &str) -> Option<(String, String)> {
    Some(("content-type".to_owned(), mime_guess::from_path(name).first_raw()?.to_owned()))
}

impl Attributes {
    /// Whether the copy's metadata differs from the source's.
    pub(super) fn has_metadata(&self) -> bool {
        self.attr.is_some()
    }

    pub(super) fn requested_metadata(&self) -> impl Iterator<Item = (&String, &String)> {
        let pairs = self.attr.iter().flatten().map(|(name, value)| (name, value));
        pairs.filter(|(name, _)| is_metadata(name))
    }

    pub(super) fn replaces_tags(&self) -> bool {
        self.tags.is_some()
    }

    pub(super) fn requested_tags(&self) -> Option<&str> {
        self.tags.as_deref()
    }

    /// The headers of a new object, and what it needs besides. A later header replaces an earlier one
    /// of the same name.
    pub(super) fn of_copy(
        &self,
        target: &RemotePath,
        source: Stored,
        Strictness { is_move, is_mc }: Strictness,
    ) -> (Headers, Vec<Protection>) {
        let unknown = || ("content-type".to_owned(), "application/octet-stream".to_owned());
        let mut headers = vec![
            content_type(target.key())
                .filter(|_| !is_mc || source.mode.is_none())
                .unwrap_or_else(unknown),
        ];
        let (redirect, metadata): (_, Headers) =
            source.headers.into_iter().partition(|it| it.0 == REDIRECT);
        headers.extend(metadata);
        headers.extend(source.of_file.filter(|_| self.preserve).map(|it| (FILE_HEADER.into(), it)));
        headers.extend(self.attr.iter().flatten().cloned());
        let class = self.storage_class.iter().map(|class| class.to_ascii_uppercase());
        headers.extend(class.map(|class| ("x-amz-storage-class".to_owned(), class)));

        let need = |is_required| match is_required {
            _ if is_move => Need::Moved,
            true => Need::Required,
            false => Need::Optional,
        };
        let tagging = |tags: &str| {
            Vec::from_iter(
                (!tags.is_empty()).then(|| ("x-amz-tagging".to_owned(), tags.to_owned())),
            )
        };
        // A copy into a plain bucket of the same store is how a locked backup is restored.
        let needs_lock = (self.preserve || is_mc)
            && !source.lock.is_empty()
            && (source.is_for_other_store || lock::is_enabled(target));
        let wanted = [
            (Kind::Encryption, self.encryption.headers(target), source.encryption, need(false)),
            (
                Kind::Tags,
                self.tags.as_deref().map(tagging),
                tagging(&source.tags),
                need(self.preserve),
            ),
            (Kind::Lock, None, source.lock, need(needs_lock)),
            (Kind::Redirect, None, redirect, need(false)),
        ];
        let wanted = wanted.map(|(kind, requested, inherited, need)| match requested {
            // Some stores keep no attributes on a folder's object.
            Some(headers) if target.key().ends_with('/') => {
                Protection { kind, need: Need::Optional, headers }
            }
            Some(headers) => Protection { kind, need: Need::Requested, headers },
            None => Protection { kind, need, headers: inherited },
        });
        // `--attr` may set these headers too.
        let is_given = |name: &String| self.attr.iter().flatten().any(|(given, _)| given == name);
        let is_due = |it: &Protection| {
            !it.headers.is_empty() && !it.headers.iter().any(|it| is_given(&it.0))
        };
        (headers, wanted.into_iter().filter(is_due).collect())
    }

    /// The attributes for a new file, if they are preserved.
    pub(super) fn to_restore<'a>(&self, source: &'a Stored) -> Option<&'a str> {
        let stored = source.headers.iter().find(|(name, _)| name == FILE_HEADER).map(|it| &it.1);
        source.of_file.as_ref().or(stored).filter(|_| self.preserve).map(String::as_str)
    }
}

/// One value of [`FILE_HEADER`].
pub(super) fn file_attribute<'a>(attributes: &'a str, name: &str) -> Option<&'a str> {
    attributes.split('/').find_map(|it| it.strip_prefix(name)?.strip_prefix(':'))
}

/// The mode for a file of the group `gid`. The values come from the uploader and are untrusted, so the
/// set-user-ID bit is never restored.
pub(super) fn restored_mode(attributes: &str, gid: u32) -> Option<u32> {
    let is_same_group = file_number(attributes, "gid").is_none_or(|it| it == gid);
    Some(mode_in_group(file_number(attributes, "mode")?, is_same_group))
}

fn file_number(attributes: &str, name: &str) -> Option<u32> {
    file_attribute(attributes, name)?.parse().ok()
}

pub(super) fn restore(file: &File, attributes: &str) -> io::Result<()> {
    // Only root may give a file away.
    let _ = fchown(file, file_number(attributes, "uid"), None);
    let _ = fchown(file, None, file_number(attributes, "gid"));
    if let Some(mode) = restored_mode(attributes, file.metadata()?.gid()) {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    restore_time(file, attributes)
}

pub(super) fn restore_time(file: &File, attributes: &str) -> io::Result<()> {
    let modified = file_attribute(attributes, "mtime").and_then(|time| {
        let (seconds, nanos) = time.split_once('#').unwrap_or((time, "0"));
        let time =
            SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds.parse().ok()?))?;
        time.checked_add(Duration::from_nanos(nanos.parse().ok()?))
    });
    modified.map_or(Ok(()), |time| file.set_modified(time))
}

/// Quotes protect a semicolon in a value.
fn parse_metadata(text: &str) -> Result<Headers, &'static str> {
    const EXPECTED: &str = "expected NAME=VALUE, with semicolons between several";
    let (mut pairs, mut quote) = (vec![String::new()], None);
    for character in text.chars() {
        match (character, quote) {
            ('"' | '\'', None) => quote = Some(character),
            (_, Some(open)) if character == open => quote = None,
            (';', None) => pairs.push(String::new()),
            _ => pairs.last_mut().expect("there is one").push(character),
        }
    }
    let header = |pair: &String| {
        let (name, value) = pair.split_once('=').filter(|_| quote.is_none()).ok_or(EXPECTED)?;
        let name = HeaderName::try_from(name.trim()).map_err(|_| EXPECTED)?.as_str().to_owned();
        let prefix =
            if is_metadata(&name) || name.starts_with("x-amz-") { "" } else { USER_PREFIX };
        Ok((format!("{prefix}{name}"), value.to_owned()))
    };
    pairs.iter().filter(|pair| !pair.trim().is_empty()).map(header).collect()
}

/// Splits `KEY=VALUE&…`, in which percent-encoding is optional.
pub(crate) fn tag_pairs(text: &str) -> Result<Vec<[String; 2]>, &'static str> {
    let pair = |pair: &str| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        Some([
            percent::decode(key, true).filter(|key| !key.is_empty())?,
            percent::decode(value, true)?,
        ])
    };
    let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(pair);
    pairs.collect::<Option<_>>().ok_or("expected KEY=VALUE, with & between several")
}

fn parse_tags(text: &str) -> Result<String, &'static str> {
    let encoded =
        tag_pairs(text)?.into_iter().map(|pair| pair.map(|it| percent::encoded(&it)).join("="));
    Ok(Vec::from_iter(encoded).join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_split_outside_quotes_and_gets_its_prefix() {
        let headers = parse_metadata("Content-Type='text/html; charset=utf-8';Team=a=b;").unwrap();
        let expected = [("content-type", "text/html; charset=utf-8"), ("x-amz-meta-team", "a=b")];
        assert_eq!(headers, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for text in ["a", "a b=c", "a='b", "=b"] {
            assert!(parse_metadata(text).is_err(), "{text}");
        }
    }

    #[test]
    fn restored_attributes_have_no_special_mode_bits() {
        let file = tempfile::tempfile().unwrap();
        restore(&file, &format!("mode:{}/mtime:86400#5", 0o104_750)).unwrap();
        let metadata = file.metadata().unwrap();
        assert_eq!((metadata.mode() & 0o7777, metadata.mtime()), (0o750, 86_400));
        restore(&file, "mode:x/mtime:18446744073709551615").unwrap();
    }
}
