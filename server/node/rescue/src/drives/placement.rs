//! Finds each given drive's set and position, and judges whether it is current.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use basalt_engine::acceptor::KeyState;
use basalt_engine::codec;
use basalt_engine::drive::rescue::{Losses, RescuedDrive};
use basalt_engine::generation::is_left_behind;
use basalt_engine::request::{Member, SetMap};
use basalt_engine::seam::Storage;
use basalt_engine::superblock::SetCount;
use basalt_engine::tree::scan::successor_name;
use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_sets::set_name;
use basalt_sets::watermark::Watermark;

use super::{Drives, GivenDrive, PlacedDrive};
use crate::report::{Finding, Severity};

const KEYS_AT_ONCE: usize = 256;

/// The given drives belong to more than one deployment. It lists the drives of each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SeveralDeployments(pub BTreeMap<DeploymentId, Vec<String>>);

impl fmt::Display for SeveralDeployments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe =
            |(id, names): (_, &Vec<String>)| format!("deployment {id} has {}", names.join(" "));
        f.write_str(&Vec::from_iter(self.0.iter().map(describe)).join("; "))
    }
}

impl<S: Storage> Drives<S> {
    pub(crate) async fn place(
        given: Vec<GivenDrive<S>>,
        deployment: Option<DeploymentId>,
    ) -> Result<Self, SeveralDeployments> {
        let superblocks = || given.iter().filter_map(|it| it.drive.superblock());
        let deployment = only_deployment(&given)?.or(deployment);
        let counts = superblocks().map(|it| it.sets);
        let SetCount { founded, formed, removed, .. } =
            counts.max_by_key(|it| (it.formed, it.removed.len())).unwrap_or_default();

        let (all, findings) = Default::default();
        let mut drives =
            Self { all, deployment, founded_sets: founded, widths: Vec::new(), findings };
        let (known, unknown): (Vec<_>, Vec<_>) =
            given.into_iter().partition(|it| it.drive.superblock().is_some());
        for given in known.into_iter().chain(unknown) {
            drives.add(given).await;
        }
        let count = drives.all.iter().map(|it| it.set.0 + 1).fold(formed.max(1), u16::max);
        let sets = || (0..count).map(SetIndex);
        drives.widths = sets().map(|set| drives.map(set).map_or(0, SetMap::drive_count)).collect();
        if founded == 0 {
            drives.founded_sets = count;
        }
        for number in 0..drives.all.len() {
            match drives.flaw(&drives.all[number]).await {
                None => drives.all[number].is_current = true,
                Some(flaw) => drives.note(drives.all[number].name.clone(), Severity::Note, flaw),
            }
        }
        sets().filter(|set| !removed.contains(*set)).for_each(|set| drives.judge_set(set));
        // A current copy is read first.
        drives.all.sort_by_key(|it| !it.is_current);
        Ok(drives)
    }

    fn note(&mut self, name: String, severity: Severity, reason: &str) {
        self.findings.push(Finding::new(severity, format!("drive {name}"), reason));
    }

    /// The newest map of `set` on any drive.
    fn map(&self, set: SetIndex) -> Option<&SetMap> {
        let maps = self.all.iter().filter(|it| it.set == set).filter_map(|it| it.drive.map());
        maps.max_by_key(|map| map.epoch)
    }

    async fn add(&mut self, GivenDrive { name, drive }: GivenDrive<S>) {
        let stored = drive.superblock().map(|it| (it.set, DriveIndex(it.position)));
        let in_map = self.all.iter().find_map(|other| {
            let position =
                other.drive.map()?.drives.iter().position(|it| it.drive == drive.id())?;
            Some((other.set, DriveIndex(position as u8)))
        });
        let (set, position) = match stored.or(in_map) {
            Some((set, position)) => (set, Some(position)),
            None => place_by_shards(&drive).await,
        };
        let has_superblock = |it: &PlacedDrive<S>| it.set == set && it.drive.superblock().is_some();
        if stored.or(in_map).is_none() && self.all.iter().any(has_superblock) {
            let reason = "its superblock is lost and the other drives do not know it, so it may \
                          belong to another deployment and is left out; rescue it by itself";
            return self.note(name, Severity::Doubtful, reason);
        }
        self.all.push(PlacedDrive { name, drive, set, position, is_current: false });
    }

    /// Why a drive is not current.
    async fn flaw(&self, placed: &PlacedDrive<S>) -> Option<&'static str> {
        let PlacedDrive { drive, set, .. } = placed;
        match drive.losses() {
            Losses { superblock: true, .. } => return Some("its superblock is lost"),
            Losses { checkpoint: true, .. } => return Some("part of its last checkpoint is lost"),
            Losses { journal: true, .. } => return Some("part of its journal is lost"),
            Losses { .. } => {}
        }
        let (own, newest) = (drive.map()?, self.map(*set)?);
        if !newest.drives.contains(&Member { drive: drive.id(), voting: true }) {
            return Some("it was replaced, or was still being healed");
        }
        let key = Watermark::key(placed.position?);
        let watermark =
            |states: Vec<KeyState>| states.iter().filter_map(|it| Some(it.head()?.0)).max();
        let own_watermark = watermark(drive.states(&key).await);
        let is_known = drive.is_certain_of(&key).await;
        let mut is_old = is_left_behind(drive.id(), own.generation, newest);
        for other in self.all.iter().filter(|it| it.set == *set).map(|it| &it.drive) {
            is_old |= other.id() == drive.id() && other.next_batch() > drive.next_batch();
            is_old |= is_known && watermark(other.states(&key).await) > own_watermark;
        }
        is_old.then_some("it is older than other drives of its set")
    }

    fn judge_set(&mut self, set: SetIndex) {
        let subject = format!("erasure {}", set_name::of(set));
        let count = |drives: &mut dyn Iterator<Item = &PlacedDrive<S>>| {
            BTreeSet::from_iter(drives.map(|it| it.position)).len()
        };
        let given = count(&mut self.all.iter().filter(|it| it.set == set));
        let (current, needed) = (count(&mut self.current(set)), self.read_quorum(set));
        let width = self.widths[usize::from(set.0)];
        let (severity, reason) = if given == 0 {
            (
                Severity::Lost,
                "none of its drives can be read, so its objects are not even listed".into(),
            )
        } else if current < needed {
            let reason = format!(
                "{current} of its drives are intact and current, and {needed} would show every \
                 write; any of its objects may be missing, out of date or deleted since"
            );
            (Severity::Doubtful, reason)
        } else if given < width {
            (Severity::Note, format!("{given} of its {width} drives are here"))
        } else {
            return;
        };
        self.findings.push(Finding::new(severity, subject, reason));
    }
}

fn only_deployment<S: Storage>(
    given: &[GivenDrive<S>],
) -> Result<Option<DeploymentId>, SeveralDeployments> {
    let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for GivenDrive { name, drive } in given {
        if let Some(superblock) = drive.superblock() {
            names.entry(superblock.deployment).or_default().push(name.clone());
        }
    }
    if names.len() > 1 { Err(SeveralDeployments(names)) } else { Ok(names.into_keys().next()) }
}

/// Derives a drive's place from a shard that it holds and the layout in that shard's record.
async fn place_by_shards<S: Storage>(drive: &RescuedDrive<S>) -> (SetIndex, Option<DriveIndex>) {
    let (mut set, mut from) = (None, Vec::new());
    loop {
        let page = drive.page(&from, &[], KEYS_AT_ONCE).await;
        for record in page.states.iter().flat_map(|(_, state)| state.records()) {
            for layout in record
                .payloads()
                .filter(|it| set.is_none() || it.codec != codec::COPIES)
                .collect::<Vec<_>>()
            {
                let Some(shard) = drive.shard_number(layout.payload).await else { continue };
                if layout.codec != codec::COPIES && shard < layout.shards() {
                    return (SetIndex(layout.set), Some(layout.drive_of(shard)));
                }
                set = Some(SetIndex(layout.set));
            }
        }
        match page.end {
            Some(end) => from = successor_name(end.as_bytes()).to_vec(),
            None => return (set.unwrap_or(SetIndex(0)), None),
        }
    }
}
