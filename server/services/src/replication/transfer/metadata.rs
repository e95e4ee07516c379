//! Sends everything but a version's bytes: its place in the order, its tags and protection, delete markers and deletes.

use basalt_engine::record::{Retention, RetentionMode};
use basalt_engine::seam::Clock;
use basalt_jobs::PendingVersion;
use basalt_s3::protocol::attributes;
use basalt_s3::protocol::lock::{
    HOLD, MODE, UNTIL, hold_document, hold_name, mode_name, retention_document,
};
use basalt_s3::protocol::replication::{MARKER, MODIFIED, STAMPS, STATE, STATUS, SourceState};
use basalt_s3::protocol::tagging;
use basalt_store::{DeletedState, ObjectInfo, PendingRemoval};
use basalt_transport::outbound::Response;
use basalt_wire::date;
use basalt_wire::percent::encoded;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{Method, StatusCode};
use md5::{Digest, Md5};

use crate::remote::{RemoteCall, RemoteError};

use super::{KeyReplication, ReplicationOutcome};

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
        let (id, is_there) = self.find(&removal.name, &removal.alias).await?;
        if is_there {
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

    /// Says all of a version but its bytes.
    pub(super) fn describe(
        &self,
        call: &mut RemoteCall,
        info: &ObjectInfo,
    ) -> Result<(), RemoteError> {
        for (name, value) in info.metadata.iter().filter(|(name, _)| name != STATUS) {
            call.set(name, &attributes::response_header_value(name, value))?;
        }
        let rule = self.rules.deciding(self.target, self.key, Some(&info.tags));
        let class = rule.and_then(|rule| rule.class.as_deref());
        call.set(
            "x-amz-storage-class",
            class.unwrap_or(attributes::storage_class_name(info.class)),
        )?;

        call.set("x-minio-source-etag", &info.etag.to_string())?;
        if !info.tags.is_empty() {
            let pair =
                |(key, value): &(String, String)| format!("{}={}", encoded(key), encoded(value));
            call.set("x-amz-tagging", &info.tags.iter().map(pair).collect::<Vec<_>>().join("&"))?;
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

    /// Gives a version that is there the present tags and protection.
    pub(super) async fn amend(
        &self,
        id: &str,
        info: &ObjectInfo,
        is_released: bool,
    ) -> Result<Response, RemoteError> {
        // A copy would change its ETag at MinIO, which rewrites it as one part.
        if info.etag.parts > 0 && self.link.merges.get() != Some(true) {
            let unheard = [StatusCode::NOT_IMPLEMENTED, StatusCode::FORBIDDEN].map(Some);
            match self.amend_by_documents(id, info, is_released).await {
                Err(remote_error) if unheard.contains(&remote_error.status) => {}
                outcome => return outcome,
            }
        }
        self.amend_by_copy(id, info, is_released).await
    }

    async fn amend_by_documents(
        &self,
        id: &str,
        info: &ObjectInfo,
        is_released: bool,
    ) -> Result<Response, RemoteError> {
        let put = async |subresource: &str, document: String| {
            let mut call =
                self.call(Method::PUT, format!("{subresource}=&versionId={}", encoded(id)))?;
            call.set("content-md5", &BASE64.encode(Md5::digest(&document)))?;
            call.body = document.into();
            self.remote.ask(call).await
        };
        let answer = put("tagging", tagging::document(&info.tags)).await?;
        if let Some(retention) = self.binding(info) {
            put("retention", retention_document(retention)).await?;
        }
        if info.protection.is_held || is_released {
            put("legal-hold", hold_document(info.protection.is_held)).await?;
        }
        Ok(answer)
    }

    /// Its retention, unless that is over.
    fn binding(&self, info: &ObjectInfo) -> Option<Retention> {
        let now_ms = self.store.runtime().wall().0;
        info.protection.retention.filter(|retention| now_ms < retention.until_ms)
    }

    /// Onto itself.
    async fn amend_by_copy(
        &self,
        id: &str,
        info: &ObjectInfo,
        is_released: bool,
    ) -> Result<Response, RemoteError> {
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
        self.remote.ask(call).await
    }
}
