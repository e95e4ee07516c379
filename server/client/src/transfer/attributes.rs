//! The metadata that a copy gets: that of its source, and what the flags add.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::time::{Duration, SystemTime};

use basalt_bench::s3::Answer;
use basalt_wire::percent;
use clap::Args;
use http::HeaderName;

use crate::location::RemotePath;

pub(super) type Headers = Vec<(String, String)>;

const USER_PREFIX: &str = "x-amz-meta-";
/// `mc` keeps a file's mode, owner and times here, as `NAME:VALUE` with slashes between.
const FILE_HEADER: &str = "x-amz-meta-mc-attrs";
const STANDARD_HEADERS: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    "x-amz-website-redirect-location",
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
    /// Keep a file's mode, owner and modification time, and an object's tags
    #[arg(long, short = 'a')]
    pub(crate) preserve: bool,
}

/// The metadata of a source.
#[derive(Default)]
pub(super) struct Stored {
    headers: Headers,
    /// The value of [`FILE_HEADER`] for a local file.
    of_file: Option<String>,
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
        Self { headers: Vec::from_iter(content_type(name)), of_file: Some(of_file) }
    }

    pub(super) fn of_object(answer: &Answer) -> Self {
        let headers = answer.headers().filter(|(name, _)| is_metadata(name));
        let headers = headers.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
        Self { headers: headers.collect(), of_file: None }
    }
}

fn content_type(name: &str) -> Option<(String, String)> {
    Some(("content-type".to_owned(), mime_guess::from_path(name).first_raw()?.to_owned()))
}

impl Attributes {
    /// Whether the copy's metadata or tags differ from the source's.
    pub(super) fn has_metadata(&self) -> bool {
        self.attr.is_some() || self.tags.is_some()
    }

    pub(super) fn storage_headers(&self) -> Headers {
        let class = self.storage_class.iter().map(|class| class.to_ascii_uppercase());
        class.map(|class| ("x-amz-storage-class".to_owned(), class)).collect()
    }

    /// The headers of a new object. A later one replaces an earlier one of the same name.
    pub(super) fn headers(&self, target: &RemotePath, source: Stored, tags: String) -> Headers {
        let unknown = || ("content-type".to_owned(), "application/octet-stream".to_owned());
        let mut headers = vec![content_type(target.key()).unwrap_or_else(unknown)];
        headers.extend(source.headers);
        headers.extend(source.of_file.filter(|_| self.preserve).map(|it| (FILE_HEADER.into(), it)));
        headers.extend(self.attr.iter().flatten().cloned().chain(self.storage_headers()));
        let tags = Some(self.tags.clone().unwrap_or(tags)).filter(|tags| !tags.is_empty());
        headers.extend(tags.map(|tags| ("x-amz-tagging".to_owned(), tags)));
        headers
    }

    /// The attributes for a new file, if they are preserved.
    pub(super) fn to_restore<'a>(&self, source: &'a Stored) -> Option<&'a str> {
        let stored = source.headers.iter().find(|(name, _)| name == FILE_HEADER).map(|it| &it.1);
        source.of_file.as_ref().or(stored).filter(|_| self.preserve).map(String::as_str)
    }
}

/// The values come from the uploader and are untrusted, so the set-user-ID bit is never restored.
pub(super) fn restore(file: &File, attributes: &str) -> io::Result<()> {
    let value =
        |name| attributes.split('/').find_map(|it| it.strip_prefix(name)?.strip_prefix(':'));
    let number = |name| value(name)?.parse::<u32>().ok();
    // Only root may give a file away.
    let _ = fchown(file, number("uid"), number("gid"));
    if let Some(mode) = number("mode") {
        file.set_permissions(Permissions::from_mode(mode & 0o777))?;
    }
    let modified = value("mtime").and_then(|time| {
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
