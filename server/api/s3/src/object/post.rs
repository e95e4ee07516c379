//! Handles POST uploads from HTML forms. The signed POST policy authorizes the upload, and the form
//! fields act as the headers of a PUT.

use basalt_encoding::client_address::ClientAddress;
use basalt_encoding::percent::encode_into;
use basalt_encoding::xml::Writer;
use basalt_engine::seam::Clock;
use basalt_engine::units::OBJECT_KEY_BYTES_MAX;
use basalt_notify::events::{Kind, Version};
use basalt_store::{Condition, Put, Tags, Written};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, LOCATION, REFERER, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::ObjectApi;
use crate::auth::{Arrival, access_key_of_form};
use crate::error::{Code, S3Error};
use crate::limits::spool::PIECE_BYTES;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::attributes::{self, CONTENT_HEADERS};
use crate::protocol::body::{BodyExpectations, ChecksumScope, RequestBody, object_size};
use crate::protocol::context::EventContext;
use crate::protocol::form::{self, Form};
use crate::protocol::incoming::Incoming;
use crate::protocol::leading_slash;
use crate::protocol::operation::refuse_headers;
use crate::protocol::request::{check_bucket_name, check_key};
use crate::protocol::response::{self, S3Response, write_response};
use crate::protocol::tagging;
use crate::protocol::target::{Target, parse_decimal};
use crate::protocol::version_id::set_written_version;

/// In the key of a form, stands for the name of its file.
const FILE_NAME: &str = "${filename}";
/// Fields that speak of the signature and not of the object.
const SIGNATURE_FIELDS: [&str; 5] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-security-token",
    "x-amz-signature",
];

impl ObjectApi {
    pub(crate) async fn post_object(
        &self,
        target: Target,
        headers: &HeaderMap,
        (id, arrival): (u64, Arrival),
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let flight = body.flight;
        let (Some(bucket), None) = (&target.bucket, &target.key) else {
            let text = "A POST upload must be sent to a bucket.";
            return Err(S3Error::new(Code::MethodNotAllowed, text));
        };
        if target.query.iter().next().is_some() {
            let text = "A POST upload must be sent to a bucket, without query parameters.";
            return Err(S3Error::new(Code::MethodNotAllowed, text));
        }
        check_bucket_name(bucket)?;
        let length = content_length(headers)?;
        let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let boundary = form::boundary(content_type.unwrap_or_default())?;
        let (form, mut file) = form::read(body, watch, boundary, length).await?;

        let claimant = self.auth.claimant_of_form(&form).await?;
        let (authenticated, policy) =
            self.auth.authenticator.authenticate_form(&form, claimant.as_ref())?;
        let is_anonymous = authenticated.is_anonymous();
        if !is_anonymous {
            watch.authenticated(authenticated.user().unwrap_or(self.auth.identities.root()));
        }
        if let Some(traced) = flight.traced() {
            traced.is_signed_by(self.auth.signer(access_key_of_form(&form), &authenticated));
        }
        // The form's own policy is about the key as it was sent.
        let sent_key = key_of(&form)?;
        let key = match self.auth.compat.get().drops_leading_slash {
            true => leading_slash::normalized(&sent_key)?,
            false => sent_key.clone(),
        };
        if let Some(traced) = flight.traced() {
            traced.is_about(key.as_ref());
        }
        let fields = fields_as_used(&form, bucket, &sent_key)?;
        if let Some(policy) = &policy {
            policy.check(&fields, self.store.runtime().wall().0)?;
        }
        let request = headers;
        let mut headers = headers_of(&form)?;
        crate::protocol::request::remove_empty(&mut headers);
        refuse_headers(&headers)?;
        if form.get("x-minio-fanout-list").is_some() {
            return Err(S3Error::not_implemented("The field x-minio-fanout-list"));
        }
        for name in [REFERER, USER_AGENT] {
            // No field speaks of these; policies ask about them.
            for value in request.get_all(&name) {
                headers.append(&name, value.clone());
            }
        }
        let tags = tags_of(&form)?;
        let named = (bucket.as_str(), key.as_bytes());
        let mut event_context = EventContext::new(id, authenticated.identity(), arrival.peer);
        let authorized = self.auth.authorize_form(authenticated, &headers, &tags, named, arrival);
        let authorized = authorized.await?;
        flight.hold_throttle_permit(self.limit.admit(is_anonymous)?);
        self.events.load_notification_rules(&mut event_context, bucket).await?;
        self.auth.check_acl(bucket, &headers).await?;
        let extension = self.requested_extension(bucket, &headers).await?;
        let store = self.store_to_write(&headers)?.for_client(is_anonymous);
        // A browser may take minutes for a form that has to arrive whole, and does not retry. If memory is short, it waits in a file.
        if file
            .whole_bytes()
            .is_some_and(|bytes| bytes > PIECE_BYTES as u64 && !watch.has_plenty(bytes))
        {
            let spool = (&self.spool, ClientAddress::of(arrival.peer));
            Box::pin(file.incoming().spool(spool, self.store.runtime(), watch)).await?;
        }
        file.begin(watch).await?;
        if let Some(policy) = &policy {
            policy.check_length(file.size())?;
        }
        headers.insert(CONTENT_LENGTH, HeaderValue::from(file.size()));
        let expected = BodyExpectations::new(authorized, &headers, ChecksumScope::BODY)?;
        let put = Put {
            bucket: bucket.clone(),
            key: Bytes::from(key.clone()),
            size: object_size(expected.length()?)?,
            class: attributes::storage_class(&headers)?,
            metadata: attributes::metadata(&headers, self.auth.compat.get())?,
            tags,
            condition: Condition::None,
        };
        let (class, expected) = (put.class, expected.with_etag(self.random_etag(&headers)));
        let mut source = RequestBody::new(&mut file, watch, expected);
        let written = store.uploads().put(put, extension, &mut source).await;
        drop(source);
        match (written, file.fault()) {
            (Ok(written), _) => {
                let what = (Kind::Post, bucket.as_str(), key.as_bytes());
                let replacement = self.events.replacement(&event_context, what, &written).await;
                self.events.announce_of((&event_context, request), what, || {
                    let metadata = || attributes::metadata(&headers, self.auth.compat.get());
                    replacement.unwrap_or_else(|| {
                        Version::written(&written, class, metadata().unwrap_or_default())
                    })
                });
                event_context.pending.stored().await?;
                let location = self.endpoint.location(request, bucket, key.as_bytes());
                let mut answer = posted(&form, bucket, &key, location, &written);
                crate::protocol::encryption::set_encryption_headers(
                    &mut answer,
                    written.envelope.as_ref(),
                    &headers,
                );
                Ok(answer)
            }
            (Err(_), Some(fault)) => Err(fault),
            (Err(error), None) => Err(error.into()),
        }
    }
}

fn content_length(headers: &HeaderMap) -> Result<u64, S3Error> {
    let value = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
    value.and_then(parse_decimal).ok_or_else(|| {
        S3Error::new(Code::MissingContentLength, "The request needs a Content-Length.")
    })
}

fn key_of(form: &Form) -> Result<String, S3Error> {
    let key = form
        .get("key")
        .filter(|key| !key.is_empty())
        .ok_or_else(|| form::missing_form_field("key"))?;
    // Some browsers send the path of the file; only its last part is its name.
    let name = form.file_name.rsplit(['/', '\\']).next().unwrap_or_default();
    let uses = key.matches(FILE_NAME).count();
    let bytes = key.len() - uses * FILE_NAME.len() + uses * name.len();
    // Checked before the key is built: both factors are the sender's, and their product can be 100 MB.
    if uses > 0 && bytes > OBJECT_KEY_BYTES_MAX {
        let text = format!(
            "The key has {bytes} bytes with {FILE_NAME} expanded; {OBJECT_KEY_BYTES_MAX} are allowed."
        );
        let (bytes, allowed) = (bytes as u64, OBJECT_KEY_BYTES_MAX as u64);
        return Err(S3Error::too_large(Code::KeyTooLong, bytes, allowed, text));
    }
    let key = key.replace(FILE_NAME, name);
    if key.is_empty() || key.contains('\0') {
        return Err(S3Error::argument("key", key, "The key of the form is not valid."));
    }
    check_key(key.as_bytes())?;
    Ok(key)
}

/// What the policy is asked about: the fields, with the bucket and key that will be written.
fn fields_as_used(form: &Form, bucket: &str, key: &str) -> Result<Vec<(String, String)>, S3Error> {
    if form.get("bucket").is_some_and(|stated| stated != bucket) {
        let text = "The bucket field of the form does not match the bucket in the URL.";
        return Err(S3Error::new(Code::AccessDenied, text));
    }
    let others = form.fields.iter().filter(|(name, _)| name != "bucket" && name != "key").cloned();
    let used = [("bucket", bucket), ("key", key)];
    Ok(used
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into_iter()
        .chain(others)
        .collect())
}

/// The fields that a PUT would have as headers.
fn headers_of(form: &Form) -> Result<HeaderMap, S3Error> {
    let mut headers = HeaderMap::new();
    for (name, value) in &form.fields {
        // The one field that is named otherwise than its header.
        let name = if name == "acl" { "x-amz-acl" } else { name.as_str() };
        let is_header = CONTENT_HEADERS.contains(&name)
            || (name.starts_with("x-amz-") && !SIGNATURE_FIELDS.contains(&name));
        if !is_header {
            continue;
        }
        let invalid = || S3Error::argument(name, value, format!("The field {name} is not valid."));
        let header: HeaderName = name.parse().map_err(|_| invalid())?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
        headers.insert(header, value);
    }
    Ok(headers)
}

fn tags_of(form: &Form) -> Result<Tags, S3Error> {
    let Some(document) = form.get("tagging") else { return Ok(Tags::new()) };
    let tags = tagging::parse(document.as_bytes())?;
    tagging::check_of_object(&tags)?;
    Ok(tags)
}

/// The answer that the form asks for.
fn posted(form: &Form, bucket: &str, key: &str, location: String, written: &Written) -> S3Response {
    let encoded = |text: &str| {
        let mut encoded = Vec::new();
        encode_into(text.as_bytes(), false, &mut encoded);
        String::from_utf8(encoded).expect("ASCII")
    };
    let etag = format!("\"{}\"", written.etag);
    let redirect = form.get("success_action_redirect").or(form.get("redirect"));
    if let Some(page) = redirect.filter(|page| is_page(page)) {
        let separator = if page.contains('?') { '&' } else { '?' };
        let (key, etag) = (encoded(key), encoded(&etag));
        let page = format!("{page}{separator}bucket={bucket}&key={key}&etag={etag}");
        let mut answer = response::empty(StatusCode::SEE_OTHER);
        response::set(&mut answer, LOCATION, &page);
        set_written_version(&mut answer, written.name);
        return answer;
    }
    let mut answer = match form.get("success_action_status") {
        Some("201") => {
            let mut xml = Writer::document("PostResponse", None);
            xml.text("Location", &location);
            xml.text("Bucket", bucket);
            xml.text("Key", key);
            xml.text("ETag", &etag);
            let mut answer = response::xml(xml.finish());
            *answer.status_mut() = StatusCode::CREATED;
            response::set(&mut answer, ETAG, &etag);
            set_written_version(&mut answer, written.name);
            answer
        }
        status => {
            let mut answer = write_response(written);
            let is_plain = status == Some("200");
            *answer.status_mut() = if is_plain { StatusCode::OK } else { StatusCode::NO_CONTENT };
            answer
        }
    };
    response::set(&mut answer, LOCATION, &location);
    answer
}

/// Whether a browser can be sent there; what is none is passed over.
fn is_page(page: &str) -> bool {
    let is_web = page.starts_with("http://") || page.starts_with("https://");
    is_web && page.parse::<http::Uri>().is_ok_and(|uri| uri.host().is_some())
}
