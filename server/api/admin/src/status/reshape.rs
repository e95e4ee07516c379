//! The admin routes of `basalt admin reshape`.

use basalt_admin_types::pools::PoolStatus;
use basalt_cluster::reshape::ReshapeRequest;
use basalt_config::topology::storage_class::StorageClasses;
use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_store::Result;
use serde_json::{Value, json};

use super::ClusterStatus;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReshapeCall {
    Plan(ReshapeRequest),
    Start(ReshapeRequest),
    Status,
    Cancel,
}

impl ReshapeCall {
    /// The request gets the default storage classes.
    pub(crate) fn parse(
        method: &str,
        operation: &str,
        parameters: &Parameters,
    ) -> std::result::Result<Self, AdminError> {
        let invalid = |what: &str| AdminError::because(Reason::InvalidArgument, what);
        let given = |name| Some(parameters.one(name)).filter(|value| !value.is_empty());
        let request = || {
            // Signing sorts repeated parameters, and the order of the drives matters.
            let drives: Vec<String> =
                serde_json::from_str(parameters.one("drives")).unwrap_or_default();
            if drives.is_empty() {
                return Err(invalid("drives must be a JSON array of the new layout's arguments"));
            }
            let set_drives = given("set-drive-count").map(str::parse).transpose();
            Ok(ReshapeRequest {
                pool: given("pool").map(str::to_owned),
                drives,
                set_drives: set_drives.map_err(|_| invalid("set-drive-count is not a number"))?,
                classes: StorageClasses::default(),
                is_forced: parameters.one("force") == "true",
            })
        };
        match (method, operation) {
            ("GET", "plan") => request().map(Self::Plan),
            ("POST", "start") => request().map(Self::Start),
            ("GET", "status") => Ok(Self::Status),
            ("POST", "cancel") => Ok(Self::Cancel),
            _ => {
                Err(invalid("the operations are GET plan, POST start, GET status and POST cancel"))
            }
        }
    }
}

impl ClusterStatus {
    pub(super) async fn reshape(&self, call: ReshapeCall) -> Result<Value> {
        match call {
            ReshapeCall::Plan(request) => return self.reshaper.plan(&request).await,
            ReshapeCall::Start(request) => return self.reshaper.start(&request).await,
            ReshapeCall::Cancel => self.reshaper.cancel().await?,
            ReshapeCall::Status => {}
        }
        let mut status = self.reshaper.status().await?;
        if !status.is_null() {
            let pools = self.pools().await?;
            let leaving = pools.iter().find(|pool| json!(pool.sets) == status["leavingSets"]);
            status["leavingPool"] = json!(leaving);
        }
        Ok(status)
    }

    /// Tells the two pools of a reshape from those that the operator manages.
    pub(super) fn mark_reshaped(&self, pools: &mut [PoolStatus]) {
        let Some(plan) = self.reshaper.node.layout.reshape() else { return };
        pools[plan.change.pool].reshape = Some("old".to_owned());
        pools[plan.change.before.len()].reshape = Some("new".to_owned());
    }
}
