//! The S3 API of one core: authenticates a request, authorises it and calls the handler of its operation.

use std::rc::Rc;

use basalt_engine::boxing::pin_in_place;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http::{HeaderMap, Method, StatusCode};
use http_body::Body;

use crate::auth::{
    self, Arrival, AuthHead, Authorized, Authorizer, PendingAuthorization, RequiredPermissions,
};
use crate::bucket::replication::config::ReplicationConfig;
use crate::bucket::{BucketApi, list_objects};
use crate::error::S3Error;
use crate::events::{Notifier, SignedListenRequest};
use crate::limits::throttle::RequestLimit;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::object::ObjectApi;
use crate::protocol::body::document;
use crate::protocol::context::EventContext;
use crate::protocol::incoming::Incoming;
use crate::protocol::leading_slash;
use crate::protocol::operation::{FORM, Operation};
use crate::protocol::replication;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::target::Target;

pub struct S3Api {
    pub auth: Rc<Authorizer>,
    pub limit: Rc<RequestLimit>,
    pub events: Rc<Notifier>,
    pub replication: Rc<ReplicationConfig>,
    pub buckets: Rc<BucketApi>,
    pub objects: ObjectApi,
}

impl S3Api {
    /// Serves one S3 request. `body_sha256` is the hash of its body, if the signature covers it without stating it.
    pub fn serve<'a>(
        &'a self,
        head: (&'a Method, Target, HeaderMap),
        body_sha256: Option<&'a str>,
        arrival: (u64, Arrival),
        body: &'a mut Incoming<'_>,
        watch: &'a ConnectionWatchdog,
    ) -> LocalBoxFuture<'a, Result<S3Response, S3Error>> {
        // Boxed, so that the handlers are compiled in this crate and not in the caller's.
        pin_in_place(|| self.authorize_and_perform(head, body_sha256, arrival, body, watch))
    }

    async fn authorize_and_perform(
        &self,
        (method, mut target, mut headers): (&Method, Target, HeaderMap),
        body_sha256: Option<&str>,
        (id, arrival): (u64, Arrival),
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        if self.auth.compat.get().minio_responses {
            auth::remove_unsigned_without_effect(&target.query, &mut headers);
        }
        let mut head = AuthHead {
            method: method.as_str(),
            target: &target,
            headers: &headers,
            body_sha256,
            claimant: None,
        };
        if auth::is_form(&head) {
            body.flight.set_operation(FORM, target.bucket.as_deref());
            return self.objects.post_object(target, &headers, (id, arrival), body, watch).await;
        }
        let claimant = self.auth.claimant(&head).await?;
        head.claimant = claimant.as_ref();
        let mut authenticated = self.auth.authenticator.authenticate(&head, arrival.now_ms)?;
        let is_anonymous = authenticated.is_anonymous();
        if !is_anonymous {
            self.auth.note_signed(arrival);
            watch.authenticated(authenticated.user().unwrap_or(self.auth.identities.root()));
        }
        if let Some(traced) = body.flight.traced() {
            traced.is_signed_by(self.auth.signer(head.access_key(), &authenticated));
        }
        let hoisted = std::mem::take(&mut authenticated.hoisted);
        let listener = SignedListenRequest::of(&head, arrival);
        let drops_slash = self.auth.drops_leading_slash(&headers);
        if drops_slash {
            target.drop_leading_slash()?;
        }
        let mut request = Request::new(method, target, headers, hoisted)?;
        if let Some(origin) = request.origin.as_mut().filter(|_| drops_slash) {
            leading_slash::normalize(&mut origin.key)?;
        }
        if self.auth.compat.get().drops_leading_slash {
            leading_slash::check_replica(method, &request)?;
        }
        request.is_anonymous = is_anonymous;
        if matches!(
            request.operation,
            Operation::CopyObject
                | Operation::CopyPart
                | Operation::CompleteUpload
                | Operation::DeleteObjects
        ) {
            request.keep_alive = std::mem::take(&mut body.keep_alive);
        }
        body.flight.set_operation(request.operation.name(), request.target.bucket.as_deref());
        body.flight.hold_throttle_permit(self.limit.admit(is_anonymous && !body.ended)?);
        let needs = RequiredPermissions::of(&request)?;
        let mut event_context = EventContext::new(id, authenticated.identity(), arrival.peer);
        let mut admitted = self.auth.admit(authenticated, &request, arrival).await?;
        if matches!(
            request.operation,
            Operation::PutPart | Operation::CopyPart | Operation::CompleteUpload
        ) {
            Box::pin(self.auth.apply_upload_attributes(
                &mut admitted.requester,
                &request,
                arrival.now_ms,
            ))
            .await?;
        }
        if self.events.needs_rules(&request) {
            self.events.load_notification_rules(&mut event_context, request.bucket()).await?;
        }
        request.event_context = event_context;
        let RequiredPermissions::Known(needs) = needs else {
            let outcome = self.decide_and_perform(&request, admitted, body, watch).await;
            request.event_context.pending.stored().await?;
            return outcome;
        };
        let authorized = self.auth.authorize(admitted, &needs).await?;
        if let (Operation::Listen, Some(signed)) = (request.operation, listener) {
            body.flight.release_throttle_permit();
            return Box::pin(self.events.listen((request, signed, needs), authorized)).await;
        }
        if matches!(
            request.operation,
            Operation::PutObject | Operation::CopyObject | Operation::CreateUpload
        ) {
            self.auth.check_acl(request.bucket(), &request.headers).await?;
        }
        self.await_drives(&request).await?;
        watch.reserve(list_objects::memory_bytes(&request)).await?;
        let requester = authorized.requester();
        let outcome = self.perform(&request, authorized, body, watch).await;
        request.event_context.pending.stored().await?;
        auth::hide_absence(&requester, &needs, outcome)
    }

    /// Requests for objects and listings wait while the drives are overloaded. Those for a bucket's
    /// settings do not, so that an operator can still deny the load.
    async fn await_drives(&self, request: &Request) -> Result<(), S3Error> {
        use Operation::{ListObjectVersions, ListObjects, ListObjectsV2};
        let key = request.target.key.as_deref();
        if key.is_some()
            || matches!(request.operation, ListObjects | ListObjectsV2 | ListObjectVersions)
        {
            self.auth.store.admit(request.bucket(), key).await?;
        }
        Ok(())
    }

    /// Handles the operations whose authorization depends on their body or on stored state.
    async fn decide_and_perform(
        &self,
        request: &Request,
        admitted: PendingAuthorization,
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        match request.operation {
            Operation::ListBuckets => self.buckets.list_buckets(request, admitted).await,
            Operation::CreateBucket => {
                self.buckets.create_bucket(request, admitted, body, watch).await
            }
            Operation::DeleteObjects => {
                self.objects.delete_objects(request, admitted, body, watch).await
            }
            Operation::PutObjectTags => {
                self.objects.put_object_tags(request, admitted, body, watch).await
            }
            Operation::PutTarball => self.objects.put_tarball(request, admitted, body, watch).await,
            Operation::PutRetention | Operation::PutLegalHold => {
                admitted.requester.require_any_policy()?;
                let document = document(request, admitted.payload, body, watch).await?;
                Box::pin(self.objects.put_protection(request, admitted.requester, &document)).await
            }
            other => unreachable!("{other:?} is decided about by its head"),
        }
    }

    async fn perform<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let is_received = replication::is_replication(&request.headers);
        if is_received && let Some(site) = authorized.requester().site() {
            Box::pin(self.replication.require_rule_for_site(request, site)).await?;
        }
        let mut response = match request.operation {
            Operation::PutObject if is_received => {
                Box::pin(self.objects.receive_version(request, authorized, body, watch)).await
            }
            Operation::CopyObject if is_received => {
                Box::pin(self.objects.receive_metadata_update(request, &authorized.requester()))
                    .await
            }
            Operation::DeleteObject if is_received => {
                Box::pin(self.objects.receive_deletion(request, &authorized.requester())).await
            }
            Operation::HeadBucket => self.buckets.head_bucket(request, authorized).await,
            Operation::DeleteBucket => self.buckets.delete_bucket(request, authorized).await,
            Operation::GetBucketLocation => self.buckets.bucket_location(request, authorized).await,
            Operation::ListObjects => self.buckets.list_objects(request, authorized).await,
            Operation::ListObjectsV2 => self.buckets.list_objects_v2(request, authorized).await,
            Operation::ListObjectVersions => {
                self.buckets.list_object_versions(request, authorized).await
            }
            Operation::GetObject => self.objects.get_object(request, authorized).await,
            Operation::HeadObject => self.objects.head_object(request, authorized).await,
            Operation::GetObjectAttributes => {
                self.objects.object_attributes(request, authorized).await
            }
            Operation::PutObject => self.objects.put_object(request, authorized, body, watch).await,
            Operation::CopyObject => self.objects.copy_object(request, authorized).await,
            Operation::DeleteObject => self.objects.delete_object(request, authorized).await,
            Operation::CreateUpload => self.objects.create_upload(request, authorized).await,
            Operation::PutPart => self.objects.put_part(request, authorized, body, watch).await,
            Operation::CopyPart => self.objects.copy_part(request, authorized).await,
            Operation::CompleteUpload => {
                self.objects.complete_upload(request, authorized, body, watch).await
            }
            Operation::AbortUpload => self.objects.abort_upload(request, authorized).await,
            Operation::ListUploads => self.buckets.list_uploads(request, authorized).await,
            Operation::ListParts => self.buckets.list_parts(request, authorized).await,
            Operation::RestoreObject => {
                let document = document(request, authorized, body, watch).await?;
                Box::pin(self.objects.restore_object(request, &document)).await
            }
            Operation::GetObjectTags => self.objects.get_object_tags(request, authorized).await,
            Operation::DeleteObjectTags => {
                self.objects.delete_object_tags(request, authorized).await
            }
            Operation::GetBucketTags => self.buckets.get_bucket_tags(request, authorized).await,
            Operation::PutBucketTags => {
                self.buckets.put_bucket_tags(request, authorized, body, watch).await
            }
            Operation::DeleteBucketTags => {
                self.buckets.delete_bucket_tags(request, authorized).await
            }
            Operation::GetBucketVersioning => {
                self.buckets.get_bucket_versioning(request, authorized).await
            }
            Operation::PutBucketVersioning => {
                self.buckets.put_bucket_versioning(request, authorized, body, watch).await
            }
            Operation::GetLifecycle => self.buckets.get_lifecycle(request, authorized).await,
            Operation::PutLifecycle => {
                let document = document(request, authorized, body, watch).await?;
                Box::pin(self.buckets.put_lifecycle(request, &document)).await
            }
            Operation::DeleteLifecycle => self.buckets.delete_lifecycle(request, authorized).await,
            Operation::GetReplication => Box::pin(self.buckets.get_replication(request)).await,
            Operation::PutReplication => {
                let document = document(request, authorized, body, watch).await?;
                Box::pin(self.buckets.put_replication(request, &document)).await
            }
            Operation::DeleteReplication => {
                Box::pin(self.buckets.delete_replication(request)).await
            }
            Operation::StartResync => Box::pin(self.buckets.start_resync(request)).await,
            Operation::GetResync => Box::pin(self.buckets.resync_status(request)).await,
            Operation::GetEncryption => self.buckets.get_encryption(request, authorized).await,
            Operation::PutEncryption => {
                let document = document(request, authorized, body, watch).await?;
                self.buckets.set_encryption(request.bucket(), &document).await?;
                Ok(response::empty(StatusCode::OK))
            }
            Operation::DeleteEncryption => {
                self.buckets.delete_encryption(request, authorized).await
            }
            Operation::GetLock => self.buckets.get_lock(request, authorized).await,
            Operation::PutLock => {
                self.buckets
                    .put_lock(request, &document(request, authorized, body, watch).await?)
                    .await
            }
            Operation::GetRetention | Operation::GetLegalHold => {
                self.objects.get_protection(request, authorized).await
            }
            Operation::GetBucketPolicy => self.buckets.get_bucket_policy(request, authorized).await,
            Operation::PutBucketPolicy => {
                self.buckets.put_bucket_policy(request, authorized, body, watch).await
            }
            Operation::DeleteBucketPolicy => {
                self.buckets.delete_bucket_policy(request, authorized).await
            }
            Operation::GetBucketPolicyStatus => {
                self.buckets.bucket_policy_status(request, authorized).await
            }
            Operation::GetConfiguration(which) => {
                self.buckets.get_configuration(request, authorized, which).await
            }
            Operation::PutConfiguration(which) => {
                self.buckets.put_configuration(request, authorized, which, body, watch).await
            }
            Operation::DeleteConfiguration(which) => {
                self.buckets.delete_configuration(request, authorized, which).await
            }
            Operation::PutAcl => self.buckets.put_acl(request, authorized, body, watch).await,
            Operation::Listen => unreachable!("a listener keeps its request"),
            Operation::GetNotification => self.events.get_notification(request, authorized).await,
            Operation::PutNotification => {
                self.events.put_notification(request, authorized, body, watch).await
            }
            Operation::DeleteUnset(_) => self.buckets.delete_unset(request, authorized).await,
            Operation::Unset(unset) => self.buckets.unset(request, authorized, unset).await,
            Operation::ListBuckets
            | Operation::CreateBucket
            | Operation::DeleteObjects
            | Operation::PutObjectTags
            | Operation::PutRetention
            | Operation::PutLegalHold
            | Operation::PutTarball => {
                unreachable!("{:?} is decided about by its content", request.operation)
            }
        }?;
        if is_received {
            self.replication.count_received(request);
            self.replication.advertise_merging(&mut response);
        } else if let Some(version) = self.replication.replicated_version(request, &response) {
            let wait = Box::pin(self.replication.await_synchronous_targets(request, version));
            let head = async || {
                let mut head = response::empty(response.status());
                head.headers_mut().clone_from(response.headers());
                Some(head)
            };
            request.keep_alive.during(wait, head).await;
        } else if response
            .headers()
            .get(replication::STATUS)
            .is_some_and(|status| status == "COMPLETED")
        {
            Box::pin(self.replication.confirm_completed(request, &mut response)).await;
        }
        Ok(response)
    }
}
