//! Publishes the events of background work: expiry, replication, transition and restore. Also those
//! of the files that the Iceberg catalog writes and deletes.

use std::rc::Rc;

use basalt_notify::events::{EventSource, Kind, Version};
use basalt_store::{Deleted, Deletion, VersionName};
use futures_util::future::LocalBoxFuture;

use super::{EventSubject, Notifier};
use crate::protocol::context::EventContext;

impl Notifier {
    /// Publishes the result of background work on a version. If a rule or listener wants the event,
    /// this reads the version. The event of a missing version carries only its key and id.
    pub fn announce_background<'a>(
        self: &'a Rc<Self>,
        kind: Kind,
        bucket: &'a str,
        key: &'a [u8],
        name: Option<VersionName>,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let subject = (kind, bucket, key);
            let Some(context) = self.context_if_wanted(subject).await else { return };
            let key = bytes::Bytes::copy_from_slice(key);
            let info = self.store.objects().head(bucket, &key, name).await;
            let version = info.as_ref().map_or(Version::named(name), Version::read);
            self.publish(&context, subject, version).await;
        })
    }

    /// Publishes a deletion by a lifecycle rule.
    pub async fn announce_expiry(
        self: &Rc<Self>,
        bucket: &str,
        deletion: &Deletion,
        deleted: Deleted,
    ) {
        let kind = Kind::of_deletion(deletion, deleted);
        let subject = (kind, bucket, &deletion.key[..]);
        let Some(context) = self.context_if_wanted(subject).await else { return };
        let version = Version::named(deleted.version);
        self.publish(&context, subject, version).await;
    }

    /// Publishes a write or deletion by the Iceberg catalog.
    pub fn announce_catalog_file<'a>(
        self: &'a Rc<Self>,
        subject: EventSubject<'a>,
        version: Version,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(context) = self.context_if_wanted(subject).await else { return };
            let (host, agent) = (self.node.clone(), "Internal: [Iceberg]");
            let source = EventSource { host, agent, ..EventSource::default() };
            self.publish_from(source, &context, subject, version).await;
        })
    }

    async fn publish(&self, context: &EventContext, subject: EventSubject<'_>, version: Version) {
        self.publish_from(self.background_source(subject.0), context, subject, version).await;
    }

    async fn publish_from(
        &self,
        source: EventSource<'_>,
        context: &EventContext,
        subject: EventSubject<'_>,
        version: Version,
    ) {
        let (kind, bucket, _) = subject;
        self.send_event(context, subject, version, source);
        if let Err(error) = context.pending.stored().await {
            tracing::warn!(bucket, event = kind.name(), %error, "event is queued only on this node");
        }
    }

    async fn context_if_wanted(self: &Rc<Self>, subject: EventSubject<'_>) -> Option<EventContext> {
        let (kind, bucket, _) = subject;
        let mut context = EventContext::default();
        if let Err(failure) = self.load_notification_rules(&mut context, bucket).await {
            let (event, reason) = (kind.name(), failure.message);
            tracing::warn!(bucket, event, %reason, "event not sent: cannot read the notification rules");
        }
        self.is_wanted(&context, subject).then_some(context)
    }

    /// Receivers of MinIO's events recognise background work by the user agent.
    fn background_source(&self, kind: Kind) -> EventSource<'static> {
        let agent = match kind {
            Kind::ReplicationCompleted | Kind::ReplicationFailed => "Internal: [Replication]",
            Kind::TransitionCompleted | Kind::TransitionFailed => "Internal: [ILM-Transition]",
            Kind::RestoreStarted | Kind::RestoreCompleted => "Internal: [ILM-Restore]",
            _ => "Internal: [ILM-Expiry]",
        };
        EventSource { host: self.node.clone(), agent, ..EventSource::default() }
    }
}
