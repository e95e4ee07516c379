//! Lists a bucket's multipart uploads and an upload's parts.
//!
//! Uploads are grouped into common prefixes here rather than on the drives, because the ids in
//! their keys must not affect grouping. An upload that is being completed is listed until its
//! object exists. Completed uploads are skipped until they are swept.

use std::collections::VecDeque;

use basalt_engine::record::Record;
use basalt_engine::request::ListAfter;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::api::{
    ListUploads, ListedPart, ListedUpload, OpenUpload, PartListing, UploadListing, UploadsFrom,
};
use basalt_sets::error::Result;
use basalt_sets::format::metadata::decode_checksums;
use basalt_sets::format::upload::{Upload, names_in, uploads_of};
use basalt_sets::register::Registers;
use basalt_sets::register::range::Range;
use basalt_sets::register::skipped::SkippedItems;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::{UploadLocation, Uploads, begun_ms, id_text, is_of_store, parse_id};
use crate::list::merge::{Merge, Source};
use crate::object::routed::retry_moved;

impl Uploads {
    /// Uploads in the order of their keys, those to one key in the order in which they began.
    pub fn list(&self, list: ListUploads) -> LocalBoxFuture<'_, Result<UploadListing>> {
        Box::pin(async move {
            let incarnation = self.registers().read_bucket(&list.bucket).await?.incarnation;
            if self.minio().is_attached() && self.minio().incarnation(&list.bucket) == incarnation {
                return self.list_with_minio(incarnation, list).await;
            }
            let scan = async || self.list_on(None, incarnation, list.clone(), None).await;
            self.registers().with_stable_assignment(scan).await
        })
    }

    /// Lists all sets, or `only` one.
    /// With `skip_log`, for a background job: uploads that cannot be read are left out, and noted there.
    pub async fn list_on(
        &self,
        only: Option<SetIndex>,
        incarnation: Incarnation,
        list: ListUploads,
        skip_log: Option<&SkippedItems>,
    ) -> Result<UploadListing> {
        let after = list.after.as_ref().map(|from| position(incarnation, from));
        let (prefix, registers) =
            (Key::new(Keyspace::Uploads, incarnation, &list.prefix), self.registers());
        let sets = self.sets().indexes().filter(|set| only.is_none_or(|only| only == *set));
        let scans = sets.map(|set| {
            let range = Range::from(set, prefix.clone(), after.clone());
            UploadScan(range.skipping_failures(skip_log).starting_small())
        });
        let mut merge = Merge::new(&registers, self.registers(), &list.bucket, scans);
        let (mut listing, limit) = (UploadListing::default(), list.limit as usize);
        while let Some((_, (key, upload))) = merge.next(limit - listing.entries.len() + 1).await? {
            let entry = entry(&list, &key, upload);
            if is_of_last_group(&listing, &entry) {
                continue;
            }
            if listing.entries.len() == limit {
                listing.next = listing.entries.last().map(behind);
                break;
            }
            listing.entries.push(entry);
        }
        Ok(listing)
    }

    /// Parts with numbers above `after`, ascending.
    pub fn list_parts<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        id: &'a str,
        after: u32,
        limit: u32,
    ) -> LocalBoxFuture<'a, Result<PartListing>> {
        Box::pin(retry_moved(async move || {
            let (routed, names) = self.upload_named(bucket, key, id).await?;
            let upload = routed.visible_upload(&names).await?;
            let upload = upload.info(key);
            let from = (after > 0).then(|| ListAfter::Key(names.part(after)));
            routed.registers().take_over_all(names.place.set, &names.parts).await?;
            let mut range = Range::from(names.place.set, names.parts.clone(), from);
            let mut parts = Vec::new();
            while parts.len() <= limit as usize
                && let Some((key, record)) = range.next(&routed.registers()).await?
            {
                parts.push(listed_part(&names, &key, &record));
            }
            // The sort is stable, so a part that was sent again replaces MinIO's.
            let in_files = self.minio_parts((bucket, key, id)).await?.into_iter();
            parts.extend(in_files.map(|(part, _)| part).filter(|part| part.number > after));
            parts.sort_by_key(|part| part.number);
            parts.dedup_by_key(|part| part.number);
            let is_truncated = parts.len() > limit as usize;
            parts.truncate(limit as usize);
            Ok(PartListing { upload, parts, is_truncated })
        }))
    }
}

fn listed_part(names: &UploadLocation, key: &Key, record: &Record) -> ListedPart {
    ListedPart {
        number: names.part_number(key),
        size: record.size(),
        etag: record.etag(),
        modified_ms: record.modified_ms(),
        checksums: decode_checksums(record.checksums()).unwrap_or_default(),
    }
}

/// One set's uploads under a prefix.
struct UploadScan(Range);

impl Source for UploadScan {
    type Entry = (Key, OpenUpload);
    type Layer = Registers;

    fn set(&self) -> SetIndex {
        self.0.set()
    }

    fn position((key, _): &Self::Entry) -> (&Key, bool) {
        (key, false)
    }

    async fn read(
        &mut self,
        registers: &Registers,
        count: usize,
        entries: &mut VecDeque<Self::Entry>,
    ) -> Result<bool> {
        let wanted = entries.len() + count;
        self.0.expect(count);
        while entries.len() < wanted {
            let Some((key, record)) = self.0.next(registers).await? else { return Ok(false) };
            entries.extend(listed_upload(&key, &record).map(|upload| (key, upload)));
        }
        Ok(true)
    }
}

fn listed_upload(key: &Key, record: &Record) -> Option<OpenUpload> {
    let (name, id) = names_in(key.name()).filter(|(_, id)| !is_of_store(*id))?;
    let upload = Upload::of(record).filter(Upload::is_visible)?;
    Some(OpenUpload {
        key: Bytes::copy_from_slice(name),
        id: id_text(id),
        begun_ms: begun_ms(id),
        class: upload.class,
        checksum: upload.checksum,
    })
}

fn position(incarnation: Incarnation, from: &UploadsFrom) -> ListAfter {
    match from {
        UploadsFrom::Key(key) => ListAfter::Prefix(uploads_of(incarnation, key)),
        UploadsFrom::Prefix(prefix) => {
            ListAfter::Prefix(Key::new(Keyspace::Uploads, incarnation, prefix))
        }
        UploadsFrom::Upload(key, id) => match parse_id(id) {
            Ok(id) => {
                let name = [key, &[0][..], &id.to_be_bytes()].concat();
                ListAfter::Key(Key::new(Keyspace::Uploads, incarnation, &name))
            }
            // Nobody's id: in the order of ids it stands before all of them.
            Err(_) => ListAfter::Key(uploads_of(incarnation, key)),
        },
    }
}

/// The upload, or the common prefix that it falls under.
fn entry(list: &ListUploads, key: &Key, upload: OpenUpload) -> ListedUpload {
    let (name, _) = names_in(key.name()).expect("it was listed by its name");
    let below = &name[list.prefix.len()..];
    let group = list.delimiter.as_ref().and_then(|delimiter| {
        let at = below.windows(delimiter.len()).position(|window| window == delimiter)?;
        Some(list.prefix.len() + at + delimiter.len())
    });
    match group {
        Some(length) => ListedUpload::CommonPrefix(upload.key.slice(..length)),
        None => ListedUpload::Upload(upload),
    }
}

fn is_of_last_group(listing: &UploadListing, entry: &ListedUpload) -> bool {
    match (listing.entries.last(), entry) {
        (Some(ListedUpload::CommonPrefix(last)), ListedUpload::CommonPrefix(this)) => last == this,
        _ => false,
    }
}

fn behind(entry: &ListedUpload) -> UploadsFrom {
    match entry {
        ListedUpload::Upload(upload) => UploadsFrom::Upload(upload.key.clone(), upload.id.clone()),
        ListedUpload::CommonPrefix(prefix) => UploadsFrom::Prefix(prefix.clone()),
    }
}
