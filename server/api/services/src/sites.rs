//! Site replication. Each site records its identities and buckets in its site metadata. The site
//! sync task records local changes there and applies changes from the other sites' metadata. Object
//! versions are copied by bucket replication rules that the task maintains.
//!
//! Invariant: no site writes an identity or setting on another site. Each site pulls and applies
//! changes itself.

mod buckets;
pub mod calls;
mod exchange;
mod figures;
mod identities;
pub mod join;
mod membership;
pub mod merge;
mod metadata;
mod recovery;
pub mod resync;
mod status;
mod sync;
mod update;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::seam::Clock;
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::identity::{IamRecord, Identities, IdentityUpdateError, Membership, Site};
use basalt_s3::auth::Authorizer;
use basalt_s3::bucket::BucketApi;
use basalt_s3::bucket::replication::config::ReplicationConfig;
use basalt_s3::error::S3Error;
use basalt_s3::events::Notifier;
use basalt_s3::protocol::response::{self, S3Response};
use basalt_s3::protocol::target::Query;
use basalt_store::LastError;
use basalt_store::Store;

use crate::remote::RemoteClient;
use calls::Call;

/// A snapshot of this site's membership and its peer sites.
struct SiteGroup<'a> {
    server: &'a SiteReplicator,
    own: Membership,
    /// By site ID.
    others: BTreeMap<String, Site>,
}

/// Site replication: keeps IAM and bucket metadata equal across a site group.
pub struct SiteReplicator {
    pub store: Store,
    pub identities: Identities,
    pub auth: Rc<Authorizer>,
    pub events: Rc<Notifier>,
    pub buckets: Rc<BucketApi>,
    pub replication: Rc<ReplicationConfig>,
    pub client: RemoteClient,
    /// The sync task's failures, by the peer site's host and port.
    pub last_errors: RefCell<BTreeMap<String, LastError>>,
}

impl SiteReplicator {
    pub async fn manage_sites(
        &self,
        (call, query, body): (Call, &Query, &[u8]),
        asking: &AdminCaller<'_>,
    ) -> Result<S3Response, S3Error> {
        // If an inactive copy answered a peer, that peer would apply the copy's changes.
        if self.store.sets().is_copy() && !matches!(call, Call::Info | Call::Status) {
            return Err(basalt_store::Error::InactiveCopy.into());
        }
        let output = match call {
            Call::Add => self.add_sites(query, body).await?.to_string(),
            Call::Info => status::info(self.site_group().await?.as_ref()).to_string(),
            Call::Status => {
                status::status(self.site_group().await?.as_ref(), query).await?.to_string()
            }
            Call::Remove => self.remove_sites(body).await?.to_string(),
            Call::Update => Box::pin(self.update_site(query, body)).await?.to_string(),
            Call::Resync => Box::pin(self.resync_site(query, body)).await?.to_string(),
            Call::Introduce => self.introduce().await?,
            Call::Invite => self.follow_invitation(body).await.map(|()| "{}".to_owned())?,
            Call::Exchange => self.answer_site(calls::caller_site_id(asking)?, body).await?,
        };
        Ok(response::json(output))
    }

    fn record_error(&self, peer: &Site, message: String) {
        let error = LastError { at: self.store.runtime().wall(), message };
        self.last_errors.borrow_mut().insert(peer.address.endpoint.clone(), error);
    }

    async fn site_group(&self) -> Result<Option<SiteGroup<'_>>, S3Error> {
        match self.replication.membership().await?.filter(|own| !own.has_left) {
            Some(own) => self.site_group_of(own).await.map(Some),
            None => Ok(None),
        }
    }

    /// A peer's secret is empty if it is locked, so that an operator can add or remove the peer.
    async fn site_group_of(&self, own: Membership) -> Result<SiteGroup<'_>, S3Error> {
        let kept = self.identities.list_decrypted::<Site>().await?.into_iter();
        let others = kept.filter(|(ticket, _)| !own.has_left && !own.removed.contains(ticket));
        Ok(SiteGroup { server: self, others: others.collect(), own })
    }

    async fn update_record<T: IamRecord>(
        &self,
        name: &str,
        change: impl FnMut(Option<T>) -> Result<Option<T>, S3Error>,
    ) -> Result<(), S3Error> {
        self.identities.change(name, change).await.map_err(|unchanged| match unchanged {
            IdentityUpdateError::Refused(failure) => failure,
            IdentityUpdateError::Failed(error) => error.into(),
        })
    }
}
