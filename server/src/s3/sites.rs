//! Site replication. Each site records its identities and buckets in its site metadata. The site
//! sync task records local changes there and applies changes from the other sites' metadata. Object
//! versions are copied by bucket replication rules that the task maintains.
//!
//! Invariant: no site writes an identity or setting on another site. Each site pulls and applies
//! changes itself.

mod buckets;
mod exchange;
mod identities;
mod keeper;
mod ledger;
mod membership;
mod status;
#[cfg(test)]
mod tests;

use crate::identity::Identities;
use crate::object::Store;
use crate::s3::auth::Authorizer;
use crate::s3::bucket::BucketApi;
use crate::s3::events::Notifier;
use crate::s3::remote::RemoteClient;
use crate::s3::replication::config::ReplicationConfig;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;

use super::Server;
use super::answer::{self, Answer};
use super::error::Failure;
use super::target::Query;
use crate::admin::asking::Asking;
use crate::admin::sites::{self, Call};
use crate::identity::{Kept, Membership, Site, Unchanged};

/// A snapshot of this site's membership and its peer sites.
struct League<'a> {
    server: &'a SiteReplicator,
    own: Membership,
    /// By ticket.
    others: BTreeMap<String, Site>,
}

/// Site replication: keeps IAM and bucket metadata equal across a site group.
pub(crate) struct SiteReplicator {
    pub(crate) store: Store,
    pub(crate) identities: Identities,
    pub(crate) auth: Rc<Authorizer>,
    pub(crate) events: Rc<Notifier>,
    pub(crate) buckets: Rc<BucketApi>,
    pub(crate) replication: Rc<ReplicationConfig>,
    pub(crate) client: RemoteClient,
}

impl SiteReplicator {
    pub(crate) async fn manage_sites(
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
            Call::Exchange => self.answer_site(sites::ticket(asking)?, body).await?,
        };
        Ok(answer::json(told))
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
