//! Lists buckets, objects, versions and incomplete uploads, one page at a time.

use basalt_encoding::{date, percent};
use roxmltree::Node;

use super::{Entries, Entry, Listing, Subject};
use crate::error::{Error, Result};
use crate::location::RemotePath;
use crate::output::Field;
use crate::remote::call::Call;
use crate::remote::xml;

pub(super) const PAGE_ENTRIES: u32 = 1000;

/// The query parameters that select a page.
type Markers = Vec<(&'static str, String)>;

pub(super) fn list(path: &RemotePath, listing: Listing, page_entries: u32) -> Entries {
    if !path.bucket().is_empty() {
        let hidden_bytes = path.key().rfind('/').map_or(0, |at| at + 1);
        let pages = Pages { path: path.clone(), listing, page_entries, hidden_bytes };
        // Without its slash, the bucket is the last segment.
        return pages.entries(if path.path().contains('/') { "" } else { path.bucket() });
    }
    let buckets = match buckets(path) {
        Ok(buckets) => buckets.into_iter(),
        Err(error) => return Box::new(std::iter::once(Err(error))),
    };
    if !listing.is_recursive {
        return Box::new(buckets.map(Ok));
    }
    let store = path.clone();
    Box::new(buckets.flat_map(move |bucket| {
        list(&store.with_path(bucket.name.trim_end_matches('/').to_owned()), listing, page_entries)
    }))
}

fn buckets(store: &RemotePath) -> Result<Vec<Entry>> {
    let document = store.remote.document(&store.call("GET"))?;
    if document.get("Buckets").is_none() {
        return Err(Error::unexpected("it is no list of buckets"));
    }
    let mut buckets = Vec::from_iter(document["Buckets"]["Bucket"].items().iter().map(|bucket| {
        let modified_ms = date::parse_iso(bucket["CreationDate"].text()).unwrap_or(0);
        Entry { name: format!("{}/", bucket["Name"].text()), modified_ms, ..Entry::default() }
    }));
    buckets.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    Ok(buckets)
}

struct Pages {
    path: RemotePath,
    listing: Listing,
    page_entries: u32,
    /// The part of each key that is the listed folder.
    hidden_bytes: usize,
}

impl Pages {
    /// Names begin with `bucket` and a slash, unless that is empty.
    fn entries(self, bucket: &str) -> Entries {
        let start = if bucket.is_empty() { String::new() } else { format!("{bucket}/") };
        let mut next = Some(Markers::new());
        let pages = std::iter::from_fn(move || {
            let page = self.read(&next.take()?).map(|(entries, markers)| {
                next = markers;
                entries
            });
            Some(page.map_or_else(|error| vec![Err(error)], |it| it.into_iter().map(Ok).collect()))
        });
        let named = move |entry: Entry| Entry { name: start.clone() + &entry.name, ..entry };
        Box::new(pages.flatten().map(move |entry| entry.map(&named)))
    }

    fn call(&self) -> Call<'static> {
        let (call, limit) = (Call::new("GET", self.path.bucket(), ""), self.page_entries);
        let call = match self.listing.subject {
            Subject::Objects => call.query("list-type", 2).query("max-keys", limit),
            Subject::Versions => call.query("versions", "").query("max-keys", limit),
            Subject::IncompleteUploads => call.query("uploads", "").query("max-uploads", limit),
        };
        let delimiter = (!self.listing.is_recursive).then_some('/');
        let call = call.query("prefix", self.path.key()).queries("delimiter", delimiter);
        call.query("encoding-type", "url")
    }

    fn read(&self, markers: &Markers) -> Result<(Vec<Entry>, Option<Markers>)> {
        let call = markers.iter().fold(self.call(), |call, (name, value)| call.query(name, value));
        let answer = self.path.remote.send(&call)?;
        let document = xml::read(&answer.body)?;
        let page = document.root_element();
        // An error page with status 200 must not pass for an empty listing.
        if !page.tag_name().name().starts_with("List") {
            return Err(Error::unexpected("it is no listing"));
        }
        let is_encoded = text(page, "EncodingType") == "url";
        let decode = |key: &str| match is_encoded {
            true => {
                percent::decode(key, true).ok_or_else(|| Error::unexpected(format!("key {key}")))
            }
            false => Ok(key.to_owned()),
        };
        let mut entries = Vec::new();
        for item in page.children() {
            let key = match item.tag_name().name() {
                "Contents" | "Version" | "DeleteMarker" | "Upload" => text(item, "Key"),
                "CommonPrefixes" => text(item, "Prefix"),
                _ => continue,
            };
            entries.push(self.entry(item, &decode(key)?)?);
        }
        if text(page, "IsTruncated") != "true" {
            return Ok((entries, None));
        }
        let owned = |name| text(page, name).to_owned();
        let key = || decode(text(page, "NextKeyMarker")).map(|key| ("key-marker", key));
        let mut next = match self.listing.subject {
            Subject::Objects => vec![("continuation-token", owned("NextContinuationToken"))],
            Subject::Versions => vec![key()?, ("version-id-marker", owned("NextVersionIdMarker"))],
            Subject::IncompleteUploads => {
                vec![key()?, ("upload-id-marker", owned("NextUploadIdMarker"))]
            }
        };
        next.retain(|(_, value)| !value.is_empty());
        if next.is_empty() || next == *markers {
            return Err(Error::unexpected("a truncated listing names no next page"));
        }
        Ok((entries, Some(next)))
    }

    fn entry(&self, item: Node<'_, '_>, key: &str) -> Result<Entry> {
        if !key.starts_with(self.path.key()) {
            return Err(Error::unexpected(format!("the key {key:?} lacks the requested prefix")));
        }
        let first =
            |names: [&str; 2]| names.map(|it| text(item, it)).into_iter().find(|it| !it.is_empty());
        Ok(Entry {
            name: key[self.hidden_bytes..].to_owned(),
            size: text(item, "Size").parse().unwrap_or(0),
            modified_ms: first(["LastModified", "Initiated"])
                .and_then(date::parse_iso)
                .unwrap_or(0),
            etag: text(item, "ETag").trim_matches('"').to_owned(),
            storage_class: text(item, "StorageClass").to_owned(),
            version: first(["VersionId", "UploadId"]).map(str::to_owned),
            is_noncurrent: text(item, "IsLatest") == "false",
            is_delete_marker: item.has_tag_name("DeleteMarker"),
            ..Entry::default()
        })
    }
}

fn text<'a>(element: Node<'a, '_>, name: &str) -> &'a str {
    let child = element.children().find(|child| child.tag_name().name() == name);
    child.and_then(|child| child.text()).unwrap_or_default()
}
