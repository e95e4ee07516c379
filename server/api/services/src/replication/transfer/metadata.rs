//! Sends everything but a version's bytes: its place in the order, its tags and protection, delete markers and deletes.

use basalt_encoding::date;
use basalt_encoding::percent::encoded;
use basalt_engine::record::{Retention, RetentionMode};
use basalt_engine::seam::Clock;
use basalt_jobs::PendingVersion;
use basalt_s3::protocol::attributes;
use basalt_s3::protocol::lock::{HOLD, MODE, UNTIL, hold_name, mode_name};
use basalt_s3::protocol::replication::{
    ETAG, MARKER, MODIFIED, STAMPS, STATE, STATUS, SourceState,
};
use basalt_sets::version::is_uuid;
use basalt_store::{DeletedState, ObjectInfo, PendingRemoval, Stamps};
use basalt_transport::outbound::Response;
use http::{Method, StatusCode};

use crate::remote::{RemoteCall, RemoteError};

use super::documents::protection_in;
use super::verification::flaw;
use super::{
    KeyReplication, Presence, ReplicationOutcome, check_id, header, is_from_basalt, tags_header,
};

fn is_from_minio(answer: &Response) -> bool {
    header(answer, "server").is_some_and(|name| name.starts_with("MinIO"))
}

fn state_of(info: &ObjectInfo) -> SourceState {
    SourceState { modified_ms: info.modified_ms, stamps: info.stamps, ..SourceState::default() }
}

impl KeyReplication<'_> {
    fn set_state(&self, call: &mut RemoteCall, mut state: SourceState) -> Result<(), RemoteError> {
        state.stamps.is_resynced = self.rules.hand_on(self.target, state.modified_ms)
            && !self.rules.sites().contains(&self.target);
        state.stamps.sent_as = Some(self.target);
        call.set(MODIFIED, &date::precise_ns(state.stamps.time_ns(state.modified_ms)))?;
        call.set(STATE, &state.encode())
    }

    pub(crate) async fn removal(
        &self,
        removal: &PendingRemoval,
    ) -> Result<ReplicationOutcome, RemoteError> {
        let (mut id, mut presence) = self.find(&removal.name, &removal.alias).await?;
        if id != removal.name && is_uuid(&removal.name) {
            // Every target takes a UUID, so it has rejected the HEAD for lack of an SSE-C key.
            (id, presence) = (removal.name.clone(), Presence::Opaque);
        }
        // MinIO applies a replicated delete even to a locked version.
        let is_covered = |protection| {
            removal.state.covers(
                protection,
                Stamps::default(),
                self.store.runtime().confirmed_wall().0,
            )
        };
        let is_protected = match &presence {
            Presence::Version(head) => {
                !is_covered(protection_in(head)) && !self.is_basalt(head).await?
            }
            Presence::Opaque => {
                !self.target_merges().await? && !is_covered(self.ask_for_protection(&id).await?)
            }
            _ => false,
        };
        if is_protected {
            return Err(RemoteError::own(
                "the replica has a retention or legal hold of its own at the target",
            ));
        }
        if !matches!(presence, Presence::Absent) {
            let DeletedState { stamps, bypassed_until_ms, .. } = removal.state;
            let state = SourceState {
                stamps,
                bypassed_until_ms,
                if_sent_as: removal.is_repeated.then_some(self.target),
                is_from_site: self.rules.sites().contains(&self.target),
                ..SourceState::default()
            };
            let mut call = self.of_replica(Method::DELETE, &id, "")?;
            call.set(STATE, &state.encode())?;
            self.remote.ask(call).await?;
        }
        Ok(ReplicationOutcome::Arrived(0))
    }

    pub(super) async fn marker(
        &self,
        id: &str,
        pending: &PendingVersion,
    ) -> Result<Response, RemoteError> {
        let mut call = self.of_replica(Method::DELETE, id, "")?;
        call.set(MARKER, "true")?;
        let PendingVersion { modified_ms, stamps, .. } = *pending;
        self.set_state(&mut call, SourceState { modified_ms, stamps, ..SourceState::default() })?;
        self.remote.ask(call).await
    }

    /// The headers of the request that completes a multipart replica.
    pub(super) fn describe_completion(
        &self,
        call: &mut RemoteCall,
        info: &ObjectInfo,
    ) -> Result<(), RemoteError> {
        self.set_state(call, state_of(info))
    }

    /// Adds the headers that describe a version, which is everything except its data.
    pub(super) fn describe(
        &self,
        call: &mut RemoteCall,
        info: &ObjectInfo,
    ) -> Result<(), RemoteError> {
        let is_local = |name: &str| name == STATUS || name.starts_with("x-amz-restore");
        for (name, value) in info.metadata.iter().filter(|(name, _)| !is_local(name)) {
            // MinIO would store an encoded word as it is.
            let is_literal = self.link.merges.get() == Some(false) && !value.is_ascii();
            if !is_literal || call.set(name, value).is_err() {
                call.set(name, &attributes::response_header_value(name, value))?;
            }
        }
        let rule = self.rules.deciding(self.target, self.key, Some(&info.tags));
        let class = rule.and_then(|rule| rule.class.as_deref());
        call.set(
            "x-amz-storage-class",
            class.unwrap_or(attributes::storage_class_name(info.class)),
        )?;

        call.set(ETAG, &info.etag.to_string())?;
        if !info.tags.is_empty() {
            call.set("x-amz-tagging", &tags_header(&info.tags))?;
        }
        if let Some(retention) = self.binding(info) {
            call.set(MODE.as_str(), mode_name(retention.mode))?;
            call.set(UNTIL.as_str(), &date::precise(retention.until_ms))?;
        }
        if let Some(is_held) = info.legal_hold {
            call.set(HOLD.as_str(), hold_name(is_held))?;
        }
        // MinIO applies an attribute only if its stamp is newer. Protection always counts as new, so that
        // it is never left out.
        let now_ms = self.store.runtime().wall().0;
        let tags_ms =
            info.stamps.tags_ms.max(info.modified_ms + u64::from(info.stamps.tags_ms > 0));
        for (name, ms) in STAMPS.into_iter().zip([tags_ms, now_ms, now_ms]) {
            call.set(name, &date::precise(ms))?;
        }
        let expired = info.protection.retention.filter(|_| !call.headers.contains_key(MODE));
        let expired_retention =
            expired.map(|one| (one.mode == RetentionMode::Compliance, one.until_ms));
        self.set_state(call, SourceState { expired_retention, ..state_of(info) })
    }

    /// Updates the tags, retention and legal hold of an existing replica. `head` is the response to its HEAD.
    pub(super) async fn amend(
        &self,
        id: &str,
        (info, pending): (&ObjectInfo, &PendingVersion),
        head: &Response,
    ) -> Result<(), RemoteError> {
        if self.is_basalt(head).await? {
            return self.amend_by_copy(id, info, pending.is_released).await;
        }
        // Earlier releases did not keep the ETag of an original at MinIO.
        if let Some(flaw) = flaw(info, head).filter(|_| !pending.is_replica) {
            return Err(RemoteError::own(format!(
                "the replica lacks its original's {flaw}; delete version {id} at the target, \
                 and it is sent again"
            )));
        }
        match self.amend_by_documents(id, (info, pending.is_released), head).await {
            // Release 0.1.0 behind a proxy.
            Err(error)
                if error.status == Some(StatusCode::NOT_IMPLEMENTED) && !is_from_minio(head) =>
            {
                self.amend_by_copy(id, info, pending.is_released).await
            }
            result => result,
        }
    }

    async fn is_basalt(&self, head: &Response) -> Result<bool, RemoteError> {
        Ok(is_from_basalt(head) || !is_from_minio(head) && self.target_merges().await?)
    }

    /// The version's retention, unless it has expired.
    pub(super) fn binding(&self, info: &ObjectInfo) -> Option<Retention> {
        let now_ms = self.store.runtime().confirmed_wall().0;
        info.protection.retention.filter(|retention| now_ms < retention.until_ms)
    }

    /// Copies the version onto itself, which only Basalt takes as a change of metadata.
    pub(super) async fn amend_by_copy(
        &self,
        id: &str,
        info: &ObjectInfo,
        is_released: bool,
    ) -> Result<(), RemoteError> {
        let mut call = self.of_replica(Method::PUT, id, "")?;
        let source = format!("{}?versionId={}", self.remote.path(self.key), encoded(id));
        call.set("x-amz-copy-source", &source)?;
        call.set("x-amz-tagging-directive", "REPLACE")?;
        call.set("x-amz-tagging", "")?;
        self.describe(&mut call, info)?;
        if is_released && !info.protection.is_held {
            call.set(HOLD.as_str(), hold_name(false))?;
        } else if !info.protection.is_held {
            // A target that ignores stamps would lift a hold of its own.
            call.headers.remove(HOLD);
        }
        let answer = self.remote.ask(call).await?;
        self.note_merging(&answer);
        check_id(&answer, id)
    }
}
