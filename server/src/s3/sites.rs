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

use std::collections::BTreeMap;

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
    server: &'a Server,
    own: Membership,
    /// By ticket.
    others: BTreeMap<String, Site>,
}

impl Server {
    pub(super) async fn manage_sites(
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

    /// Also one that has ended.
    async fn membership(&self) -> Result<Option<Membership>, Failure> {
        Ok(self.identities().read(Membership::OWN).await?)
    }

    pub(super) async fn is_site(&self) -> Result<bool, Failure> {
        Ok(self.membership().await?.is_some_and(|own| !own.has_left))
    }

    async fn league(&self) -> Result<Option<League<'_>>, Failure> {
        match self.membership().await?.filter(|own| !own.has_left) {
            Some(own) => self.league_of(own).await.map(Some),
            None => Ok(None),
        }
    }

    async fn league_of(&self, own: Membership) -> Result<League<'_>, Failure> {
        let kept = self.identities().list_opened::<Site>().await?.into_iter();
        let others = kept.filter(|(ticket, _)| !own.has_left && !own.removed.contains(ticket));
        Ok(League { server: self, others: others.collect(), own })
    }

    async fn change_kept<T: Kept>(
        &self,
        name: &str,
        change: impl FnMut(Option<T>) -> Result<Option<T>, Failure>,
    ) -> Result<(), Failure> {
        self.identities().change(name, change).await.map_err(|unchanged| match unchanged {
            Unchanged::Refused(failure) => failure,
            Unchanged::Failed(error) => error.into(),
        })
    }
}
