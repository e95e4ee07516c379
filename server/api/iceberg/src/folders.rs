//! Decides whether a table may take a folder, and whether it has that folder to itself.
//!
//! A caller without S3 rights gets only an unused folder that is named after the table. A staged table
//! fills its folder before it is committed, and staging stores nothing. The catalog therefore signs
//! the UUID of a table whose folder it has found empty, and the client's commit repeats that UUID.

use basalt_encoding::hex::hex_into;
use basalt_engine::seam::Random;
use basalt_s3::auth::CatalogCaller;
use basalt_s3::error::S3Error;
use basalt_sets::rules::replication::uuid;

use crate::access::require_objects;
use crate::error::{Error, Result};
use crate::location::{
    default_location, folder_of, is_metadata_file, is_named_after, namespace_folder,
};
use crate::names::TableName;
use crate::warehouse::Warehouse;

/// The last group of a UUID holds the signature.
const SIGNATURE_BYTES: usize = 6;
const HOUR_MS: u64 = 60 * 60 * 1000;
/// Stands for a default location in a signature. That location follows from the new UUID, so it is empty.
const DEFAULT_FOLDER: &str = "";
/// How long the signature for a default location lasts. It grants no access.
const DEFAULT_FOLDER_HOURS: u64 = 72;

/// A table that takes a new folder.
pub(crate) struct Claim<'a> {
    pub(crate) name: &'a TableName,
    pub(crate) uuid: &'a str,
    /// Whether this is the commit that follows its staging.
    pub(crate) was_staged: bool,
}

impl Warehouse<'_> {
    /// The UUID of a table that is staged at `location`, or else at its default location.
    pub(crate) async fn staged_uuid(
        &self,
        name: &TableName,
        location: Option<&str>,
    ) -> Result<String> {
        let random = uuid(self.runtime().random_u128());
        let Some(location) = location else {
            return self
                .signed_uuid((name, DEFAULT_FOLDER), &random, self.now_ms() / HOUR_MS)
                .await;
        };
        let folder = folder_of(self.name(), location)?;
        match self.is_empty(&folder).await? {
            true => self.signed_uuid((name, &folder), &random, self.now_ms() / HOUR_MS).await,
            false => Ok(random),
        }
    }

    /// The signature lasts at least as long as vended credentials. Another node's clock may be ahead.
    async fn was_staged_empty(&self, table: (&TableName, &str), uuid: &str) -> Result<bool> {
        let hour = self.now_ms() / HOUR_MS;
        let hours = if table.1 == DEFAULT_FOLDER { DEFAULT_FOLDER_HOURS } else { 1 };
        for hour in (hour.saturating_sub(hours)..=hour + 1).rev() {
            if self.signed_uuid(table, uuid, hour).await? == uuid {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn signed_uuid(
        &self,
        (name, folder): (&TableName, &str),
        uuid: &str,
        hour: u64,
    ) -> Result<String> {
        let random = uuid.rsplit_once('-').map_or("", |(random, _)| random);
        let text = format!("{} {hour} {random} {}\0{folder}", self.export_id(), name.key());
        let signature = self.catalog.identities.sign_staged_table(&text).await;
        let mut signed = format!("{random}-");
        hex_into(&signature.map_err(S3Error::from)?[..SIGNATURE_BYTES], &mut signed);
        Ok(signed)
    }

    /// Fails unless the caller may give `folder` to the table. Returns whether it is known to hold no objects of others.
    pub(crate) async fn claim_folder(
        &self,
        caller: &CatalogCaller,
        Claim { name, uuid, was_staged }: &Claim<'_>,
        folder: &str,
    ) -> Result<bool> {
        let is_default =
            folder == folder_of(self.name(), &default_location(self.name(), name, uuid))?;
        let staged = (*name, if is_default { DEFAULT_FOLDER } else { folder });
        let is_empty = self.is_empty(folder).await?;
        let was_empty = is_empty || (*was_staged && self.was_staged_empty(staged, uuid).await?);
        let is_unused =
            is_empty || ((is_default || was_empty) && !self.holds_metadata(folder).await?);
        if !(is_unused && (is_default || is_named_after(name, folder))) {
            require_objects(caller, folder).map_err(|error| {
                let (bucket, namespace) = (self.name(), namespace_folder(&name.namespace));
                let own = format!("s3://{bucket}/{namespace}{}", name.name.as_str());
                let message =
                    format!("{error} A default location does not, nor {own} if it is empty.");
                Error { message, ..error }
            })?;
        }
        Ok(is_unused && was_empty)
    }

    async fn is_empty(&self, folder: &str) -> Result<bool> {
        let (objects, next) = self.list_some_files(folder, None, 1).await?;
        Ok(objects.is_empty() && next.is_none())
    }

    /// Whether a folder is that of a dropped table. That of a staged one has no metadata file yet.
    async fn holds_metadata(&self, folder: &str) -> Result<bool> {
        let mut after = None;
        loop {
            let (objects, next) = self.list_files(folder, after).await?;
            let has_one = objects.iter().any(|object| is_metadata_file(&object.key));
            if has_one || next.is_none() {
                return Ok(has_one);
            }
            after = next;
        }
    }
}
