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

use super::{FOUNDER, Found};

/// The random id of a bootstrap round, which ties a command to a query.
pub type Ticket = u128;

/// A node's bootstrap state, from examining its drives until it serves.
#[derive(Debug, Default)]
pub struct Ground {
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    /// No question of the founder was answered in this life, or its orders were carried out.
    #[default]
    Idle,
    /// An order to format may come.
    Asked(Ticket),
    /// Drives are being formatted or marked; nobody may look at them.
    Busy(Ticket),
    /// All new drives of this node are formatted; an order to mark may come.
    Formatted(Ticket),
    /// The node opens its drives.
    Closed,
}

/// Why a node rejects a bootstrap request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Declined {
    #[error("it is formatting its drives")]
    Busy,
    #[error("the command belongs to an outdated bootstrap round")]
    Stale,
    #[error("a drive of this node that should be empty is already formatted or is unusable")]
    NotBlank,
    #[error("this node has started")]
    Started,
}

impl Ground {
    /// Registers a query by `asker` for this node's drives. On success the caller may examine and
    /// report them. Only the coordinator's query enables later commands.
    pub fn question(&mut self, asker: NodeIndex, ticket: Ticket) -> Result<(), Declined> {
        match self.stage {
            Stage::Busy(_) => Err(Declined::Busy),
            Stage::Closed => Ok(()),
            _ if asker == FOUNDER => {
                self.stage = Stage::Asked(ticket);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Validates a command to format the new drives, whose current contents are `found`. On success
    /// the caller must report the outcome to [`Self::formatted`].
    pub fn format(&mut self, ticket: Ticket, found: &[Found]) -> Result<(), Declined> {
        self.obey(Stage::Asked(ticket))?;
        let is_free = |found: &Found| match found {
            Found::Blank => true,
            Found::Ours(identity) => !identity.is_of_formed_set(),
            Found::Unusable(_) | Found::Unreached => false,
        };
        if !found.iter().all(is_free) {
            return Err(Declined::NotBlank);
        }
        self.stage = Stage::Busy(ticket);
        Ok(())
    }

    /// Whether every new drive of this node was formatted.
    pub fn formatted(&mut self, ticket: Ticket, all: bool) {
        assert_eq!(self.stage, Stage::Busy(ticket), "nothing comes between");
        self.stage = if all { Stage::Formatted(ticket) } else { Stage::Idle };
    }

    /// An order to mark the new drives as formed. If it is accepted, [`Self::marked`] has to follow.
    pub fn mark(&mut self, ticket: Ticket) -> Result<(), Declined> {
        self.obey(Stage::Formatted(ticket))?;
        self.stage = Stage::Busy(ticket);
        Ok(())
    }

    pub fn marked(&mut self, ticket: Ticket) {
        assert_eq!(self.stage, Stage::Busy(ticket), "nothing comes between");
        self.stage = Stage::Idle;
    }

    /// Ends bootstrap, after which no command is accepted. Fails while a command is running; the
    /// caller then examines the drives again.
    pub fn close(&mut self) -> Result<(), Declined> {
        match self.stage {
            Stage::Busy(_) => Err(Declined::Busy),
            _ => {
                self.stage = Stage::Closed;
                Ok(())
            }
        }
    }

    fn obey(&self, expected: Stage) -> Result<(), Declined> {
        match self.stage {
            stage if stage == expected => Ok(()),
            Stage::Closed => Err(Declined::Started),
            Stage::Busy(_) => Err(Declined::Busy),
            Stage::Idle | Stage::Asked(_) | Stage::Formatted(_) => Err(Declined::Stale),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLANK: [Found; 2] = [Found::Blank, Found::Blank];

    fn asked(ticket: Ticket) -> Ground {
        let mut ground = Ground::default();
        ground.question(FOUNDER, ticket).expect("idle");
        ground
    }

    #[test]
    fn the_founder_formats_and_marks_once() {
        let mut ground = asked(1);
        assert_eq!(ground.mark(1), Err(Declined::Stale));
        ground.format(1, &BLANK).expect("it was asked");
        assert_eq!(ground.question(FOUNDER, 2), Err(Declined::Busy));
        assert_eq!(ground.close(), Err(Declined::Busy));
        ground.formatted(1, true);
        assert_eq!(ground.format(1, &BLANK), Err(Declined::Stale));
        ground.mark(1).expect("all are formatted");
        ground.marked(1);
        assert_eq!(ground.mark(1), Err(Declined::Stale));
    }

    #[test]
    fn orders_that_come_late_do_nothing() {
        let mut ground = asked(1);
        ground.question(FOUNDER, 2).expect("idle");
        assert_eq!(ground.format(1, &BLANK), Err(Declined::Stale));
        ground.format(2, &BLANK).expect("it was asked last");
        ground.formatted(2, true);
        // What stands there was told once more, as forming: the former attempt must not be finished.
        ground.question(FOUNDER, 3).expect("not busy");
        assert_eq!(ground.mark(2), Err(Declined::Stale));
        assert_eq!(Ground::default().format(2, &BLANK), Err(Declined::Stale));
    }

    #[test]
    fn others_questions_change_nothing() {
        let mut ground = asked(1);
        ground.question(NodeIndex(1), 2).expect("idle");
        assert_eq!(ground.format(2, &BLANK), Err(Declined::Stale));
        ground.format(1, &BLANK).expect("the founder asked");
    }

    #[test]
    fn nothing_that_is_not_blank_is_formatted() {
        let foreign = Found::Unusable("foreign".to_owned());
        assert_eq!(asked(1).format(1, &[Found::Blank, foreign]), Err(Declined::NotBlank));
    }

    #[test]
    fn a_node_that_started_obeys_nobody() {
        let mut ground = asked(1);
        ground.close().expect("not busy");
        assert_eq!(ground.format(1, &BLANK), Err(Declined::Started));
        ground.question(FOUNDER, 2).expect("it tells what stands there");
        assert_eq!(ground.format(2, &BLANK), Err(Declined::Started));
    }
}
