//! The most recent failure of a worker or remote service, as the admin API reports it.

use basalt_engine::seam::WallMs;

/// Ordered by time, so `max` selects the more recent of two.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LastError {
    pub at: WallMs,
    pub message: String,
}
