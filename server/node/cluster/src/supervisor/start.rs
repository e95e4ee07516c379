//! Opens a drive when its node starts. The node does not wait for a drive that hangs meanwhile.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Runtime;
use futures_util::FutureExt;

use super::{DriveLocation, DriveSupervisor};
use crate::format::{Plan, Step};

/// After this time the node starts, and [`DriveSupervisor::watch`] finishes opening the drive.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Carries out this position's step of the node's start.
    pub async fn start(self: &Rc<Self>, plan: &Plan) {
        self.awaits_quorum.set(!plan.has_quorum(self.set));
        match &plan.steps[usize::from(self.set.0)][usize::from(self.position.0)] {
            Step::Open(_) | Step::Found(_) => self.open_with_timeout().await,
            Step::Refuse(reason) => self.note_down(reason.clone()),
            // `watch` examines the location.
            Step::Join | Step::Leave => {}
        }
    }

    async fn open_with_timeout(self: &Rc<Self>) {
        let this = Rc::clone(self);
        let opening = async move {
            if let Err(error) = this.open().await {
                this.note_down(error.to_string());
            }
        };
        let mut opening = opening.boxed_local();
        if self.runtime.timeout(OPEN_TIMEOUT, &mut opening).await.is_none() {
            self.note_down("it is still being opened; check dmesg for device errors".to_owned());
            // The set may change its map meanwhile, so the drive's membership is checked again.
            self.awaits_quorum.set(true);
            self.late_open.set(Some(opening));
        }
    }
}
