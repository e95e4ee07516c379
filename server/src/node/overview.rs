//! What a core knows of the state of all sets, refreshed every second, and the answers to health questions.
//!
//! One core of the node asks all drives and tells the others. A drive that has not answered within a second
//! counts as one that does not: nobody waits for it.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::request::{DriveStatus, Member, Reply, Request, SetMap};
use basalt_engine::runtime::post::{Inlet, Outbox, outbox};
use basalt_engine::runtime::{CoreId, GlommioRuntime};
use basalt_engine::seam::{Clock, Runtime};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::mailbox::Mailbox;
use basalt_net::node::NodeIndex;
use basalt_net::quorum::Quorums;
use futures_util::future::{join_all, select};

use super::nodes::Nodes;
use super::places::Places;
use super::progress::{self, Works};
use super::redundancy::{Lack, Redundancy};
use super::silence;
use crate::object::Store;
use crate::s3::{Health, HealthAnswer};

const REFRESH: Duration = Duration::from_secs(1);
/// How long drives may take to say how they are: a second in which the core listens.
const PATIENCE_NAPS: u32 = 4;

/// Looks that wait for a core; it needs the last one only.
const QUEUE_LOOKS: usize = 4;

/// All sets, as they were when last asked.
pub(super) type Look = Arc<Vec<SetState>>;

pub(super) fn queues(cores: u16) -> (Outbox<Look>, Vec<Inlet<Look>>) {
    outbox(cores, QUEUE_LOOKS)
}

#[derive(Clone)]
pub(crate) struct Overview {
    sets: Rc<RefCell<Look>>,
    pub(crate) places: Rc<Places>,
    pub(crate) nodes: Nodes,
}

pub(crate) struct SetState {
    pub(crate) set: SetIndex,
    pub(crate) quorums: Quorums,
    /// Data shards of an object of class STANDARD that was written with all drives.
    pub(crate) data_drives: usize,
    /// The drives that the set's map names, by position.
    pub(crate) members: Vec<Member>,
    /// Of the drives that answered, those that vote.
    pub(crate) voting: usize,
    /// That answered.
    pub(crate) drives: Vec<(DriveIndex, DriveStatus)>,
    pub(crate) works: Works,
}

impl Overview {
    /// Nothing is known before the first look.
    pub(super) fn new(
        runtime: &GlommioRuntime,
        places: Rc<Places>,
        nodes: Nodes,
        looks: Inlet<Look>,
    ) -> Self {
        let overview = Self { sets: Rc::default(), places, nodes };
        let sets = overview.sets.clone();
        looks.attach(runtime, move |fresh| drop(sets.replace(fresh)));
        overview
    }

    /// Looks for as long as the core runs, logs what sets lack, and tells every core.
    pub(super) async fn watch<M: Mailbox>(
        self,
        runtime: GlommioRuntime,
        store: Store<M, GlommioRuntime>,
        looks: Outbox<Look>,
        cores: u16,
    ) {
        let mut redundancy = Redundancy::new(self.places.clone());
        let (mut looked, mut works) = (runtime.now(), vec![Works::new(); store.sets().count()]);
        loop {
            let fresh = store.sets().map(|set| SetState::ask(&store, &runtime, &self.places, set));
            let mut fresh = join_all(fresh).await;
            let elapsed = runtime.now().since(std::mem::replace(&mut looked, runtime.now()));
            for (set, works) in fresh.iter_mut().zip(&mut works) {
                *works = progress::look(std::mem::take(works), set, elapsed, runtime.wall());
                set.works.clone_from(works);
                progress::tell(set, &self.places, elapsed);
            }
            let fresh = Arc::new(fresh);
            redundancy.see(&fresh);
            for core in 0..cores {
                // A core that is so far behind hears the next one.
                let _ = looks.post(CoreId(core), Arc::clone(&fresh));
            }
            runtime.sleep(REFRESH).await;
        }
    }

    pub(super) fn health(&self, question: Health) -> HealthAnswer {
        self.look(|sets| health(sets, &self.places, question))
    }

    /// Shows the sets, as they were when last asked.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&[SetState]) -> T) -> T {
        look(&self.sets.borrow())
    }
}

fn health(sets: &[SetState], places: &Places, question: Health) -> HealthAnswer {
    let all = |good: &dyn Fn(&SetState) -> bool| !sets.is_empty() && sets.iter().all(good);
    let is_good = match question {
        Health::Live => true,
        Health::Ready => !sets.is_empty(),
        Health::Cluster => all(&SetState::can_write),
        // Without its only node nothing is served.
        Health::ClusterWithoutNode => {
            places.nodes.len() > 1 && all(&|set| set.can_write_without(places.this, places))
        }
        Health::ClusterRead => all(&SetState::can_read),
    };
    HealthAnswer { is_good, headers: headers(sets, places, question, is_good) }
}

fn headers(
    sets: &[SetState],
    places: &Places,
    question: Health,
    is_good: bool,
) -> Vec<(&'static str, String)> {
    let most = |number: fn(&SetState) -> usize| {
        sets.iter().map(number).max().unwrap_or_default().to_string()
    };
    let mut headers = Vec::new();
    match question {
        Health::Live => {}
        Health::Ready => {
            if !is_good {
                headers.push(("x-minio-server-status", "offline".to_owned()));
            }
        }
        Health::Cluster | Health::ClusterWithoutNode => {
            headers.push(("x-minio-write-quorum", most(SetState::write_quorum)));
            let defaults = places.has_default_classes().to_string();
            headers.push(("x-minio-storage-class-defaults", defaults));
        }
        Health::ClusterRead => {
            headers.push(("x-minio-read-quorum", most(SetState::read_quorum)));
        }
    }
    let healing: usize = sets.iter().map(SetState::healing).sum();
    if healing > 0 && question != Health::Live {
        headers.push(("x-minio-healing-drives", healing.to_string()));
    }
    headers
}

impl SetState {
    /// Drives that must vote for every object of class STANDARD to be read: a quorum of records, and
    /// the data shards.
    pub(crate) fn read_quorum(&self) -> usize {
        self.quorums.read.max(self.data_drives)
    }

    /// Drives that must answer for every object to be read and replaced.
    pub(crate) fn write_quorum(&self) -> usize {
        self.quorums.accept.max(self.read_quorum())
    }

    pub(crate) fn can_read(&self) -> bool {
        self.voting >= self.read_quorum()
    }

    pub(crate) fn can_write(&self) -> bool {
        self.can_read() && self.drives.len() >= self.write_quorum()
    }

    fn can_write_without(&self, node: NodeIndex, places: &Places) -> bool {
        let stays =
            |(position, _): &&(DriveIndex, _)| places.seat(self.set, *position).node != node;
        let drives = self.drives.iter().filter(stays);
        let voting = drives.clone().filter(|(position, _)| self.is_voting(*position)).count();
        voting >= self.read_quorum() && drives.count() >= self.write_quorum()
    }

    pub(crate) fn healing(&self) -> usize {
        self.drives.len() - self.voting
    }

    pub(crate) fn is_voting(&self, position: DriveIndex) -> bool {
        self.members[usize::from(position.0)].voting
    }

    pub(crate) fn status(&self, position: DriveIndex) -> Option<&DriveStatus> {
        let found = self.drives.iter().find(|(answered, _)| *answered == position);
        found.map(|(_, status)| status)
    }

    /// What the set lacks.
    pub(super) fn lack(&self) -> Lack {
        let Quorums { drives, read, accept, .. } = self.quorums;
        let to_decide = read.saturating_sub(self.voting);
        Lack {
            to_be_whole: drives - self.voting,
            to_write: to_decide.max(accept.saturating_sub(self.drives.len())),
            to_read: self.read_quorum().saturating_sub(self.voting),
            healing: self.healing(),
        }
    }

    async fn ask<M: Mailbox, R: Runtime>(
        store: &Store<M, R>,
        clock: &R,
        places: &Places,
        set: SetIndex,
    ) -> Self {
        let positions = (0..store.mailbox().drive_count(set) as u8).map(DriveIndex);
        let requests = positions.map(|drive| (drive, Request::Status)).collect();
        // A node that is silent right now may speak, and its drives answer, before the second is over.
        let mut replies = store.mailbox().insist(set, requests);
        let mut answered = Vec::new();
        {
            let collecting = pin!(async {
                while let Some((drive, reply)) = replies.next().await {
                    if let Reply::Status(status) = reply {
                        answered.push((drive, *status));
                    }
                }
            });
            let limit = pin!(silence::listen(clock, PATIENCE_NAPS));
            select(collecting, limit).await;
        }
        let parity = usize::from(places.parity(usize::from(set.0)).standard);
        Self::new(set, parity, &store.map(set), answered)
    }

    /// `known` is the map of the core that looks, which may not have had to do with the set for long.
    pub(crate) fn new(
        set: SetIndex,
        parity: usize,
        known: &SetMap,
        mut answered: Vec<(DriveIndex, DriveStatus)>,
    ) -> Self {
        answered.sort_by_key(|(drive, _)| *drive);
        let told = answered.iter().map(|(_, status)| &status.map);
        let maps = told.filter(|map| map.drive_count() == known.drive_count()).chain([known]);
        let mut members = maps.max_by_key(|map| map.epoch).expect("one is known").drives.clone();
        for (position, status) in &answered {
            // A drive that is about to join does not have the vote of the one before it.
            let member = &mut members[usize::from(position.0)];
            member.voting &= member.drive == status.drive;
        }
        let votes = |drive: &DriveIndex| members[usize::from(drive.0)].voting;
        let voting = answered.iter().filter(|(drive, _)| votes(drive)).count();
        Self {
            set,
            quorums: Quorums::of(members.len()),
            data_drives: members.len() - parity,
            members,
            voting,
            drives: answered,
            works: Works::new(),
        }
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use basalt_engine::seam::WallMs;
    use basalt_engine::units::{DriveId, Epoch};

    use super::*;

    /// A set of so many drives, of which these answer; those that are `blank` do not vote.
    pub(crate) fn set(number: u16, drives: u8, answering: &[u8], blank: &[u8]) -> SetState {
        let member = |position: u8| Member {
            drive: DriveId(u128::from(number) << 8 | u128::from(position)),
            voting: !blank.contains(&position),
        };
        let members: Vec<Member> = (0..drives).map(member).collect();
        let map = SetMap { epoch: Epoch(3), generation: 0, drives: members.clone() };
        let status = |position: &u8| {
            let status = DriveStatus {
                drive: members[usize::from(*position)].drive,
                map: map.clone(),
                capacity_bytes: 1000,
                free_bytes: 400,
                keys: 7,
                unsettled: 2,
                journal_used_bytes: 5,
                payload_bytes: if blank.contains(position) { 150 } else { 600 },
                scrubbed_bytes: 120,
                unsound: 1,
            };
            (DriveIndex(*position), status)
        };
        let answered = answering.iter().map(status).collect();
        let parity = usize::from(drives / 2);
        let mut set = SetState::new(SetIndex(number), parity, &map, answered);
        set.works = progress::look(Works::new(), &set, Duration::ZERO, WallMs(0));
        set
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{DriveId, Epoch};

    use super::super::places::testing::places;
    use super::testing::set;
    use super::*;

    fn is_good(sets: &[SetState], nodes: u16, question: Health) -> bool {
        health(sets, &places(nodes), question).is_good
    }

    #[test]
    fn a_node_may_go_where_the_rest_of_every_set_does() {
        let whole = || [set(0, 4, &[0, 1, 2, 3], &[]), set(1, 4, &[0, 1, 2, 3], &[])];
        assert!(is_good(&whole(), 4, Health::ClusterWithoutNode));
        assert!(!is_good(&whole(), 1, Health::ClusterWithoutNode), "it is the only one");
        assert!(!is_good(&whole(), 2, Health::ClusterWithoutNode), "half of the drives are its");
        let [first, _] = whole();
        let sets = [first, set(1, 4, &[0, 1, 2], &[])];
        assert!(is_good(&sets, 4, Health::Cluster));
        assert!(!is_good(&sets, 4, Health::ClusterWithoutNode), "a drive of another node is away");
        let sets = [set(0, 4, &[1, 2, 3], &[])];
        assert!(is_good(&sets, 4, Health::ClusterWithoutNode), "its drive is away already");
        assert!(!is_good(&[], 4, Health::ClusterWithoutNode), "nothing is known yet");
    }

    #[test]
    fn a_drive_that_is_being_filled_is_seen_by_a_core_that_has_not_heard_of_it() {
        let mut whole = set(0, 4, &[0, 1, 2, 3], &[]);
        let known = SetMap { epoch: Epoch(2), generation: 0, drives: whole.members };
        let healing = |answered| SetState::new(SetIndex(0), 2, &known, answered).healing();
        assert_eq!(healing(set(0, 4, &[0, 1, 2, 3], &[1, 2]).drives), 2);
        whole.drives[3].1.drive = DriveId(77);
        assert_eq!(healing(whole.drives), 1, "it is in no map yet");
    }

    #[test]
    fn a_set_is_read_with_its_data_drives_and_written_with_a_quorum() {
        let sets = |answering: &[u8]| [set(0, 4, answering, &[])];
        assert!(is_good(&sets(&[0, 1, 2]), 4, Health::Cluster));
        assert!(!is_good(&sets(&[0, 1]), 4, Health::Cluster));
        assert!(is_good(&sets(&[0, 1]), 4, Health::ClusterRead));
        assert!(!is_good(&sets(&[0]), 4, Health::ClusterRead));
        let filling = [set(0, 4, &[0, 1, 2, 3], &[0, 1, 2])];
        assert!(!is_good(&filling, 4, Health::ClusterRead), "blank drives hold nothing yet");
        // With 12 data shards of 16, a quorum of records does not do.
        let mut wide = set(0, 16, &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10], &[]);
        wide.data_drives = 12;
        assert!(!wide.can_read() && !wide.can_write());
        let headers = health(&[wide], &places(1), Health::ClusterRead).headers;
        assert_eq!(headers, [("x-minio-read-quorum", "12".to_owned())]);
    }

    #[test]
    fn what_is_lacking_is_told_by_what_it_hinders() {
        let lack = |answering: &[u8], blank: &[u8]| set(0, 4, answering, blank).lack();
        let of = |to_be_whole, to_write, to_read, healing| Lack {
            to_be_whole,
            to_write,
            to_read,
            healing,
        };
        assert_eq!(lack(&[0, 1, 2, 3], &[]), of(0, 0, 0, 0));
        assert_eq!(lack(&[0, 1, 3], &[]), of(1, 0, 0, 0));
        assert_eq!(lack(&[0, 3], &[]), of(2, 1, 0, 0));
        assert_eq!(lack(&[3], &[]), of(3, 2, 1, 0));
        assert_eq!(lack(&[0, 1, 2, 3], &[2]), of(1, 0, 0, 1));
    }
}
