//! Finds a copy whose content may be current, but whose attributes are not those that a new copy with
//! `--preserve` would get.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;

use basalt_encoding::{date, percent};
use basalt_s3_client::Answer;
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use serde_json::json;

use super::attributes::{
    Attributes, LOCK_MODE, Stored, Strictness, USER_PREFIX, is_metadata, restored_mode, tag_pairs,
};
use super::protection::{Kind, Need, Protection, tags_of};
use super::{encryption, lock};
use crate::error::{Error, Result};
use crate::location::{Location, RemotePath};
use crate::remote::xml;

/// Unreadable attributes count as different, so that the copy reports the error.
pub(crate) fn has_other_attributes(
    attributes: &Attributes,
    source: &Location,
    copy: &Location,
) -> bool {
    !are_current(attributes, source, copy).unwrap_or(false)
}

/// Corrects the tags of a copy that its store has made. Returns false if the copy is known to lack what
/// `--attr` or `--tags` ask for.
pub(super) fn ensure_requested(attributes: &Attributes, copy: &RemotePath) -> bool {
    let requested = BTreeMap::from_iter(attributes.requested_metadata());
    let lacks = |head: Answer| requested.iter().any(|(name, value)| !shows(&head, name, value));
    if !requested.is_empty() && copy.head(None).is_ok_and(|head| head.is_some_and(lacks)) {
        return false;
    }
    let pairs = |tags: &str| tag_pairs(tags).map(BTreeSet::from_iter).unwrap_or_default();
    let Some(tags) = attributes.requested_tags().map(pairs) else { return true };
    let has_others = || tags_of(copy, None).is_ok_and(|it| pairs(&it) != tags);
    let replace = || {
        let tags =
            Vec::from_iter(tags.iter().map(|[key, value]| json!({ "Key": key, "Value": value })));
        let tagging = xml::write("Tagging", &json!({ "TagSet": { "Tag": tags } }));
        copy.remote.send(&copy.call("PUT").query("tagging", "").document(tagging))
    };
    !has_others() || replace().is_ok() && !has_others()
}

fn are_current(attributes: &Attributes, source: &Location, copy: &Location) -> Result<bool> {
    let head = |object: &RemotePath| object.head(None)?.ok_or_else(Error::not_found);
    let modified = |head: &Answer| head.header("last-modified").and_then(date::parse_http);
    let (mut stored, written) = match source {
        Location::Local(path) => (Stored::of_file(path, &fs::metadata(path)?), None),
        Location::Remote(object) => {
            head(object).map(|it| (Stored::of_object(&it), modified(&it)))?
        }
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
    if matches!(source, Location::Remote(it) if it.remote.url() != copy.remote.url()) {
        stored.for_other_store();
    }
    let ((headers, wanted), actual) =
        (attributes.of_copy(copy, stored, Strictness::default()), head(copy)?);
    let metadata = BTreeMap::from_iter(headers.into_iter().filter(|(name, _)| is_metadata(name)));
    let is_shown = metadata.iter().all(|(name, value)| shows(&actual, name, value));
    let has_surplus = actual.headers().any(|(name, _)| {
        name.to_ascii_lowercase().starts_with(USER_PREFIX)
            && !metadata.keys().any(|it| it.eq_ignore_ascii_case(name))
    });
    // A later copy may be plain because its store cannot encrypt. Each run would then repeat it.
    let is_exposed = wanted.iter().any(|it| it.kind == Kind::Encryption)
        && actual.header(encryption::HEADER).is_none()
        && written >= modified(&actual);
    let is_current = is_shown && !has_surplus && !is_exposed;
    wanted.iter().try_fold(is_current, |all, it| Ok(all && is_kept(it, copy, &actual)?))
}

fn is_kept(protection: &Protection, copy: &RemotePath, head: &Answer) -> Result<bool> {
    let mut headers = protection.headers.iter();
    let pairs = |tags: &str| BTreeSet::from_iter(tags.split('&').map(str::to_owned));
    Ok(match protection.kind {
        Kind::Tags => {
            let actual = pairs(&tags_of(copy, None)?);
            headers.all(|(_, tags)| pairs(tags) == actual)
        }
        Kind::Lock => {
            // The copy is in a plain bucket, or the key cannot tell.
            let is_restore = protection.need == Need::Optional && head.header(LOCK_MODE).is_none();
            is_restore || lock::is_current(copy, head, &protection.headers)
        }
        Kind::Redirect => headers.all(|(name, value)| shows(head, name, value)),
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
    words(&decoded(head.header(name).unwrap_or_default())) == words(&decoded(value))
}

/// Some stores send text that is not ASCII as it is, and others as the encoded words of RFC 2047.
fn decoded(mut text: &str) -> String {
    let mut bytes = Vec::new();
    while let Some(next) = text.chars().next() {
        text = match encoded_word(text) {
            Some((word, rest)) => {
                bytes.extend(word);
                // Blanks between two words mean nothing.
                if encoded_word(rest.trim_start()).is_some() { rest.trim_start() } else { rest }
            }
            None => {
                bytes.extend(text[..next.len_utf8()].bytes());
                &text[next.len_utf8()..]
            }
        };
    }
    // Bytes that are not UTF-8 are taken for Latin-1, the other character set in use.
    String::from_utf8(bytes)
        .unwrap_or_else(|it| it.as_bytes().iter().map(|it| char::from(*it)).collect())
}

/// The bytes of the `=?CHARSET?ENCODING?TEXT?=` that `text` begins with, and what follows it.
fn encoded_word(text: &str) -> Option<(Vec<u8>, &str)> {
    let (encoding, rest) = text.strip_prefix("=?")?.split_once('?')?.1.split_once('?')?;
    let (word, rest) = rest.split_once("?=")?;
    let bytes = match encoding {
        "B" | "b" => BASE64_STANDARD_NO_PAD.decode(word.trim_end_matches('=')).ok()?,
        "Q" | "q" => {
            let word = word.replace('_', " ");
            let mut pieces = word.split('=').map(str::as_bytes);
            let mut bytes = pieces.next()?.to_vec();
            for piece in pieces {
                let ([high, low], plain) = piece.split_first_chunk()?;
                bytes.push(percent::hex_digit(*high)? << 4 | percent::hex_digit(*low)?);
                bytes.extend(plain);
            }
            bytes
        }
        _ => return None,
    };
    Some((bytes, rest))
}
