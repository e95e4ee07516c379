//! Checks that the shards of payloads are reachable, on any set, and asks drives to keep them.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::record::{Layout, Record};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, PayloadId, SetIndex};
use basalt_net::mailbox::Mailbox;
use basalt_net::quorum::shards_to_acknowledge_degraded;

use super::ErasureSets;

/// How long drives may take to say what they hold.
const DEADLINE: Duration = Duration::from_secs(5);

/// How drives are asked for payloads.
#[derive(Clone, Copy)]
struct PayloadProbe {
    request: fn(Vec<PayloadId>) -> Request,
    insists_at_once: bool,
}

const HOLDS: PayloadProbe =
    PayloadProbe { request: |payloads| Request::Holds { payloads }, insists_at_once: false };
/// Without the answers a read fails, and a drive that hangs would leave no time for a second try.
const KEEP: PayloadProbe =
    PayloadProbe { request: |payloads| Request::Keep { payloads }, insists_at_once: true };

impl ErasureSets {
    /// Whether k shards of each of the record's payloads are durable on drives that answer.
    pub async fn is_within_reach(&self, record: &Record) -> bool {
        self.are_within_reach(record.payloads()).await
    }

    /// As [`Self::is_within_reach`], of these payloads.
    pub async fn are_within_reach(&self, payloads: impl Iterator<Item = Layout>) -> bool {
        self.has_shards(payloads, HOLDS, shards_to_read).await
    }

    /// Whether as many shards of each payload are durable as an acknowledgement needs at least.
    /// The `reused` payloads, which an earlier operation made durable, only need to be readable.
    pub async fn may_be_acknowledged(&self, record: &Record, reused: &[Layout]) -> bool {
        let needed = |layout: &Layout| match reused.contains(layout) {
            true => shards_to_read(layout),
            false => shards_to_acknowledge(layout),
        };
        self.has_shards(record.payloads(), HOLDS, needed).await
    }

    /// Has drives keep payloads that somebody is about to read, whatever becomes of their object. Whether k shards
    /// of each are there to be kept.
    pub(crate) async fn keep(&self, payloads: impl Iterator<Item = Layout>) -> bool {
        self.has_shards(payloads, KEEP, shards_to_read).await
    }

    /// As [`Self::keep`]. Whether as many shards are there as an acknowledgement needs at least.
    pub async fn keep_to_acknowledge(&self, payloads: impl Iterator<Item = Layout>) -> bool {
        self.has_shards(payloads, KEEP, shards_to_acknowledge).await
    }

    /// Whether of each payload as many shards are durable as `needed`, wherever it lies.
    async fn has_shards(
        &self,
        payloads: impl Iterator<Item = Layout>,
        question: PayloadProbe,
        needed: impl Fn(&Layout) -> usize,
    ) -> bool {
        let mut by_set: BTreeMap<u16, Vec<Layout>> = BTreeMap::new();
        for layout in payloads {
            by_set.entry(layout.set).or_default().push(layout);
        }
        for (set, layouts) in by_set {
            if !self.has_shards_on(SetIndex(set), &layouts, question, &needed).await {
                return false;
            }
        }
        true
    }

    async fn has_shards_on(
        &self,
        set: SetIndex,
        layouts: &[Layout],
        question: PayloadProbe,
        needed: &impl Fn(&Layout) -> usize,
    ) -> bool {
        let payloads: Vec<PayloadId> = layouts.iter().map(|layout| layout.payload).collect();
        let drives = self.mailbox().drive_count(set) as u8;
        let mut open: DriveSet = (0..drives).map(DriveIndex).collect();
        let mut shards = vec![0; layouts.len()];
        for send in self.tries() {
            let send = if question.insists_at_once { <dyn Mailbox>::send_required } else { send };
            let requests = open.iter().map(|drive| (drive, (question.request)(payloads.clone())));
            let mut replies = send(self.mailbox(), set, requests.collect());
            let deadline = self.runtime().now().plus(DEADLINE);
            while let Some((drive, reply)) = self.next_before(&mut replies, deadline).await {
                let Reply::Holds(holds) = reply else { continue };
                open.remove(drive);
                for ((layout, holds), shards) in layouts.iter().zip(holds).zip(&mut shards) {
                    *shards += usize::from(holds && layout.shard_of(drive.0).is_some());
                }
                let mut counted = layouts.iter().zip(&shards);
                if counted.all(|(layout, shards)| *shards >= needed(layout)) {
                    return true;
                }
            }
        }
        false
    }
}

fn shards_to_acknowledge(layout: &Layout) -> usize {
    shards_to_acknowledge_degraded(layout.data_shards, layout.parity_shards)
}

fn shards_to_read(layout: &Layout) -> usize {
    usize::from(layout.data_shards)
}
