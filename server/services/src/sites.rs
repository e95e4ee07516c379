//! Site replication. Each site records its identities and buckets in its site metadata. The site
//! sync task records local changes there and applies changes from the other sites' metadata. Object
//! versions are copied by bucket replication rules that the task maintains.
//!
//! Invariant: no site writes an identity or setting on another site. Each site pulls and applies
//! changes itself.

mod buckets;
pub mod calls;
mod exchange;
mod identities;
pub mod join;
mod membership;
pub mod merge;
mod metadata;
mod status;
mod sync;

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_iam::admin_caller::Asking;
use basalt_iam::identity::{Identities, Kept, Membership, Site, Unchanged};
use basalt_net::mailbox::Mailbox;
use basalt_s3::auth::Authorizer;
use basalt_s3::bucket::BucketApi;
use basalt_s3::bucket::replication::config::ReplicationConfig;
use basalt_s3::error::Failure;
use basalt_s3::events::Notifier;
use basalt_s3::protocol::response::{self, Answer};
use basalt_s3::protocol::target::Query;
use basalt_store::Store;

use crate::remote::RemoteClient;
use calls::Call;

/// A snapshot of this site's membership and its peer sites.
struct League<'a> {
    server: &'a SiteReplicator,
    own: Membership,
    /// By ticket.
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
}

impl SiteReplicator {
    pub async fn manage_sites(
        &self,
        (call, query, body): (Call, &Query, &[u8]),
        asking: &Asking<'_>,
    ) -> Result<Answer, Failure> {
        let told = match call {
            Call::Add => self.add_sites(query, body).await?.to_string(),
            Call::Info => status::info(self.league().await?.as_ref()).to_string(),
            Call::Status => status::status(self.league().await?.as_ref(), query).await?.to_string(),
            Call::Remove => self.remove_sites(body).await?.to_string(),
            Call::Introduce => self.introduce().await?,
            Call::Invite => self.follow_invitation(body).await.map(|()| "{}".to_owned())?,
            Call::Exchange => self.answer_site(calls::ticket(asking)?, body).await?,
        };
        Ok(response::json(told))
    }

    async fn league(&self) -> Result<Option<League<'_>>, Failure> {
        match self.replication.membership().await?.filter(|own| !own.has_left) {
            Some(own) => self.league_of(own).await.map(Some),
            None => Ok(None),
        }
    }

    async fn league_of(&self, own: Membership) -> Result<League<'_>, Failure> {
        let kept = self.identities.list_opened::<Site>().await?.into_iter();
        let others = kept.filter(|(ticket, _)| !own.has_left && !own.removed.contains(ticket));
        Ok(League { server: self, others: others.collect(), own })
    }

    async fn change_kept<T: Kept>(
        &self,
        name: &str,
        change: impl FnMut(Option<T>) -> Result<Option<T>, Failure>,
    ) -> Result<(), Failure> {
        self.identities.change(name, change).await.map_err(|unchanged| match unchanged {
            Unchanged::Refused(failure) => failure,
            Unchanged::Failed(error) => error.into(),
        })
    }
}
