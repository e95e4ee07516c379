//! Fetches the next page of a key range from a set: one page if R drives (a read quorum) agree,
//! otherwise the page of each of them.

use std::time::Duration;

use basalt_engine::request::{ListAfter, ListPage, ListRequest, PageFingerprint, Reply, Request};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Epoch, Keyspace, SetIndex};
use basalt_net::mailbox::{Mailbox, Replies};

use super::{Range, ShowForwarded};
use crate::error::{Error, Result};
use crate::register::Registers;
use crate::sets::maps::MAPS_MAX;

/// The timeout for a page with matching fingerprints. [`PAGE_DEADLINE`] applies to full pages.
const AGREEMENT_DEADLINE: Duration = Duration::from_secs(1);
const PAGE_DEADLINE: Duration = Duration::from_secs(5);
/// How long a listing waits for a page that another drive can replace, or that only saves it reads
/// of single keys.
const OPTIONAL_PAGE_DEADLINE: Duration = Duration::from_millis(250);

/// The pages that at least R voting drives have returned for one request.
pub(super) struct Pages {
    pub(super) pages: Vec<ListPage>,
    request: ListRequest,
    epoch: Epoch,
    /// The voting drives that have returned no page.
    others: DriveSet,
}

impl Pages {
    /// Adds the pages of the other voting drives that reply promptly.
    pub(super) async fn add_other_drives(&mut self, registers: &Registers, set: SetIndex) {
        let (sets, request) = (registers.sets(), || Request::List(self.request.clone()));
        let drives = std::mem::take(&mut self.others) - sets.drive_states(set).slow;
        for (_, reply) in sets.poll(set, drives, OPTIONAL_PAGE_DEADLINE, request).await {
            if let Reply::Listed(page) = reply
                && page.fingerprint.epoch == self.epoch
            {
                self.pages.push(page);
            }
        }
    }
}

impl Range {
    /// Builds the list request for the page after `after`, according to the current assignment.
    pub(crate) async fn request(
        &mut self,
        registers: &Registers,
        after: Option<ListAfter>,
    ) -> Result<ListRequest> {
        let seals = match &mut self.seals {
            ShowForwarded::Always => true,
            ShowForwarded::Since(_) if self.prefix.space() == Keyspace::System => false,
            ShowForwarded::Since(since) => {
                let now = registers.assignment().await?;
                let since = *since.get_or_insert(now.number);
                since != now.number || !now.moves().is_empty()
            }
        };
        let (prefix, delimiter) = (self.prefix.clone(), self.delimiter.clone());
        let (markers, limit) = (self.markers, self.page_keys.min(self.narrowed_to));
        Ok(ListRequest { prefix, after, delimiter, markers, forwarded: seals, limit })
    }

    /// A page on which R voting drives agree; `None` if they differ or one does not reply.
    pub(crate) async fn agreed_page(
        &mut self,
        registers: &Registers,
        after: Option<ListAfter>,
    ) -> Result<Option<ListPage>> {
        let request = self.request(registers, after).await?;
        let needed = registers.sets().quorums(self.set).read;
        // The epoch of the map used to choose the drives, even if a newer one is learned meanwhile.
        let epoch = registers.sets().map(self.set).epoch;
        let start =
            registers.runtime().random_u64() % registers.sets().quorums(self.set).drives as u64;
        let (drives, leader) =
            registers.sets().drives_to_ask(self.set, DriveIndex(start as u8), needed);
        if drives.len() != needed {
            return Ok(None);
        }
        let requests = drives.iter().map(|drive| {
            let request = request.clone();
            let whole = leader == Some(drive);
            (drive, if whole { Request::List(request) } else { Request::Fingerprint(request) })
        });
        let sets = registers.sets();
        let mut replies = sets.send_as_load(<dyn Mailbox>::send, self.set, requests.collect());
        let mut page: Option<ListPage> = None;
        let mut fingerprints: Vec<PageFingerprint> = Vec::with_capacity(needed);
        let deadline = registers.runtime().now().plus(AGREEMENT_DEADLINE);
        let mut open = drives;
        while let Some((drive, reply)) =
            sets.next_extended((self.set, &mut replies), deadline, AGREEMENT_DEADLINE).await
        {
            open.remove(drive);
            match reply {
                Reply::Listed(listed) => {
                    fingerprints.push(listed.fingerprint.clone());
                    page = Some(listed);
                }
                Reply::Fingerprint(fingerprint) => fingerprints.push(fingerprint),
                _ => return Ok(None),
            }
        }
        if open.len() <= fingerprints.len() && registers.runtime().now() >= deadline {
            registers.sets().note_slow(self.set, open);
        }
        let alike = fingerprints.windows(2).all(|two| two[0] == two[1]);
        let current = fingerprints.iter().all(|one| one.epoch == epoch);
        Ok(page.filter(|_| fingerprints.len() == needed && alike && current))
    }

    /// A page from at least R voting drives.
    pub(super) async fn pages(
        &mut self,
        registers: &Registers,
        after: Option<ListAfter>,
    ) -> Result<Pages> {
        for _ in 0..MAPS_MAX {
            if let Some(pages) = self.pages_on_map(registers, after.clone()).await? {
                return Ok(pages);
            }
        }
        Err(Error::Busy)
    }

    /// One attempt of [`Self::pages`]. Returns `None` after fetching a newer set map from a drive.
    async fn pages_on_map(
        &mut self,
        registers: &Registers,
        after: Option<ListAfter>,
    ) -> Result<Option<Pages>> {
        let asked = self.request(registers, after).await?;
        let needed = registers.sets().quorums(self.set).read;
        let ours = registers.sets().map(self.set).epoch;
        let request = || Request::List(asked.clone());
        let mut pages = Vec::with_capacity(needed);
        let mut lacking = registers.sets().voting_drives(self.set);
        let (mut untried, mut insists) = (lacking, false);
        let (mut behind, mut given_map) = (DriveSet::EMPTY, DriveSet::EMPTY);
        let (sets, clock) = (registers.sets(), registers.runtime());
        let mut replies = Replies::none();
        while pages.len() < needed {
            if untried.is_empty() && !behind.is_empty() {
                sets.send_map(self.set, behind).await;
                (untried, given_map, behind) = (behind, given_map | behind, DriveSet::EMPTY);
            }
            if untried.is_empty() && !insists {
                // The listing needs the drives that failed, so wait for them: they may return
                // shortly.
                (untried, insists) = (lacking, true);
            }
            // Ask R drives first, and the others only if one of those fails or is late.
            let most = if insists { usize::MAX } else { needed - pages.len() };
            let backed_off = sets.backed_off(self.set);
            let in_order = (untried - backed_off).iter().chain((untried & backed_off).iter());
            let ask: DriveSet = in_order.take(most).collect();
            if ask.is_empty() {
                let short_by = u32::try_from(needed - pages.len()).expect("at most sixteen");
                return Err(Error::Unavailable { set: self.set, action: "list", short_by });
            }
            untried -= ask;
            let mut open = ask;
            let requests = ask.iter().map(|drive| (drive, request())).collect();
            replies = replies.and(match insists {
                true => sets.send_as_load(<dyn Mailbox>::send_required, self.set, requests),
                false => sets.send_as_load(<dyn Mailbox>::send, self.set, requests),
            });
            let is_last = untried.is_empty() && behind.is_empty();
            let timeout = if is_last { PAGE_DEADLINE } else { OPTIONAL_PAGE_DEADLINE };
            let deadline = clock.now().plus(timeout);
            while pages.len() < needed
                && (is_last || !open.is_empty())
                && let Some((drive, reply)) =
                    sets.next_extended((self.set, &mut replies), deadline, timeout).await
            {
                open.remove(drive);
                let Reply::Listed(page) = reply else { continue };
                let epoch = page.fingerprint.epoch;
                if epoch > ours {
                    // The voting drives may have changed.
                    sets.fetch_map(self.set, drive).await;
                    return Ok(None);
                }
                // A drive with an older map may no longer be the voting member at its position.
                if epoch < ours {
                    behind |= DriveSet::one(drive) - given_map;
                } else if lacking.contains(drive) {
                    lacking.remove(drive);
                    pages.push(page);
                }
            }
        }
        Ok(Some(Pages { pages, request: asked, epoch: ours, others: lacking }))
    }
}
