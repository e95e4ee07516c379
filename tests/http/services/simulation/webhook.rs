//! The endpoint `webhook.test`, which receives the events of all deployments.

use std::cell::RefCell;
use std::collections::BTreeSet;

use basalt_fixture::world::Response;
use http::HeaderMap;
use serde_json::Value;

pub(super) const SETTING: (&str, &str) = ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_a", "http://webhook.test");
/// Selects the events of new versions and delete markers.
pub(super) const RULES: &str = "<NotificationConfiguration><QueueConfiguration>\
    <Event>s3:ObjectCreated:Put</Event><Event>s3:ObjectCreated:CompleteMultipartUpload</Event>\
    <Event>s3:ObjectRemoved:DeleteMarkerCreated</Event>\
    <Queue>arn:minio:sqs::a:webhook</Queue></QueueConfiguration></NotificationConfiguration>";

#[derive(Default)]
pub(super) struct Webhook {
    /// The site and version ID of each event.
    received: RefCell<BTreeSet<(usize, String)>>,
}

impl Webhook {
    pub(super) fn serve(&self, site: usize, body: &[u8]) -> Response {
        let event: Value = serde_json::from_slice(body).expect("JSON");
        let id = event["Records"][0]["s3"]["object"]["versionId"].as_str().expect("a version");
        self.received.borrow_mut().insert((site, id.to_owned()));
        Response { status: 200, headers: HeaderMap::new(), body: Vec::new() }
    }

    pub(super) fn has_event(&self, site: usize, id: &str) -> bool {
        self.received.borrow().contains(&(site, id.to_owned()))
    }
}
