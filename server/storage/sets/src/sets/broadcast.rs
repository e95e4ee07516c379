//! Sends one request to many drives of a set and collects the replies.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::record::{PayloadForm, Record};
use basalt_engine::request::{Digest, Refusal, Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Epoch, Key, SetIndex};
use basalt_net::mailbox::Mailbox;

use super::ErasureSets;
use super::maps::MAPS_MAX;
use super::query::{STEP_DEADLINE, SendFn};
use crate::error::{Error, Result};

/// A node fences a drive sooner, which fails its requests.
pub(super) const FENCED_WITHIN: Duration = Duration::from_secs(60);

/// How far the replies so far meet a caller's need.
pub(super) enum Gathered {
    TooFew,
    /// The other drives are awaited unless they are hung.
    Enough,
    All,
}

impl ErasureSets {
    /// Sends `request` to the `open` drives, and passes each reply to `take`. Returns whether that had enough.
    pub(super) async fn gather(
        &self,
        set: SetIndex,
        send: SendFn,
        (mut open, request): (DriveSet, &Request),
        within: Duration,
        take: &mut dyn FnMut(DriveIndex, Reply) -> Gathered,
    ) -> bool {
        let requests = open.iter().map(|drive| (drive, request.clone())).collect();
        let (mut replies, clock) = (send(self.mailbox(), set, requests), self.runtime());
        let sent = clock.now();
        let (mut deadline, mut has_enough) = (sent.plus(within), false);
        while let Some((drive, reply)) = self.next_before(&mut replies, deadline).await {
            open.remove(drive);
            match take(drive, reply) {
                Gathered::TooFew => {}
                Gathered::Enough => has_enough = true,
                Gathered::All => return true,
            }
            if has_enough {
                deadline = deadline.min(self.hung_at(set, open, sent));
            }
        }
        if has_enough && clock.now() >= deadline {
            self.note_hung(set, open);
        }
        has_enough
    }

    /// Finds out which drives hang while they store their latest changes, and records them.
    pub(crate) async fn find_hung_drives(&self, set: SetIndex) {
        if self.is_overloaded(set) {
            return;
        }
        // Without keys this changes nothing, and a drive replies once its whole journal is durable.
        let request = Request::Purge { epoch: self.epoch(set), keys: Vec::new() };
        let (all, quorum) = (DriveSet::all(self.drive_count(set)), self.quorums(set).accept);
        let mut replies = 0;
        let mut take = |_, _| {
            replies += 1;
            if replies < quorum { Gathered::TooFew } else { Gathered::Enough }
        };
        self.gather(set, <dyn Mailbox>::send, (all, &request), STEP_DEADLINE, &mut take).await;
    }

    /// Sends a request to each of `drives`, and returns the replies that arrive `within` that time.
    pub async fn poll(
        &self,
        set: SetIndex,
        drives: DriveSet,
        within: Duration,
        request: impl Fn() -> Request,
    ) -> Vec<(DriveIndex, Reply)> {
        let mut answers = Vec::new();
        if drives.is_empty() {
            return answers;
        }
        let requests = drives.iter().map(|drive| (drive, request())).collect();
        let mut replies = self.mailbox().send(set, requests);
        let deadline = self.runtime().now().plus(within);
        while let Some(answer) = self.next_before(&mut replies, deadline).await {
            answers.push(answer);
        }
        answers
    }

    /// The digest of a key from each drive that answers.
    pub async fn digests(&self, set: SetIndex, key: &Key) -> BTreeMap<DriveIndex, Digest> {
        let drives = self.mailbox().drive_count(set) as u8;
        let request = || Request::Digest { key: key.clone(), payload: false };
        let requests = (0..drives).map(|drive| (DriveIndex(drive), request())).collect();
        let mut replies = self.mailbox().send(set, requests);
        let deadline = self.runtime().now().plus(STEP_DEADLINE);
        let mut digests = BTreeMap::new();
        while let Some((drive, reply)) = self.next_before(&mut replies, deadline).await {
            if let Reply::Digest(digest) = reply {
                digests.insert(drive, digest);
            }
        }
        digests
    }

    /// Whether every drive durably has the decided `record` and its shards, and nothing later in that key.
    /// Never true for a manifest, because drives do not know its parts.
    pub async fn is_complete_everywhere(&self, set: SetIndex, key: &Key, record: &Record) -> bool {
        if record.form() == PayloadForm::Manifest {
            return false;
        }
        let is_complete = |digest: &&Digest| {
            digest.epoch == self.epoch(set)
                && digest.newest().is_some_and(|it| it.operation() == record.operation())
                && digest.slots.last().is_some_and(|slot| slot.has_shards)
        };
        self.digests(set, key).await.values().filter(is_complete).count() == self.drive_count(set)
    }

    pub fn all_drives(&self, set: SetIndex) -> Vec<DriveIndex> {
        (0..self.mailbox().drive_count(set) as u8).map(DriveIndex).collect()
    }

    /// Sends a request about a bucket to drives of a set, and returns those that made it durable.
    /// Fails unless at least R did.
    pub async fn on_quorum(
        &self,
        set: SetIndex,
        drives: Vec<DriveIndex>,
        request: &Request,
    ) -> Result<Vec<DriveIndex>> {
        let (mut done, mut short_by) = (Vec::new(), 0);
        let votes = |drive: &&DriveIndex| self.knows_map(set) && self.is_voting(set, **drive);
        for send in self.tries() {
            let others = drives.iter().copied().filter(|drive| !done.contains(drive)).collect();
            let take = &mut |drive, reply| {
                // A node of an earlier release treats a claim as a status request.
                done.extend(matches!(reply, Reply::Done | Reply::Status(_)).then_some(drive));
                let has_enough = done.iter().filter(votes).count() >= self.quorums(set).read;
                if has_enough { Gathered::Enough } else { Gathered::TooFew }
            };
            self.gather(set, send, (others, request), FENCED_WITHIN, take).await;
            // These requests carry no epoch, so no reply replaces a placeholder map.
            if !self.knows_map(set) {
                for drive in &done {
                    self.fetch_map(set, *drive).await;
                }
            }
            let voting = done.iter().filter(votes).count();
            short_by = self.quorums(set).read.saturating_sub(voting);
            if short_by == 0 {
                return Ok(done);
            }
        }
        let short_by = u32::try_from(short_by).expect("at most sixteen");
        Err(Error::Unavailable { set, action: "close the bucket", short_by })
    }

    /// The replies of every drive in the map. Fails unless all of them vote and the map is of `generation`.
    pub async fn ask_all<T>(
        &self,
        set: SetIndex,
        generation: u32,
        request: impl Fn(Epoch) -> Request,
        take: impl Fn(Reply) -> Option<T>,
    ) -> Result<Vec<(DriveIndex, T)>> {
        for _ in 0..MAPS_MAX {
            if self.generation(set) != generation {
                break;
            }
            let members = self.occupied(set);
            let requests =
                self.voting_drives(set).iter().map(|drive| (drive, request(self.epoch(set))));
            let mut replies = self.mailbox().send(set, requests.collect());
            let (mut answers, mut refusing) = (Vec::new(), DriveSet::EMPTY);
            while let Some((drive, reply)) = replies.next().await {
                match reply {
                    Reply::Refused { refusal, .. } => {
                        refusing.insert(drive);
                        if let Refusal::OldEpoch(map) = refusal {
                            self.learn_map(set, *map);
                        }
                    }
                    reply => answers.extend(take(reply).map(|answer| (drive, answer))),
                }
            }
            match (members.len() - answers.len()) as u32 {
                0 => return Ok(answers),
                _ if !refusing.is_empty() => self.send_map(set, refusing).await,
                short_by => {
                    return Err(Error::Unavailable { set, action: "purge deleted keys", short_by });
                }
            }
        }
        Err(Error::Busy)
    }
}
