//! `mc admin decommission start` and `cancel`, `mc admin rebalance`, and `basalt admin reshape`.

use basalt_config::topology::storage_class::StorageClasses;
use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_engine::units::SetIndex;
use basalt_iam::policy::Action;
use basalt_jobs::{Jobs, PoolError};
use basalt_s3::error::S3Error;
use basalt_store::Error;

use super::AdminApi;
use crate::route::PoolCall;
use crate::status::reshape::ReshapeCall;
use crate::status::{StatusQuery, pools};

const KEY_BYTES_MAX: usize = 1024;

impl PoolCall {
    pub(super) fn action(self) -> Action {
        match self {
            Self::RebalanceStatus | Self::StartRebalance | Self::StopRebalance => Action::Rebalance,
            Self::Decommission | Self::Cancel | Self::MarkLost => Action::Decommission,
        }
    }
}

impl AdminApi {
    pub(super) async fn manage_pools(
        &self,
        call: PoolCall,
        parameters: &Parameters,
    ) -> Result<String, S3Error> {
        if call == PoolCall::MarkLost {
            return self.mark_lost(parameters.one("bucket"), parameters.one("key")).await;
        }
        if call != PoolCall::RebalanceStatus
            && self.store.sets().may_rebalance()
            && self.store.rebalancer().reshape().await?.is_some_and(|it| !it.phase.is_finished())
        {
            return Err(refusal(Reason::DecommissionRefused, PoolError::Reshaping));
        }
        match call {
            PoolCall::Decommission | PoolCall::Cancel => {
                self.decommission(call, parameters).await.map(|()| String::new())
            }
            _ => self.rebalance(call).await,
        }
    }

    pub(super) async fn reshape(&self, mut call: ReshapeCall) -> Result<String, S3Error> {
        if let ReshapeCall::Plan(request) | ReshapeCall::Start(request) = &mut call {
            let stored =
                self.settings.stored().await.map_err(crate::calls::settings::Error::from)?;
            let environment = self.settings.environment().over(stored.as_variables());
            let classes = StorageClasses::of(&environment);
            request.classes = classes.map_err(|error| Error::Reshape(error.one_line()))?;
        }
        Ok((self.admin)(StatusQuery::Reshape(call)).await?)
    }

    async fn mark_lost(&self, bucket: &str, key: &str) -> Result<String, S3Error> {
        let rebalancer = self.store.rebalancer();
        if bucket.is_empty() || key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(
                AdminError::because(Reason::InvalidArgument, "name a bucket and a key").into()
            );
        } else if !self.store.sets().may_rebalance() {
            return Err(AdminError::from(Reason::RebalanceNotStarted).into());
        }
        let versions = rebalancer.mark_lost(bucket, key.as_bytes()).await;
        let versions = versions.map_err(|error| refusal(Reason::RebalanceRefused, error))?;
        Ok(serde_json::json!({ "versions": versions }).to_string())
    }

    async fn decommission(&self, call: PoolCall, parameters: &Parameters) -> Result<(), S3Error> {
        let sets = pools::named(&(self.admin)(StatusQuery::Pools).await?, parameters)?.sets;
        let (rebalancer, pool) = (self.store.rebalancer(), parameters.one("pool"));
        let refused = |error| refusal(Reason::DecommissionRefused, error);
        if call == PoolCall::Cancel {
            rebalancer.cancel_decommission(SetIndex(sets.start)).await.map_err(refused)?;
            tracing::info!(pool, "decommission cancelled");
        } else {
            rebalancer.start_decommission(sets).await.map_err(refused)?;
            tracing::info!(pool, "decommission started");
        }
        Ok(())
    }

    async fn rebalance(&self, call: PoolCall) -> Result<String, S3Error> {
        let rebalancer = self.store.rebalancer();
        if self.store.sets().may_rebalance() {
            self.store.registers().current_assignment().await?;
        }
        let done = match (call, rebalancer.may_have_moved_keys()) {
            (PoolCall::StartRebalance, false) => {
                return Err(AdminError::from(Reason::RebalanceNeedless).into());
            }
            (_, false) => return Err(AdminError::from(Reason::RebalanceNotStarted).into()),
            (PoolCall::StartRebalance, true) => rebalancer.resume().await,
            (PoolCall::StopRebalance, true) => rebalancer.pause().await,
            (_, true) => Ok(()),
        };
        done.map_err(|error| refusal(Reason::RebalanceRefused, error))?;
        Ok((self.admin)(StatusQuery::Rebalance).await?)
    }
}

fn refusal(reason: Reason, error: PoolError) -> S3Error {
    match error {
        PoolError::Store(error) => error.into(),
        refused => AdminError::because(reason, refused).into(),
    }
}
