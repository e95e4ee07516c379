//! Advances a set from one steady generation to the next, through two maps.
//!
//! Invariants: the generation is raised only when every drive in the map votes and has the current
//! generation durably. The next steady generation starts only after every slot is decided in which
//! a drive holds a record that would create a key in the previous one.

use std::collections::BTreeSet;

use basalt_engine::generation::{self, is_turning, steady, turned};
use basalt_engine::request::{Request, SetMap};
use basalt_engine::seam::Random;
use basalt_engine::units::{Epoch, Key, Keyspace, OperationId, SetIndex};
use basalt_net::proposer::{Proposal, ProposalError, Value};
use basalt_sets::error::{Error, Result};
use basalt_sets::register::head::certificate_of;
use basalt_sets::sets::query::Waiter;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::scan::{PAGE_KEYS, end_of, scanned};
use super::{IN_FLIGHT, Purger, done};
use crate::Jobs;

impl Purger {
    /// A whole turn, if the set's map is still that of `epoch`.
    pub(crate) async fn advance_generation(&self, set: SetIndex, epoch: Epoch) -> Result<()> {
        if !is_turning(self.store.sets().generation(set)) {
            let map = self.install_everywhere(set).await?;
            self.raise(set, &map, Some(epoch)).await?;
        }
        self.finish_advance(set).await
    }

    /// The second half of a generation change, which any node may have started.
    pub(crate) async fn finish_advance(&self, set: SetIndex) -> Result<()> {
        let map = self.install_everywhere(set).await?;
        if !is_turning(map.generation) {
            return Ok(());
        }
        let mut next = Some(None);
        while let Some(after) = next {
            let request = |_| Request::Unsettled { after: Option::clone(&after), limit: PAGE_KEYS };
            let pages = self.store.sets().ask_all(set, map.generation, request, scanned).await?;
            next = end_of(&pages).map(Some);
            let open: BTreeSet<Key> = pages
                .into_iter()
                .flat_map(|(_, (entries, _))| entries)
                .filter(|entry| !entry.certified && entry.slot.generation == steady(map.generation))
                .map(|entry| entry.key)
                .filter(|key| key.space() != Keyspace::Versions)
                .collect();
            let bridges = open.iter().map(|key| self.bridge(set, key, map.generation));
            stream::iter(bridges).buffer_unordered(IN_FLIGHT).try_collect::<()>().await?;
        }
        self.raise(set, &map, None).await
    }

    /// Turns `set` until it is not behind the set whose logs it is about to take over.
    pub(crate) async fn catch_up_generation(&self, set: SetIndex, source: SetIndex) -> Result<()> {
        while self.store.sets().generation(set) < turned(self.store.sets().generation(source)) {
            match self.store.sets().generation(set) {
                0 => self.store.membership().begin_generations(set).await?,
                _ => {
                    self.store
                        .for_records()
                        .purger()
                        .advance_generation(set, self.store.sets().epoch(set))
                        .await?
                }
            }
        }
        Ok(())
    }

    /// Has the slot after the head decided, if it needs a bridge: for one, or for what may have been chosen there.
    async fn bridge(&self, set: SetIndex, key: &Key, turning: u32) -> Result<()> {
        let head = self.store.registers().decide_head(set, key).await?;
        let next = generation::next(key, head.as_ref(), turning);
        let context = self.store.registers().proposal_context(set, key).await?;
        if !next.needs_bridge || context.generation != turning {
            return Ok(());
        }
        let record = generation::bridge(
            OperationId(self.store.runtime().random_u128()),
            next.slot,
            head.as_ref(),
        );
        let (base, own) = (head.as_ref().map(certificate_of), Value { record, copy: None });
        let mut proposal = Proposal::new(context, key.clone(), next.slot, base, Some(own), false);
        match self.store.sets().run(set, Waiter::Upkeep, &mut proposal).await.0 {
            Ok(()) => {
                self.store
                    .sets()
                    .certify(set, key, proposal.certificate().expect("it is decided"), false)
                    .await;
                Ok(())
            }
            Err(ProposalError::Passed(..)) => Ok(()),
            Err(ended) => Err(self.store.sets().error_of(set, ended, "decide a pending version")),
        }
    }

    /// The present map, once it is durable on every drive.
    async fn install_everywhere(&self, set: SetIndex) -> Result<SetMap> {
        let map = self.store.sets().map(set);
        self.store
            .sets()
            .ask_all(set, map.generation, |_| Request::InstallMap { map: map.clone() }, done)
            .await?;
        Ok(map)
    }

    /// Decides the generation after that of `seen`, unless that or the members have changed, or the `epoch`.
    async fn raise(&self, set: SetIndex, seen: &SetMap, epoch: Option<Epoch>) -> Result<()> {
        let raise = |next: &mut SetMap| {
            let follows = epoch.is_none_or(|epoch| next.epoch.0 == epoch.0 + 1);
            if !follows || next.generation != seen.generation || next.drives != seen.drives {
                return Err(Error::Conflict);
            }
            next.generation += 1;
            Ok(())
        };
        let map = self.store.membership().change_map(set, raise).await?;
        self.store.sets().install(set, &map).await.map(drop)
    }
}
