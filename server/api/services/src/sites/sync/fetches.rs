//! Fetches metadata from each peer site in a task of its own, so that a slow site delays no other.
//!
//! Invariant: these tasks write nothing, so they may be cancelled at any time.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use basalt_engine::seam::Spawn;
use basalt_iam::identity::{Site, SiteTokenKey};
use basalt_sets::shared_memory::Charge;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::{Either, select};

use crate::remote::RemoteError;
use crate::sites::exchange::SyncResponse;
use crate::sites::merge::{Item, State, Summary};
use crate::sites::{SiteGroup, SiteReplicator};

/// The two steps of an exchange with a site.
pub(super) enum Fetch {
    Summary,
    Changes(Announced),
}

/// The part of a site's summary that is applied together with its changes.
pub(super) struct Announced {
    /// The pages that differ.
    pub pages: Summary,
    pub token_key: Option<SiteTokenKey>,
}

pub(super) enum Fetched {
    Summary(SyncResponse),
    Changes(Announced, Vec<(Item, State)>, Charge),
}

type FetchResult = Result<Fetched, RemoteError>;

/// The running fetches, by the site's ticket. Dropping this cancels them.
#[derive(Default)]
pub(super) struct Fetches(BTreeMap<String, oneshot::Receiver<FetchResult>>);

impl Fetches {
    /// Does nothing if a fetch from the site is running.
    pub(super) fn start(
        &mut self,
        server: &Rc<SiteReplicator>,
        group: &SiteGroup<'_>,
        ticket: &str,
        fetch: Fetch,
    ) {
        if self.0.contains_key(ticket) {
            return;
        }
        let (mut sender, receiver) = oneshot::channel();
        self.0.insert(ticket.to_owned(), receiver);
        let (server, site) = (Rc::clone(server), group.others[ticket].clone());
        let (own, others) = (group.own.clone(), group.others.clone());
        group.server.store.runtime().spawn(async move {
            let group = SiteGroup { server: &server, own, others };
            let result = match select(sender.cancellation(), pin!(fetch.run(&group, &site))).await {
                Either::Left(_) => return,
                Either::Right((result, _)) => result,
            };
            drop(sender.send(result));
        });
    }

    /// Waits for a fetch to end, and returns its site's ticket and its result. `None` if none is running.
    pub(super) async fn next(&mut self) -> Option<(String, FetchResult)> {
        if self.0.is_empty() {
            return None;
        }
        let ended = poll_fn(|context| {
            let poll = |(ticket, fetch): (&String, &mut oneshot::Receiver<_>)| {
                fetch.poll_unpin(context).map(|result| (ticket.clone(), result))
            };
            self.0.iter_mut().map(poll).find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let (ticket, result) = ended.await;
        self.0.remove(&ticket);
        Some((
            ticket,
            result.unwrap_or_else(|_| Err(RemoteError::own("the request was interrupted"))),
        ))
    }
}

impl Fetch {
    async fn run(self, group: &SiteGroup<'_>, site: &Site) -> FetchResult {
        let Self::Changes(announced) = self else {
            return group.ask(site, None).await.map(Fetched::Summary);
        };
        let if_new = |(item, [ours, theirs]): (Item, [Option<State>; 2])| {
            let adds =
                |theirs: &State| ours.as_ref().is_none_or(|ours| ours.merged(theirs) != *ours);
            Some((item, theirs.filter(adds)?))
        };
        let mut memory = group.server.store.shared_memory().charge(0);
        let differences =
            group.differences(site, announced.pages.keys().copied(), &mut memory).await?;
        Ok(Fetched::Changes(
            announced,
            differences.into_iter().filter_map(if_new).collect(),
            memory,
        ))
    }
}
