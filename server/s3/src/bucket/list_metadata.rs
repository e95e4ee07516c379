//! Adds object metadata and tags to listings with `metadata=true`, a MinIO extension that `mc find`
//! uses. They are included only for objects where the caller may read them.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_store::{ListedObject, Metadata, Tags};
use basalt_wire::percent::encode_into;
use basalt_wire::xml::Writer;

use super::BucketApi;
use crate::auth::{GET, GET_TAGS, Requester, RequiredPermission};
use crate::error::S3Error;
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
    ) -> Result<Vec<ListedMetadata>, S3Error> {
        if request.parameter("metadata") != Some("true") {
            return Ok(Vec::new());
        }
        let mut extras = Vec::new();
        for (object, version) in objects {
            if extras.len() % DECISIONS_AT_ONCE == DECISIONS_AT_ONCE - 1 && !requester.is_root() {
                self.store.runtime().sleep(Duration::ZERO).await;
            }
            let (mut metadata, mut tags) = object.attributes();
            let need = |actions| {
                RequiredPermission::of_version(
                    actions,
                    request.bucket(),
                    &object.key,
                    version.as_deref(),
                )
            };
            if self.auth.check(requester, &need(GET)).await.is_err() {
                metadata.clear();
            }
            if self.auth.check(requester, &need(GET_TAGS)).await.is_err() {
                tags.clear();
            }
            extras.push(ListedMetadata { metadata, tags });
        }
        Ok(extras)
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

/// Clients look for what users named in the form in which Go writes names of headers.
fn shown(name: &str) -> String {
    if !name.starts_with("x-amz-meta-") {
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
