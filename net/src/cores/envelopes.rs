//! The messages between cores, and the envelopes in which a core collects them for each receiver.

use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::runtime::CoreId;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{DriveIndex, SetIndex};

/// An envelope with this many messages is posted at once, so that its receiver can start on them.
const MESSAGES_MAX: usize = 32;
/// Emptied envelopes that a core keeps for reuse.
const SPARES_MAX: usize = 32;

/// A batch of messages from one core to another.
pub struct Envelope {
    pub(super) from: CoreId,
    /// When its first message was ready.
    pub(super) opened: Moment,
    pub(super) messages: Vec<Message>,
}

pub(super) enum Message {
    /// Without a `batch`, the sender wants no reply.
    Request { batch: Option<u32>, set: SetIndex, drive: DriveIndex, request: Request },
    /// `waited` is the time that the request waited for the drive's core.
    Reply { batch: u32, waited: Duration, drive: DriveIndex, reply: Reply },
}

/// The envelopes that one core has not posted yet.
pub(super) struct OpenEnvelopes {
    from: CoreId,
    by_receiver: Vec<Option<Envelope>>,
    /// Includes every core that has an open envelope.
    receivers: Vec<CoreId>,
    spares: Vec<Vec<Message>>,
}

impl OpenEnvelopes {
    pub(super) fn new(from: CoreId) -> Self {
        Self { from, by_receiver: Vec::new(), receivers: Vec::new(), spares: Vec::new() }
    }

    /// Adds a message for core `to`. Returns its envelope if that is full now.
    #[inline]
    pub(super) fn add(
        &mut self,
        to: CoreId,
        message: Message,
        clock: &impl Clock,
    ) -> Option<Envelope> {
        let index = usize::from(to.0);
        if self.by_receiver.len() <= index {
            self.by_receiver.resize_with(index + 1, || None);
        }
        let envelope = self.by_receiver[index].get_or_insert_with(|| {
            self.receivers.push(to);
            let messages = self.spares.pop().unwrap_or_default();
            Envelope { from: self.from, opened: clock.now(), messages }
        });
        envelope.messages.push(message);
        self.by_receiver[index].take_if(|envelope| envelope.messages.len() == MESSAGES_MAX)
    }

    /// Removes any open envelope, and returns it with its receiver.
    pub(super) fn take_next(&mut self) -> Option<(CoreId, Envelope)> {
        std::iter::from_fn(|| self.receivers.pop())
            .find_map(|to| Some((to, self.by_receiver[usize::from(to.0)].take()?)))
    }

    pub(super) fn reuse(&mut self, emptied: Vec<Message>) {
        assert!(emptied.is_empty(), "a message would be delivered twice");
        if self.spares.len() < SPARES_MAX {
            self.spares.push(emptied);
        }
    }
}
