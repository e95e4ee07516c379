//! Request dispatch: checks that the drive's state allows a request, and routes it to its handler.

use std::rc::Rc;

use super::backpressure::Demand;
use super::direct_shards::is_direct;
use super::protocol::Attachments;
use super::staging::IfStaged;
use super::{Drive, FastPathResult, Selection};
use crate::error::Result;
use crate::index::list::ListPageBuilder;
use crate::index::memory::RequiredRows;
use crate::request::{Reply, Request};
use crate::seam::{Runtime, Storage};
use crate::tree::Table;

impl<R: Runtime, S: Storage> Drive<R, S> {
    /// Answers a request.
    pub async fn handle(self: &Rc<Self>, request: Request) -> Reply {
        match self.begin(&request) {
            FastPathResult::Answered(reply) => reply,
            FastPathResult::Until(pending) => self.finish(pending).await,
            FastPathResult::Later => self.handle_later(request).await,
        }
    }

    /// Answers a request that [`Self::begin`] deferred to the slow path.
    pub(super) async fn handle_later_uncontained(self: &Rc<Self>, request: Request) -> Reply {
        if let Err(error) = self.check_can_serve(&request) {
            return Reply::Failed(error);
        }
        let reply = match request {
            Request::Digest { key, payload } => {
                self.digest(&key, Attachments::copy_if(payload)).await
            }
            Request::DigestWithShard { key, if_cached: true, .. }
                if !self.load_cached_rows(&RequiredRows::digest(&key)) =>
            {
                Ok(Reply::NotCached)
            }
            Request::DigestWithShard { key, payload: copy, shard_bytes_max, .. } => {
                self.digest(&key, Attachments { copy, shard_bytes_max }).await
            }
            Request::ReadSmall { payload } => self.read_small(payload).await.map(Reply::Small),
            Request::ReadCopy { key, bytes_max } => {
                self.read_copier.read(self, &key, bytes_max).await
            }
            // Boxed, because these futures are large and would enlarge the future of every read.
            request => match Demand::of(&request) {
                Some(demand) => Box::pin(demand.serve(self, request)).await,
                None => Box::pin(self.dispatch(request)).await,
            },
        };
        // A drive that was fenced in the meantime must not return the reply.
        reply.and_then(|reply| self.journal.check().map(|()| reply)).unwrap_or_else(Reply::Failed)
    }

    fn check_can_serve(&self, request: &Request) -> Result<()> {
        let is_served_if_damaged = match request {
            Request::ReadRun { .. }
            | Request::ReadSmall { .. }
            | Request::Scan { .. }
            | Request::ClaimClosing { .. }
            | Request::Status => true,
            Request::Digest { .. }
            | Request::DigestWithShard { .. }
            | Request::List(_)
            | Request::Fingerprint(_) => self.is_read_only(),
            _ => false,
        };
        if is_served_if_damaged { self.check_open() } else { self.check_writable() }
    }

    pub(super) async fn dispatch(self: &Rc<Self>, request: Request) -> Result<Reply> {
        let reply = match request {
            Request::Digest { .. }
            | Request::DigestWithShard { .. }
            | Request::ReadSmall { .. }
            | Request::ReadCopy { .. } => unreachable!("it was answered"),
            Request::OfferReadCopy { key, copy, reason } => {
                Ok(self.read_copier.offer(self, &key, copy, reason).await)
            }
            Request::KeepReadCopy { key, payload } => {
                self.read_copier.keep(self, &key, payload).map(Reply::ReadCopy)
            }
            Request::TakeTurn { key, ticket, may_share } => {
                Ok(self.turns.take(&self.runtime, key, ticket, may_share).await)
            }
            Request::Snapshot { id, step } => Box::pin(self.snapshot.serve(self, id, step)).await,
            Request::EndTurn { key, ticket, committed } => {
                self.turns.end(&key, ticket, committed);
                Ok(Reply::Done)
            }
            Request::Prepare { epoch, key, slot, ballot, base } => {
                self.prepare(epoch, key, slot, ballot, base).await
            }
            Request::StageSmall { payload, key, operation, shard } if is_direct(&shard) => {
                self.direct_writer.stage(self, payload, key, operation, shard).await
            }
            Request::Accept { .. } | Request::Certify { .. } | Request::StageSmall { .. } => {
                self.reserve_and_apply(request).await
            }
            Request::Learn { epoch, key, slot, record, copy } => {
                self.learn(epoch, key, slot, record, copy).await
            }
            Request::Trim { key, certificate } => self.trim(key, certificate).await,
            Request::Abandon { epoch, key, slot, ballot } => {
                self.abandon(epoch, key, slot, ballot).await
            }
            Request::StageOpen { payload, key, operation, length_blocks } => {
                self.stage_open(payload, key, operation, length_blocks, IfStaged::Restart).await
            }
            Request::StageWrite { payload, run, buffer } => {
                self.stage_write(payload, run, buffer).await
            }
            Request::StageLast { payload, run, buffer } => {
                self.stage_last(payload, run, buffer).await
            }
            Request::StageSeal { payload } => self.stage_seal(payload).await,
            Request::StageWhole { payload, key, operation, buffer } => {
                self.stage_whole(payload, key, operation, buffer).await
            }
            Request::Discard { payload } => self.discard(payload).await,
            Request::Release { payload } => self.free(payload, |_| true).await,
            Request::Holds { payloads } => self.holds(&payloads).await,
            Request::Keep { payloads } => self.keep(&payloads).await,
            Request::ReadRun { payload, first_block, blocks, keeps } => {
                self.read_run(payload, first_block, blocks, keeps).await
            }
            Request::DoubtShard { payload, key } => self.mark_shard_corrupt(payload, key).await,
            Request::List(request) => {
                Ok(Reply::Listed(self.list(ListPageBuilder::page(&request)).await?))
            }
            Request::Fingerprint(request) => {
                let page = self.list(ListPageBuilder::fingerprint(&request)).await?;
                Ok(Reply::Fingerprint(page.fingerprint))
            }
            Request::Scan { after, limit } => self.scan(Selection::All, after, limit).await,
            Request::HashRange { after, limit } => self.hash_range(after, limit).await,
            Request::Unsettled { after, limit } => {
                self.scan(Selection::Unsettled, after, limit).await
            }
            Request::Relocated { after, limit } => {
                self.unnamed(Table::Relocated, after, limit).await
            }
            Request::Orphans { after, limit } => self.unnamed(Table::Orphans, after, limit).await,
            Request::CloseBucket { incarnation } => self.set_closed(incarnation, true, None).await,
            Request::ClaimClosing { incarnation, by } => {
                self.state.borrow_mut().claim_closing(incarnation, by);
                Ok(Reply::Done)
            }
            Request::ReopenBucket { incarnation, by } => {
                self.set_closed(incarnation, false, by).await
            }
            Request::InstallMap { map } => {
                self.fence_if_left_behind(&map)?;
                self.install_map(map).await
            }
            Request::Pending { after, limit } => self.scan(Selection::Pending, after, limit).await,
            Request::Spent { epoch, after, limit } => self.purgeable(epoch, after, limit).await,
            Request::Purge { epoch, keys } => self.purge(epoch, &keys).await,
            Request::RecordRemovedPools(removed) => {
                Box::pin(self.record_removed_pools(*removed)).await.map(|()| Reply::Done)
            }
            Request::RecordSetCount { formed, last_pool } => {
                Box::pin(self.record_set_count(formed, last_pool)).await.map(|()| Reply::Done)
            }
            Request::AcceptCopy => {
                self.shard_check.accept_copy();
                Ok(Reply::Done)
            }
            Request::Closed { after, limit } => Ok(self.state.borrow().closed(after, limit)),
            Request::Changes { since, limit } => Ok(self.changes(since, limit)),
            Request::Status => Ok(Reply::Status(Box::new(self.status()))),
            Request::Usage { after, limit } => Ok(self.state.borrow().usage(after, limit)),
        }?;
        if self.state.borrow().index.tree.runs().needs_full_merge() && self.unreadable_pages() == 0
        {
            self.merger.start(self);
        }
        Ok(reply)
    }
}
