//! The state that the objects of one pass over a source set share: the room for their copies, and what
//! has held them up.

use std::cell::{Cell, RefCell};
use std::fmt::Display;

use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_sets::error::{Error, Result};

use super::Rebalancer;
use super::obstacle::Obstacle;
use super::payloads::JOB;
use super::room::Room;

pub(super) struct Pass {
    pub source: SetIndex,
    pub room: Room,
    /// Whether the source stops keeping the remains of lost versions.
    pub releases_lost: bool,
    /// Whether this core copies for another, whose source it does not know.
    pub is_delegated: bool,
    /// The versions that have moved as lost.
    pub lost: Cell<u64>,
    obstacle: RefCell<Option<Obstacle>>,
}

impl Pass {
    pub(super) async fn new(rebalancer: &Rebalancer, source: SetIndex) -> Result<Self> {
        let (room, (lost, obstacle)) =
            (Room::for_source(rebalancer, source).await?, Default::default());
        Ok(Self { source, room, releases_lost: true, is_delegated: false, lost, obstacle })
    }

    /// For a core that copies an object to `home` for the core that has taken the room.
    pub(super) fn delegated(home: SetIndex) -> Self {
        let (lost, obstacle) = Default::default();
        Self {
            source: home,
            room: Room::unlimited(),
            releases_lost: false,
            is_delegated: true,
            lost,
            obstacle,
        }
    }

    /// Keeps the most urgent one.
    pub(super) fn note(&self, obstacle: Obstacle) {
        self.obstacle.replace(self.obstacle.take().max(Some(obstacle)));
    }

    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        self.obstacle.borrow().clone()
    }
}

impl Rebalancer {
    /// Logs that `key` is skipped, and notes the obstacle.
    pub(super) async fn note_failure(&self, pass: &Pass, key: &Key, error: &Error) -> Obstacle {
        self.store.registers().report_skipped_key(JOB, key, error).await;
        let obstacle = self.obstacle_of(key, error).await;
        pass.note(obstacle.clone());
        obstacle
    }

    pub(super) async fn obstacle_of(&self, key: &Key, error: &Error) -> Obstacle {
        match error {
            Error::Full { set } | Error::Unknown { set, is_full: true } => Obstacle::Space(*set),
            Error::Unavailable { set, .. } | Error::Unreadable { set, .. }
                if !self.has_all_drives(*set).await =>
            {
                Obstacle::Drive(*set)
            }
            Error::Unreadable { .. }
                if matches!(key.space(), Keyspace::Objects | Keyspace::Versions) =>
            {
                let (bucket, key) = self.names_of(key).await;
                Obstacle::Unreadable { bucket, key }
            }
            _ if key.space() == Keyspace::Parts => {
                self.object_obstacle(
                    key,
                    format!("{error}; abort its unfinished upload if this lasts"),
                )
                .await
            }
            _ => self.object_obstacle(key, error).await,
        }
    }

    /// For an error that has ended a whole step.
    pub async fn obstacle_of_step(&self, error: &Error) -> Obstacle {
        match error {
            Error::Unavailable { set, .. } if !self.has_all_drives(*set).await => {
                Obstacle::Drive(*set)
            }
            _ => Obstacle::Interrupted(error.to_string()),
        }
    }

    pub(super) async fn object_obstacle(&self, key: &Key, cause: impl Display) -> Obstacle {
        let (bucket, key) = self.names_of(key).await;
        Obstacle::Object { bucket, key, cause: cause.to_string() }
    }

    /// Notes that `bytes` of `key`, which cannot be divided, have no room on `set`.
    pub(super) async fn note_no_room(&self, pass: &Pass, (set, key): (SetIndex, &Key), bytes: u64) {
        if !pass.room.has_any(self, set).await {
            return pass.note(Obstacle::Space(set));
        }
        let (bucket, name) = self.names_of(key).await;
        let obstacle = Obstacle::Size { set, bucket, key: name, bytes };
        self.store.registers().report_skipped_key(JOB, key, &obstacle).await;
        pass.note(obstacle);
    }

    async fn names_of(&self, key: &Key) -> (String, String) {
        let (bucket, name) = self.store.registers().names_of(key).await;
        (bucket, String::from_utf8_lossy(&name).into_owned())
    }
}
