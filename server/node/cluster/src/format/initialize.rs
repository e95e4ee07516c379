//! The state machine that decides when the coordinator may format this node's drives and mark them
//! as formed, at a first start or for an added pool. The caller does the I/O.
//!
//! A command names the first set to format and applies to this node's drives in that set and later
//! ones, the *new* drives. Other drives are already formed and are never touched.
//!
//! The coordinator queries every node's drives with a *ticket*, a round id that it has never used.
//! Its commands carry the ticket of the query that they follow. A node accepts only the ticket of
//! the last query that it answered, and formats once per ticket. A late command from an abandoned
//! attempt or an earlier coordinator process therefore has no effect, and the node's last answer is
//! still true when an accepted command arrives.
//!
//! If the answers of all nodes call for formatting, the coordinator sends every node a format
//! command and, once all have succeeded, a mark command. It then queries again, whatever the
//! outcome.

use basalt_net::node::NodeIndex;

use super::{BOOTSTRAP_COORDINATOR, LocationContents};

/// The random id of a bootstrap round, which ties a command to a query.
pub type BootstrapRound = u128;

/// A node's bootstrap state, from examining its drives until it serves.
#[derive(Debug, Default)]
pub struct BootstrapState {
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    /// No question of the founder was answered in this life, or its orders were carried out.
    #[default]
    Idle,
    /// An order to format may come.
    Asked(BootstrapRound),
    /// Drives are being formatted or marked, and must not be examined.
    Busy(BootstrapRound),
    /// All new drives of this node are formatted; an order to mark may come.
    Formatted(BootstrapRound),
    /// The node opens its drives.
    Closed,
}

/// Why a node rejects a bootstrap request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BootstrapRejection {
    #[error("it is formatting its drives")]
    Busy,
    #[error("the command belongs to an outdated bootstrap round")]
    Stale,
    #[error("a drive of this node that should be empty is already formatted or is unusable")]
    NotBlank,
    #[error("this node has started")]
    Started,
}

impl BootstrapState {
    /// Registers a query by `asker` for this node's drives. On success the caller may examine and
    /// report them. Only the coordinator's query enables later commands.
    pub fn question(
        &mut self,
        asker: NodeIndex,
        ticket: BootstrapRound,
    ) -> Result<(), BootstrapRejection> {
        match self.stage {
            Stage::Busy(_) => Err(BootstrapRejection::Busy),
            Stage::Closed => Ok(()),
            _ if asker == BOOTSTRAP_COORDINATOR => {
                self.stage = Stage::Asked(ticket);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Validates a command to format the new drives, whose current contents are `found`. On success
    /// the caller must report the outcome to [`Self::formatted`].
    pub fn format(
        &mut self,
        ticket: BootstrapRound,
        found: &[LocationContents],
    ) -> Result<(), BootstrapRejection> {
        self.obey(Stage::Asked(ticket))?;
        let is_free = |found: &LocationContents| match found {
            LocationContents::Blank => true,
            LocationContents::Ours(identity) => !identity.is_of_formed_set(),
            LocationContents::Unusable(_) | LocationContents::Unreached => false,
        };
        if !found.iter().all(is_free) {
            return Err(BootstrapRejection::NotBlank);
        }
        self.stage = Stage::Busy(ticket);
        Ok(())
    }

    /// Whether every new drive of this node was formatted.
    pub fn formatted(&mut self, ticket: BootstrapRound, all: bool) {
        assert_eq!(self.stage, Stage::Busy(ticket), "nothing comes between");
        self.stage = if all { Stage::Formatted(ticket) } else { Stage::Idle };
    }

    /// An order to mark the new drives as formed. If it is accepted, [`Self::marked`] has to follow.
    pub fn mark(&mut self, ticket: BootstrapRound) -> Result<(), BootstrapRejection> {
        self.obey(Stage::Formatted(ticket))?;
        self.stage = Stage::Busy(ticket);
        Ok(())
    }

    pub fn marked(&mut self, ticket: BootstrapRound) {
        assert_eq!(self.stage, Stage::Busy(ticket), "nothing comes between");
        self.stage = Stage::Idle;
    }

    /// Ends bootstrap, after which no command is accepted. Fails while a command is running; the
    /// caller then examines the drives again.
    pub fn close(&mut self) -> Result<(), BootstrapRejection> {
        match self.stage {
            Stage::Busy(_) => Err(BootstrapRejection::Busy),
            _ => {
                self.stage = Stage::Closed;
                Ok(())
            }
        }
    }

    pub fn is_closed(&self) -> bool {
        self.stage == Stage::Closed
    }

    fn obey(&self, expected: Stage) -> Result<(), BootstrapRejection> {
        match self.stage {
            stage if stage == expected => Ok(()),
            Stage::Closed => Err(BootstrapRejection::Started),
            Stage::Busy(_) => Err(BootstrapRejection::Busy),
            Stage::Idle | Stage::Asked(_) | Stage::Formatted(_) => Err(BootstrapRejection::Stale),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLANK: [LocationContents; 2] = [LocationContents::Blank, LocationContents::Blank];

    fn asked(ticket: BootstrapRound) -> BootstrapState {
        let mut ground = BootstrapState::default();
        ground.question(BOOTSTRAP_COORDINATOR, ticket).expect("idle");
        ground
    }

    #[test]
    fn the_coordinator_formats_and_marks_drives_once() {
        let mut ground = asked(1);
        assert_eq!(ground.mark(1), Err(BootstrapRejection::Stale));
        ground.format(1, &BLANK).expect("it was asked");
        assert_eq!(ground.question(BOOTSTRAP_COORDINATOR, 2), Err(BootstrapRejection::Busy));
        assert_eq!(ground.close(), Err(BootstrapRejection::Busy));
        ground.formatted(1, true);
        assert_eq!(ground.format(1, &BLANK), Err(BootstrapRejection::Stale));
        ground.mark(1).expect("all are formatted");
        ground.marked(1);
        assert_eq!(ground.mark(1), Err(BootstrapRejection::Stale));
    }

    #[test]
    fn stale_format_and_mark_commands_are_rejected() {
        let mut ground = asked(1);
        ground.question(BOOTSTRAP_COORDINATOR, 2).expect("idle");
        assert_eq!(ground.format(1, &BLANK), Err(BootstrapRejection::Stale));
        ground.format(2, &BLANK).expect("it was asked last");
        ground.formatted(2, true);
        // The location was reported again as being formatted, so the earlier attempt must not finish.
        ground.question(BOOTSTRAP_COORDINATOR, 3).expect("not busy");
        assert_eq!(ground.mark(2), Err(BootstrapRejection::Stale));
        assert_eq!(BootstrapState::default().format(2, &BLANK), Err(BootstrapRejection::Stale));
    }

    #[test]
    fn only_the_coordinators_query_starts_a_formatting_round() {
        let mut ground = asked(1);
        ground.question(NodeIndex(1), 2).expect("idle");
        assert_eq!(ground.format(2, &BLANK), Err(BootstrapRejection::Stale));
        ground.format(1, &BLANK).expect("the founder asked");
    }

    #[test]
    fn nothing_that_is_not_blank_is_formatted() {
        let foreign = LocationContents::Unusable("foreign".to_owned());
        assert_eq!(
            asked(1).format(1, &[LocationContents::Blank, foreign]),
            Err(BootstrapRejection::NotBlank)
        );
    }

    #[test]
    fn a_started_node_rejects_format_commands() {
        let mut ground = asked(1);
        ground.close().expect("not busy");
        assert_eq!(ground.format(1, &BLANK), Err(BootstrapRejection::Started));
        ground.question(BOOTSTRAP_COORDINATOR, 2).expect("it tells what stands there");
        assert_eq!(ground.format(2, &BLANK), Err(BootstrapRejection::Started));
    }
}
