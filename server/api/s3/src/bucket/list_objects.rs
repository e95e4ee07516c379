//! Handles ListObjects and ListObjectsV2, which list a bucket's current objects.

use basalt_encoding::percent::encode_into;
use basalt_encoding::xml::Writer;
use basalt_store::{List, ListFrom, Listed, ListedObject, Listing};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;

use super::list_metadata::ListedMetadata;
use super::{BucketApi, owner};
use crate::auth::{Authorized, Requester};
use crate::error::S3Error;
use crate::names;
use crate::protocol::attributes;
use crate::protocol::operation::Operation;
use crate::protocol::request::{Request, check_key};
use crate::protocol::response::{self, S3Response};
use crate::protocol::target::parse_decimal;

/// A page has at most so many keys and common prefixes.
pub(crate) const KEYS_MAX: u32 = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ListApiVersion {
    V1,
    V2,
}

/// The listing parameters as the client sent them.
struct ListObjectsQuery<'a> {
    form: ListApiVersion,
    request: &'a Request,
    prefix: &'a str,
    delimiter: Option<&'a str>,
    limit: u32,
    shown: NameEncoding,
}

/// Whether names in the response are percent-encoded.
#[derive(Clone, Copy)]
pub(crate) struct NameEncoding {
    url_encoded: bool,
}

impl BucketApi {
    pub(crate) async fn list_objects(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        self.list(ListObjectsQuery::of(request, ListApiVersion::V1)?, &authorized.requester()).await
    }

    pub(crate) async fn list_objects_v2(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        self.list(ListObjectsQuery::of(request, ListApiVersion::V2)?, &authorized.requester()).await
    }

    async fn list(
        &self,
        page: ListObjectsQuery<'_>,
        requester: &Requester,
    ) -> Result<S3Response, S3Error> {
        let after = page.after()?;
        check_key(page.prefix.as_bytes())?;
        if let Some(ListFrom::Key(from) | ListFrom::Prefix(from)) = &after {
            check_key(from)?;
        }
        let listing = if page.limit == 0 {
            self.store.buckets().get(page.request.bucket()).await?;
            Listing::default()
        } else {
            let list = List {
                bucket: page.request.bucket().to_owned(),
                prefix: Bytes::copy_from_slice(page.prefix.as_bytes()),
                delimiter: page.delimiter.map(|d| Bytes::copy_from_slice(d.as_bytes())),
                after,
                limit: page.limit,
            };
            self.store.lister().for_plain_read().list(list).await?
        };
        let objects = listing.entries.iter().filter_map(|entry| match entry {
            Listed::Object(object) => Some((object, None)),
            Listed::CommonPrefix(_) => None,
        });
        let extras = self.extras(page.request, requester, objects).await;
        Ok(response::xml(page.document(&listing, &extras, self.time_format())))
    }
}

/// The memory needed to build a listing, or zero for other requests.
pub(crate) fn memory_bytes(request: &Request) -> u64 {
    /// A typical record with its XML. A larger response is counted once it is built.
    const ENTRY_BYTES: u64 = 1 << 10;
    const PAGE_MAX: u64 = 1000;
    let limit = match request.operation {
        Operation::ListObjects | Operation::ListObjectsV2 | Operation::ListObjectVersions => {
            "max-keys"
        }
        Operation::ListUploads => "max-uploads",
        Operation::ListParts => "max-parts",
        _ => return 0,
    };
    let entries = request.parameter(limit).and_then(|text| text.parse().ok());
    ENTRY_BYTES * entries.unwrap_or(PAGE_MAX).min(PAGE_MAX)
}

impl<'a> ListObjectsQuery<'a> {
    fn of(request: &'a Request, form: ListApiVersion) -> Result<Self, S3Error> {
        let query = &request.target.query;
        Ok(Self {
            form,
            request,
            prefix: query.get("prefix").unwrap_or_default(),
            delimiter: query.filled("delimiter"),
            limit: limit(request, "max-keys", KEYS_MAX)?,
            shown: NameEncoding::of(request)?,
        })
    }

    /// Where the page begins.
    fn after(&self) -> Result<Option<ListFrom>, S3Error> {
        let query = &self.request.target.query;
        let marker = match self.form {
            ListApiVersion::V1 => query.filled("marker"),
            ListApiVersion::V2 => match query.filled("continuation-token") {
                Some(token) => {
                    let from = read_token(token).ok_or_else(|| {
                        let text = "The continuation token provided is incorrect";
                        S3Error::argument("continuation-token", token, text)
                    })?;
                    return Ok(Some(from));
                }
                None => query.filled("start-after"),
            },
        };
        Ok(marker.map(|marker| self.marked(marker)))
    }

    /// A marker that is a common prefix of this listing stands for everything under it: it is what
    /// the page before ended with.
    fn marked(&self, marker: &str) -> ListFrom {
        let bytes = Bytes::copy_from_slice(marker.as_bytes());
        match is_common_prefix(marker, self.prefix, self.delimiter) {
            true => ListFrom::Prefix(bytes),
            false => ListFrom::Key(bytes),
        }
    }

    /// `extras` are those of the objects, in order, where they are asked for.
    fn document(
        &self,
        listing: &Listing,
        extras: &[ListedMetadata],
        time: super::TimeFormat,
    ) -> String {
        let mut extras = extras.iter();
        let mut xml = Writer::s3("ListBucketResult");
        xml.text("Name", self.request.bucket());
        xml.text("Prefix", &self.shown_prefix());
        if let Some(delimiter) = self.delimiter {
            xml.text("Delimiter", &self.shown(delimiter));
        }
        xml.number("MaxKeys", self.limit.into());
        if self.shown.is_encoded() {
            xml.text("EncodingType", "url");
        }
        xml.flag("IsTruncated", listing.next.is_some());
        self.position(listing, &mut xml);
        for entry in &listing.entries {
            if let Listed::Object(object) = entry {
                self.object(object, extras.next(), time, &mut xml);
            }
        }
        for entry in &listing.entries {
            if let Listed::CommonPrefix(prefix) = entry {
                xml.element("CommonPrefixes", |xml| {
                    xml.text("Prefix", &self.shown_bytes(prefix));
                });
            }
        }
        xml.finish()
    }

    /// Where this page began, and where the next one does.
    fn position(&self, listing: &Listing, xml: &mut Writer) {
        let query = &self.request.target.query;
        let next = listing.next.as_ref().map(|next| match next {
            ListFrom::Key(bytes) | ListFrom::Prefix(bytes) => self.shown_bytes(bytes),
        });
        match self.form {
            ListApiVersion::V1 => {
                xml.text("Marker", &self.shown(query.get("marker").unwrap_or_default()));
                if let Some(next) = next {
                    xml.text("NextMarker", &next);
                }
            }
            ListApiVersion::V2 => {
                xml.number("KeyCount", listing.entries.len() as u64);
                if let Some(start) = query.get("start-after") {
                    xml.text("StartAfter", &self.shown(start));
                }
                if let Some(token) = query.get("continuation-token") {
                    xml.text("ContinuationToken", token);
                }
                if let Some(next) = &listing.next {
                    xml.text("NextContinuationToken", &write_token(next));
                }
            }
        }
    }

    fn object(
        &self,
        object: &ListedObject,
        extras: Option<&ListedMetadata>,
        time: super::TimeFormat,
        xml: &mut Writer,
    ) {
        xml.element("Contents", |xml| {
            xml.text("Key", &self.shown_bytes(&object.key));
            xml.text("LastModified", &time(object.modified_ms));
            xml.text("ETag", &format!("\"{}\"", object.etag));
            for one in &object.checksums {
                xml.text("ChecksumAlgorithm", one.algorithm.name());
                xml.text("ChecksumType", names::checksum_type(one.composite));
            }
            xml.number("Size", object.size);
            let shows_owner = self.form != ListApiVersion::V2
                || self.request.parameter("fetch-owner").is_some_and(|value| value == "true");
            if shows_owner {
                owner(xml);
            }
            xml.text("StorageClass", attributes::shown_class(object.class, object.tier.as_deref()));
            if let Some(extras) = extras {
                extras.write(xml);
            }
        });
    }

    /// The prefix that was asked for. SDKs do not agree on whether it is encoded in the first version, so there
    /// it stays as it is where that reads the same to all of them.
    fn shown_prefix(&self) -> String {
        let differs = |one: char| matches!(one, '%' | '+') || (one.is_control() && one != '\n');
        match self.form {
            ListApiVersion::V1 if !self.prefix.contains(differs) => self.prefix.to_owned(),
            ListApiVersion::V1 | ListApiVersion::V2 => self.shown(self.prefix),
        }
    }

    fn shown(&self, text: &str) -> String {
        self.shown.text(text)
    }

    fn shown_bytes(&self, bytes: &[u8]) -> String {
        self.shown.bytes(bytes)
    }
}

/// Whether a marker is a common prefix of the listing.
pub(crate) fn is_common_prefix(marker: &str, prefix: &str, delimiter: Option<&str>) -> bool {
    delimiter.zip(marker.strip_prefix(prefix)).is_some_and(|(delimiter, below)| {
        below.find(delimiter).is_some_and(|at| at + delimiter.len() == below.len())
    })
}

impl NameEncoding {
    pub(crate) fn of(request: &Request) -> Result<Self, S3Error> {
        match request.target.query.filled("encoding-type") {
            None => Ok(Self { url_encoded: false }),
            Some("url") => Ok(Self { url_encoded: true }),
            Some(other) => {
                let text = "Invalid Encoding Method specified in Request";
                Err(S3Error::argument("encoding-type", other, text))
            }
        }
    }

    pub(crate) fn is_encoded(self) -> bool {
        self.url_encoded
    }

    pub(crate) fn text(self, text: &str) -> String {
        if !self.url_encoded {
            return text.to_owned();
        }
        let mut encoded = Vec::with_capacity(text.len());
        encode_into(text.as_bytes(), true, &mut encoded);
        String::from_utf8(encoded).expect("ASCII")
    }

    pub(crate) fn bytes(self, bytes: &[u8]) -> String {
        self.text(&String::from_utf8_lossy(bytes))
    }
}

/// Reads the page size from the parameter `name`, capped at `most`.
pub(crate) fn limit(request: &Request, name: &str, most: u32) -> Result<u32, S3Error> {
    let Some(text) = request.target.query.filled(name) else { return Ok(most) };
    let limit = parse_decimal(text).filter(|&limit| limit <= i32::MAX as u64).ok_or_else(|| {
        let why = format!("Argument {name} must be an integer between 0 and 2147483647");
        S3Error::argument(name, text, why)
    })?;
    Ok(u32::try_from(limit).expect("below the limit").min(most))
}

/// Tokens are opaque to clients: a letter for the kind, then the bytes, in base64.
fn write_token(from: &ListFrom) -> String {
    let (kind, bytes) = match from {
        ListFrom::Key(bytes) => (b'k', bytes),
        ListFrom::Prefix(bytes) => (b'p', bytes),
    };
    let mut token = vec![kind];
    token.extend_from_slice(bytes);
    BASE64.encode(token)
}

fn read_token(token: &str) -> Option<ListFrom> {
    let token = Bytes::from(BASE64.decode(token).ok()?);
    match token.first()? {
        b'k' => Some(ListFrom::Key(token.slice(1..))),
        b'p' => Some(ListFrom::Prefix(token.slice(1..))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::record::Etag;
    use http::{HeaderMap, Method};

    use super::*;
    use crate::protocol::target::Target;

    fn request(raw: &str) -> Request {
        let (path, query) = raw.split_once('?').map_or((raw, None), |(p, q)| (p, Some(q)));
        let target = Target::parse(path, query).expect("parses");
        Request::new(&Method::GET, target, HeaderMap::new(), Vec::new()).expect("valid")
    }

    fn listing(key: &'static [u8], prefix: &'static [u8]) -> Listing {
        let object = ListedObject::new(Bytes::from_static(key), Etag { md5: [1; 16], parts: 2 });
        let prefix = Bytes::from_static(prefix);
        Listing {
            entries: vec![Listed::Object(object), Listed::CommonPrefix(prefix.clone())],
            next: Some(ListFrom::Prefix(prefix)),
        }
    }

    #[test]
    fn keys_with_control_characters_are_shown_as_references_or_encoded() {
        let listing = listing(b"a b\x01<+/", b"p/");
        let plain = request("/bucket?delimiter=/");
        let document = ListObjectsQuery::of(&plain, ListApiVersion::V1).expect("valid").document(
            &listing,
            &[],
            basalt_encoding::date::iso,
        );
        assert!(document.contains("<Key>a b&#x1;&lt;+/</Key>"), "{document}");
        assert!(document.contains("<NextMarker>p/</NextMarker>"), "{document}");
        assert!(document.contains("<ETag>&quot;01010101010101010101010101010101-2&quot;</ETag>"));
        let encoded = request("/bucket?list-type=2&encoding-type=url");
        let document = ListObjectsQuery::of(&encoded, ListApiVersion::V2).expect("valid").document(
            &listing,
            &[],
            basalt_encoding::date::iso,
        );
        assert!(document.contains("<Key>a%20b%01%3C%2B/</Key>"), "{document}");
        assert!(document.contains("<KeyCount>2</KeyCount>"), "{document}");
        assert!(!document.contains("<Owner>"), "{document}");
    }

    #[test]
    fn continuation_tokens_round_trip() {
        for from in [
            ListFrom::Key(Bytes::from_static(b"a\xff/")),
            ListFrom::Prefix(Bytes::from_static(b"p/")),
        ] {
            assert_eq!(read_token(&write_token(&from)), Some(from));
        }
        for token in ["", "!", "eA"] {
            assert_eq!(read_token(token), None, "{token}");
        }
    }

    #[test]
    fn a_marker_that_is_a_common_prefix_skips_the_keys_under_it() {
        let cases = [
            ("/bucket?delimiter=/&marker=a/", true),
            ("/bucket?delimiter=/&prefix=a/&marker=a/b/", true),
            ("/bucket?delimiter=/&marker=a/b", false),
            ("/bucket?delimiter=/&marker=a/b/", false),
            ("/bucket?delimiter=/&prefix=b/&marker=a/", false),
            ("/bucket?marker=a/", false),
        ];
        for (raw, is_prefix) in cases {
            let request = request(raw);
            let after = ListObjectsQuery::of(&request, ListApiVersion::V1)
                .expect("valid")
                .after()
                .expect("valid");
            assert_eq!(matches!(after, Some(ListFrom::Prefix(_))), is_prefix, "{raw}");
        }
    }

    #[test]
    fn limits_are_numbers_up_to_a_thousand() {
        let limit = |raw: &str| {
            ListObjectsQuery::of(&request(raw), ListApiVersion::V1).map(|page| page.limit)
        };
        assert_eq!(limit("/bucket"), Ok(1000));
        assert_eq!(limit("/bucket?max-keys=0"), Ok(0));
        assert_eq!(limit("/bucket?max-keys=5000"), Ok(1000));
        for raw in ["/bucket?max-keys=-1", "/bucket?max-keys=a", "/bucket?max-keys=2147483648"] {
            assert!(limit(raw).is_err(), "{raw}");
        }
        assert!(
            ListObjectsQuery::of(&request("/bucket?encoding-type=x"), ListApiVersion::V1).is_err()
        );
    }
}
