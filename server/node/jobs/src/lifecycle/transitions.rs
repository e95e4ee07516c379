//! Runs the transitions that a lifecycle pass has found on one page, and reports their results.

use basalt_engine::abort_guard::AbortGuard;
use basalt_sets::payload::tier::TierRequest;
use basalt_sets::rules::lifecycle::DueTransition;
use futures_util::stream::{self, StreamExt};

use super::{LifecyclePass, has_changed};
use crate::Jobs;
use crate::tiering::events::{TierEvent, TierEventKind};

/// This limits small versions. The tier's memory limits large ones.
const TRANSITIONS_IN_FLIGHT: usize = 64;

impl LifecyclePass {
    pub(super) async fn transition_all(&self, dues: &[DueTransition]) {
        let queued: Vec<_> = dues.iter().map(|due| (due, self.count_as_queued(due))).collect();
        // Every attempt stores a tier reference, so an offline tier is detected first.
        for due in dues {
            if self.checked.borrow_mut().insert(due.tier.clone()) {
                let check = self
                    .lifecycle
                    .store
                    .payload_io()
                    .request_tier(&due.tier, TierRequest::Check)
                    .await;
                if self.noted(&due.key, check).is_none() {
                    self.publish(TierEventKind::TransitionFailed, due).await;
                }
            }
        }
        stream::iter(queued)
            .for_each_concurrent(TRANSITIONS_IN_FLIGHT, async |(due, counted)| {
                self.transition(due).await;
                drop(counted);
            })
            .await;
    }

    /// Counts a transition as queued until the result is dropped.
    fn count_as_queued(&self, due: &DueTransition) -> impl Sized {
        let payload_io = self.lifecycle.store.payload_io();
        payload_io.count_tier(&due.tier, |stats| stats.queued += 1);
        AbortGuard::new(move || payload_io.count_tier(&due.tier, |stats| stats.queued -= 1))
    }

    async fn transition(&self, due: &DueTransition) {
        if self.outages.is_down(&due.tier) {
            return;
        }
        let attempt = async {
            let bucket = self.ruled_bucket(&due.key).await?;
            let is_wanted = async || self.ruled_bucket(&due.key).await.map(drop);
            self.lifecycle.store.tiering().transition(&bucket, due, is_wanted).await
        };
        let Err(error) = attempt.await else {
            self.outages.note_success(&due.tier);
            self.lifecycle
                .store
                .payload_io()
                .count_tier(&due.tier, |stats| stats.transitioned += 1);
            return self.publish(TierEventKind::Transitioned, due).await;
        };
        if !has_changed(&error) {
            self.publish(TierEventKind::TransitionFailed, due).await;
        }
        if self.outages.is_of_one_item(&self.lifecycle.store.payload_io(), &error).await {
            self.set_aside(&due.key, &error);
        } else {
            self.noted::<()>(&due.key, Err(error));
        }
    }

    async fn publish(&self, kind: TierEventKind, due: &DueTransition) {
        if let Some(events) = &self.events {
            let (bucket, key) = (self.bucket.clone(), due.key.clone());
            events(TierEvent { kind, bucket, key, version: due.name }).await;
        }
    }
}
