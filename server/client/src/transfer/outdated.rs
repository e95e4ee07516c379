//! Finds a copy whose content may be current, but whose attributes are not those that a new copy with
//! `--preserve` would get.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;

use basalt_bench::s3::Answer;
use basalt_wire::date;

use super::attributes::{Attributes, Stored, Strictness, is_metadata, restored_mode};
use super::protection::{Kind, Need, Protection, tags_of};
use crate::error::{Error, Result};
use crate::location::{Location, RemotePath};

/// What cannot be read counts as different, so that the copy reports the error.
pub(crate) fn has_other_attributes(
    attributes: &Attributes,
    source: &Location,
    copy: &Location,
) -> bool {
    !are_current(attributes, source, copy).unwrap_or(false)
}

fn are_current(attributes: &Attributes, source: &Location, copy: &Location) -> Result<bool> {
    let head = |object: &RemotePath| object.head(None)?.ok_or_else(Error::not_found);
    let mut stored = match source {
        Location::Local(path) => Stored::of_file(path, &fs::metadata(path)?),
        Location::Remote(object) => Stored::of_object(&head(object)?),
    };
    let copy = match copy {
        Location::Remote(copy) => copy,
        Location::Local(path) => {
            let actual = fs::metadata(path)?;
            let mode =
                attributes.to_restore(&stored).and_then(|it| restored_mode(it, actual.gid()));
            return Ok(mode.is_none_or(|it| it == actual.mode() & 0o777));
        }
    };
    if let (Location::Remote(object), true) = (source, stored.has_tags) {
        stored.tags = tags_of(object, None)?;
    }
    let ((headers, wanted), actual) =
        (attributes.of_copy(copy, stored, Strictness::default()), head(copy)?);
    let metadata = BTreeMap::from_iter(headers.into_iter().filter(|(name, _)| is_metadata(name)));
    let is_shown = metadata.iter().all(|(name, value)| shows(&actual, name, value));
    wanted.iter().try_fold(is_shown, |all, it| Ok(all && is_kept(it, copy, &actual)?))
}

fn is_kept(protection: &Protection, copy: &RemotePath, head: &Answer) -> Result<bool> {
    let mut headers = protection.headers.iter();
    let pairs = |tags: &str| BTreeSet::from_iter(tags.split('&').map(str::to_owned));
    Ok(match protection.kind {
        Kind::Tags => {
            let actual = pairs(&tags_of(copy, None)?);
            headers.all(|(_, tags)| pairs(tags) == actual)
        }
        Kind::Lock | Kind::Redirect => headers.all(|(name, value)| shows(head, name, value)),
        Kind::Encryption => {
            protection.need != Need::Requested
                || headers.all(|(name, _)| head.header(name).is_some())
        }
    })
}

fn shows(head: &Answer, name: &str, value: &str) -> bool {
    // Reading a file changes its access time, and stores write dates in several ways.
    let words = |text: &str| match date::parse_iso(text) {
        Some(ms) => vec![(ms / 1000).to_string()],
        None => {
            let words = text
                .split(['/', ' ', '\t'])
                .filter(|it| !it.is_empty() && !it.starts_with("atime:"));
            words.map(str::to_owned).collect()
        }
    };
    words(head.header(name).unwrap_or_default()) == words(value)
}
