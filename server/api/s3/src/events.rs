//! Generates event notifications and passes them to targets and listeners.
//!
//! A request loads its bucket's rules before it acts, publishes an event after each commit, and
//! waits before it responds until the events of its writes are stored.
//! Without targets and listeners, events cost no reads or allocations.

mod background;
mod configuration;
pub mod listening;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use basalt_engine::seam::Clock;
use basalt_notify::events::{Event, EventSource, Kind, Listeners, Outbox, Version};
use basalt_notify::subscription::PollNodes;
use basalt_notify::webhook::Webhooks;
use basalt_sets::lru::Lru;
use basalt_settings::Settings;
use basalt_store::{Deleted, Deletion, Feature, Store, VersionName, Written};
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use http_body::Body as _;

use crate::auth::Authorizer;
use crate::error::{Code, S3Error};
use crate::protocol::context::{EventContext, Identity};
use crate::protocol::endpoint::Endpoint;
use crate::protocol::notification::Rules;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::response::S3Response;
use configuration::{BUCKETS_MAX, CachedNotificationRules};

pub(super) use listening::SignedListenRequest;

/// The event notification state of one core.
pub struct Notifier {
    store: Store,
    auth: Rc<Authorizer>,
    endpoint: Rc<Endpoint>,
    settings: Settings,
    poll_nodes: PollNodes,
    pub targets: Rc<Webhooks>,
    outbox: Outbox,
    pub listeners: Rc<Listeners>,
    /// By bucket.
    rules: RefCell<Lru<String, CachedNotificationRules, BUCKETS_MAX>>,
    sequencer: Cell<u64>,
    /// Each listener that this core answers has a clone.
    listening: Rc<()>,
    node: String,
}

impl Notifier {
    pub fn new(
        auth: Rc<Authorizer>,
        endpoint: Rc<Endpoint>,
        settings: Settings,
        poll_nodes: PollNodes,
        targets: Webhooks,
        node: String,
    ) -> Self {
        let (rules, sequencer, listening) = Default::default();
        let listeners = Rc::new(Listeners::new(&auth.store.shared_memory()));
        let targets = Rc::new(targets);
        Self {
            outbox: Outbox::new(auth.store.clone(), Rc::clone(&targets)),
            store: auth.store.clone(),
            auth,
            endpoint,
            settings,
            poll_nodes,
            targets,
            listeners,
            rules,
            sequencer,
            listening,
            node,
        }
    }
}

/// What happened, in which bucket, to which key.
type EventSubject<'a> = (Kind, &'a str, &'a [u8]);

impl Notifier {
    /// Whether [`Self::load_notification_rules`] has anything to do for a request.
    pub(crate) fn needs_rules(&self, request: &Request) -> bool {
        use Operation as O;
        let has_targets = self.targets.is_active();
        let may_have_targets =
            has_targets || self.settings.are_unread() || self.settings.are_undecodable();
        match request.operation {
            // These can do without the drives that have the settings, and wait for them only at a start.
            O::GetObject | O::HeadObject => has_targets,
            O::DeleteObjects | O::DeleteBucket => may_have_targets,
            _ => may_have_targets && request.target.key.is_some(),
        }
    }

    pub(crate) async fn load_notification_rules(
        self: &Rc<Self>,
        event_context: &mut EventContext,
        bucket: &str,
    ) -> Result<(), S3Error> {
        if self.settings.are_unread() {
            event_context.rules = Box::pin(self.rules_while_awaiting_settings(bucket)).await;
        }
        if self.targets.is_active() || self.settings.are_undecodable() {
            event_context.rules = match Box::pin(self.recent_rules(bucket)).await {
                // The operation reports that, once it is authorised.
                Err(failure) if failure.code == Code::NoSuchBucket => None,
                rules => Some(rules?),
            };
        }
        Ok(())
    }

    /// Publishes an event for the request's object or bucket.
    pub fn announce(&self, request: &Request, kind: Kind, version: impl FnOnce() -> Version) {
        self.announce_of((&request.event_context, &request.headers), what(request, kind), version);
    }

    /// Like [`Self::announce`], for an event that reports the length of its response.
    pub(crate) fn announce_response(
        &self,
        request: &Request,
        kind: Kind,
        response: &S3Response,
        version: impl FnOnce() -> Version,
    ) {
        let length = || match response.headers().get(CONTENT_LENGTH) {
            Some(value) => value.to_str().ok()?.parse().ok(),
            None => response.body().size_hint().exact(),
        };
        self.announce_with_length(request, what(request, kind), length, version);
    }

    fn announce_with_length(
        &self,
        request: &Request,
        what: EventSubject<'_>,
        response_bytes: impl FnOnce() -> Option<u64>,
        version: impl FnOnce() -> Version,
    ) {
        let Request { event_context, headers, .. } = request;
        if self.is_wanted(event_context, what) {
            let cause = self.cause(event_context, headers);
            let cause = EventSource { response_bytes: response_bytes(), ..cause };
            self.send_event(event_context, what, version(), cause);
        }
    }

    pub fn announce_of(
        &self,
        (event_context, headers): (&EventContext, &HeaderMap),
        what: EventSubject<'_>,
        version: impl FnOnce() -> Version,
    ) {
        if self.is_wanted(event_context, what) {
            self.send_event(event_context, what, version(), self.cause(event_context, headers));
        }
    }

    pub(crate) fn announce_deletion(
        &self,
        request: &Request,
        deletion: &Deletion,
        deleted: Deleted,
    ) {
        if deleted.was_absent {
            return;
        }
        let what = (Kind::of_deletion(deletion, deleted), request.bucket(), &deletion.key[..]);
        // The response to DeleteObjects is not known until all of its objects are deleted.
        let length = || (request.operation != Operation::DeleteObjects).then_some(0);
        self.announce_with_length(request, what, length, || Version::named(deleted.version));
    }

    /// Publishes an event for a version that the request has not read, and whose response has no
    /// body. If the version is unreadable, the event carries only its name.
    pub(crate) async fn announce_unread(
        &self,
        request: &Request,
        kind: Kind,
        name: Option<VersionName>,
    ) {
        if self.is_wanted(&request.event_context, what(request, kind)) {
            let info = self.store.objects().head(request.bucket(), request.key(), name).await;
            let version = || info.as_ref().map_or(Version::named(name), Version::read);
            self.announce_with_length(request, what(request, kind), || Some(0), version);
        }
    }

    /// What the event of `written` describes instead of it: see [`Version::of_replacement`].
    pub(crate) async fn replacement(
        &self,
        event_context: &EventContext,
        what @ (_, bucket, key): EventSubject<'_>,
        written: &Written,
    ) -> Option<Version> {
        if !written.is_replaced || !self.is_wanted(event_context, what) {
            return None;
        }
        let (objects, key) = (self.store.objects(), bytes::Bytes::copy_from_slice(key));
        Version::of_replacement(&Box::pin(objects.head(bucket, &key, None)).await)
    }

    /// As [`Self::replacement`], for the request's object.
    pub(crate) async fn replacement_of(
        &self,
        request: &Request,
        kind: Kind,
        written: &Written,
    ) -> Option<Version> {
        self.replacement(&request.event_context, what(request, kind), written).await
    }

    /// Publishes a completed multipart upload, with its metadata unless the object was already
    /// replaced.
    pub(crate) async fn announce_completion(
        &self,
        request: &Request,
        written: &Written,
        response: &S3Response,
    ) {
        let kind = Kind::CompleteUpload;
        if self.is_wanted(&request.event_context, what(request, kind)) {
            let objects = self.store.objects();
            let info = objects.head(request.bucket(), request.key(), written.name);
            let info = Box::pin(info).await.ok().filter(|info| info.etag == written.etag);
            let (class, metadata) =
                info.map(|info| (info.class, info.metadata)).unwrap_or_default();
            self.announce_response(request, kind, response, || {
                Version::written(written, class, metadata)
            });
        }
    }

    pub(crate) fn is_wanted(
        &self,
        event_context: &EventContext,
        (kind, bucket, key): EventSubject<'_>,
    ) -> bool {
        let listeners = &self.listeners;
        let has_target =
            |rules: &Rules| !rules.targets(kind, &String::from_utf8_lossy(key)).is_empty();
        (listeners.is_active() && listeners.want(self.store.runtime().now(), kind, bucket))
            || event_context.rules.as_deref().is_some_and(has_target)
    }

    fn cause<'a>(
        &'a self,
        event_context: &'a EventContext,
        headers: &'a HeaderMap,
    ) -> EventSource<'a> {
        let Some((request_id, identity, peer)) = &event_context.sender else {
            return EventSource::default();
        };
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        EventSource {
            user: match identity {
                Identity::Root => self.auth.identities.root(),
                Identity::User(subject) => &subject.name,
                Identity::Anonymous => "",
            },
            host: peer.to_canonical().to_string(),
            agent: header("user-agent").unwrap_or_default(),
            request_id: format!("{request_id:016X}"),
            // Receivers fetch objects from there, so no client has a say in it.
            endpoint: match self.endpoint.public_url() {
                Some(url) => url.to_owned(),
                None => format!("{}://{}", self.endpoint.scheme, self.node),
            },
            range: header("range"),
            response_bytes: None,
        }
    }

    fn send_event(
        &self,
        event_context: &EventContext,
        (kind, bucket, key): EventSubject<'_>,
        version: Version,
        cause: EventSource<'_>,
    ) {
        let Self { targets, listeners, sequencer, .. } = self;
        let (now, at_ms) = (self.store.runtime().now(), self.store.runtime().wall().0);
        // In nanoseconds, as MinIO's are.
        sequencer.set((sequencer.get() + 1).max(at_ms * 1_000_000));
        let (key, region) = (String::from_utf8_lossy(key), self.auth.region());
        let event = Event {
            kind,
            bucket,
            key: &key,
            version,
            cause,
            at_ms,
            sequencer: sequencer.get(),
            region: region.as_deref().unwrap_or_default(),
            deployment: self.store.sets().deployment(),
            host_id: &self.endpoint.host_id,
        };
        if listeners.want(now, kind, bucket) {
            listeners.keep(now, &event);
        }
        // A node of release 0.1.0 that owns the set would not deliver what is stored there.
        let is_durable = !kind.is_read() && self.store.sets().supports(Feature::DURABLE_EVENTS);
        for target in event_context.rules.iter().flat_map(|rules| rules.targets(kind, &key)) {
            if !is_durable {
                targets.send_to(target, event.document());
            } else if self.may_exist(target) || self.settings.are_unread() {
                let set = self.store.registers().place(bucket, key.as_bytes()).set;
                self.outbox.publish(set, target, event.document(), &event_context.pending);
            }
        }
    }
}

fn what(request: &Request, kind: Kind) -> EventSubject<'_> {
    (kind, request.bucket(), request.target.key.as_deref().unwrap_or_default())
}
