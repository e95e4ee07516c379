//! Sends `StageWhole` to a peer of an older message version as `StageOpen`, `StageWrite` and
//! `StageSeal`, each after the previous one has succeeded. The caller gets the last reply.
//!
//! The connection does this because only it knows the version: a request may be held for a node
//! that returns with another release.

use basalt_engine::request::{Reply, Request};
use basalt_engine::units::DriveIndex;

use crate::wire::message::VERSION_STAGE_WHOLE;

/// The unsent steps of a request batch, in order.
#[derive(Default)]
pub(super) struct LaterSteps(Vec<(DriveIndex, Request)>);

impl LaterSteps {
    /// Replaces each request that `version` lacks by its first step, and returns the other steps.
    pub(super) fn split_off(version: u8, requests: &mut [(DriveIndex, Request)]) -> Self {
        let mut later = Vec::new();
        for (drive, request) in requests.iter_mut().filter(|_| version < VERSION_STAGE_WHOLE) {
            if let Request::StageWhole { payload, ref key, operation, ref buffer } = *request {
                let length_blocks = buffer.length_blocks().0 - 1;
                later.push((
                    *drive,
                    Request::StageWrite { payload, run: 0, buffer: buffer.clone() },
                ));
                later.push((*drive, Request::StageSeal { payload }));
                *request =
                    Request::StageOpen { payload, key: key.clone(), operation, length_blocks };
            }
        }
        Self(later)
    }

    /// The step that follows this reply of `drive`; `None` if the reply is final.
    pub(super) fn after(&mut self, drive: DriveIndex, reply: &Reply) -> Option<Request> {
        if !matches!(reply, Reply::Done) {
            self.0.retain(|(of, _)| *of != drive);
        }
        let next = self.0.iter().position(|(of, _)| *of == drive)?;
        Some(self.0.remove(next).1)
    }
}
