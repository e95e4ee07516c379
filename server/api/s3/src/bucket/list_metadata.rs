//! Adds object metadata and tags to listings with `metadata=true`, a MinIO extension that `mc find`
//! uses. They are included only for objects where the caller may read them.

use std::time::Duration;

use basalt_encoding::date;
use basalt_encoding::percent::encode_into;
use basalt_encoding::xml::Writer;
use basalt_engine::seam::Clock;
use basalt_sets::encryption::KEY_ARN;
use basalt_store::{Encryption, ListedObject, Metadata, StorageClass, Tags};

use super::BucketApi;
use crate::auth::{GET, GET_TAGS, Requester, RequiredPermission};
use crate::protocol::attributes::{MINIO_USER_PREFIX, storage_class_name};
use crate::protocol::encryption::{AES, ALGORITHM, CONTEXT, CUSTOMER, KEY_ID, KMS};
use crate::protocol::lock;
use crate::protocol::request::Request;

/// So many decisions are made before others get their turn.
const DECISIONS_AT_ONCE: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct ListedMetadata {
    metadata: Metadata,
    tags: Tags,
}

impl BucketApi {
    /// Returns the metadata and tags of each listed version, in order, or nothing if they were not
    /// requested.
    pub(crate) async fn extras<'a>(
        &self,
        request: &Request,
        requester: &Requester,
        objects: impl Iterator<Item = (&'a ListedObject, Option<String>)>,
    ) -> Vec<ListedMetadata> {
        if request.parameter("metadata") != Some("true") {
            return Vec::new();
        }
        let mut extras = Vec::new();
        for (object, version) in objects {
            if extras.len() % DECISIONS_AT_ONCE == DECISIONS_AT_ONCE - 1 && !requester.is_root() {
                self.store.runtime().sleep(Duration::ZERO).await;
            }
            let (mut metadata, mut tags) = object.attributes();
            if self.auth.compat.get().minio_responses {
                metadata.extend(system_metadata(object));
            }
            let need = |actions| {
                RequiredPermission::of_version(
                    actions,
                    request.bucket(),
                    &object.key,
                    version.as_deref(),
                )
            };
            if !requester.may_with_tags(&need(GET), &tags) {
                metadata.clear();
            }
            if !requester.may_with_tags(&need(GET_TAGS), &tags) {
                tags.clear();
            }
            extras.push(ListedMetadata { metadata, tags });
        }
        extras
    }
}

impl ListedMetadata {
    pub(crate) fn write(&self, xml: &mut Writer) {
        xml.element("UserMetadata", |xml| {
            for (name, value) in &self.metadata {
                // Other names are none in XML.
                if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
                    xml.text(&shown(name), value);
                }
            }
        });
        if !self.tags.is_empty() {
            let mut pairs = Vec::new();
            for (key, value) in &self.tags {
                if !pairs.is_empty() {
                    pairs.push(b'&');
                }
                encode_into(key.as_bytes(), false, &mut pairs);
                pairs.push(b'=');
                encode_into(value.as_bytes(), false, &mut pairs);
            }
            xml.text("UserTags", &String::from_utf8(pairs).expect("ASCII"));
        }
    }
}

/// The encryption, object lock and storage class, which MinIO lists among the metadata.
fn system_metadata(object: &ListedObject) -> Metadata {
    let mut pairs = Metadata::new();
    let mut add = |name: &str, value: &str| pairs.push((name.to_owned(), value.to_owned()));
    match object.encryption.as_deref() {
        None => {}
        Some(Encryption::Server) => add(ALGORITHM, AES),
        Some(Encryption::Customer) => add(CUSTOMER[0], AES),
        Some(Encryption::Master { name, context }) => {
            add(ALGORITHM, KMS);
            add(KEY_ID, &format!("{KEY_ARN}{name}"));
            if !context.is_empty() {
                add(CONTEXT, context);
            }
        }
    }
    if let Some(retention) = object.protection.retention {
        add(lock::MODE.as_str(), lock::mode_name(retention.mode));
        add(lock::UNTIL.as_str(), &date::precise(retention.until_ms));
    }
    if let Some(is_held) = object.legal_hold() {
        add(lock::HOLD.as_str(), lock::hold_name(is_held));
    }
    if object.class != StorageClass::Standard {
        add("x-amz-storage-class", storage_class_name(object.class));
    }
    pairs
}

/// Clients look for what users named in the form in which Go writes names of headers.
fn shown(name: &str) -> String {
    if !["x-amz-meta-", MINIO_USER_PREFIX, ALGORITHM].iter().any(|prefix| name.starts_with(prefix))
    {
        return name.to_owned();
    }
    let mut begins = true;
    let capital = |letter: char| {
        let shown = if begins { letter.to_ascii_uppercase() } else { letter };
        begins = letter == '-';
        shown
    };
    name.chars().map(capital).collect()
}
