//! Answers the calls with which an operator confirms that a stepped clock is right, or that a
//! restored backup replaces its original.

use basalt_cluster::activation;
use basalt_cluster::clock::lone;
use basalt_encoding::date::precise;
use basalt_engine::seam::{Clock, WallMs};
use basalt_store::{Error, Result};
use serde_json::{Value, json};

use super::ClusterStatus;

impl ClusterStatus {
    pub(super) async fn confirm_clock(&self, checked_at_ms: u64) -> Result<Value> {
        if self.overview.places.nodes.len() > 1 {
            return Err(Error::InvalidAnnex(
                "a cluster follows the clocks of a majority of its nodes; set the others by NTP",
            ));
        }
        let now = self.store.runtime().times();
        if now.alternative.is_some() && now.nearest(WallMs(checked_at_ms)) != now.system {
            return Err(Error::InvalidAnnex(
                "your own clock contradicts the server's system clock; correct the one that is wrong",
            ));
        }
        let before = lone::confirm(&self.store).await?;
        let time = precise(self.store.runtime().wall().0);
        Ok(json!({ "time": time, "stepSeconds": before.step_ms() / 1000 }))
    }

    pub(super) async fn activate(&self) -> Result<Value> {
        Ok(json!({ "wasCopy": activation::activate_all(&self.store, &self.overview).await? }))
    }
}
