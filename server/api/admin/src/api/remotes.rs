//! Admin calls that configure remote stores: tiers and replication targets.

use basalt_iam::identity::Tier;
use basalt_jobs::Jobs;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::response::{self, S3Response, S3ResponseBody};
use basalt_s3::protocol::target::Query;
use basalt_services::tiers::refusal;
use http::StatusCode;
use serde_json::{Value, json};

use super::AdminApi;
use crate::calls::{targets, tiers};

impl AdminApi {
    pub(super) async fn manage_tiers(
        &self,
        call: tiers::Call<'_>,
        query: &Query,
        body: &[u8],
    ) -> Result<S3Response, S3Error> {
        match call {
            tiers::Call::List => {
                let all = self.identities.list::<Tier>().await?;
                let listed: Value =
                    all.iter().map(|(name, tier)| tiers::describe_tier(name, tier)).collect();
                return Ok(response::json(listed.to_string()));
            }
            tiers::Call::Usage => {
                let (all, usage) = (
                    self.identities.list::<Tier>().await?,
                    self.store.tiering().tier_usage().await?,
                );
                let of = |name: &String| usage.get(name).copied().unwrap_or_default();
                let listed: Value = all
                    .iter()
                    .map(|(name, tier)| tiers::describe_tier_usage(name, tier, of(name)))
                    .collect();
                return Ok(response::json(listed.to_string()));
            }
            tiers::Call::Add => self.tiers.add_tier(tiers::parse(body)?).await?,
            tiers::Call::Update(name) => {
                self.tiers.update_tier(name, tiers::parse_credentials(body)?).await?
            }
            tiers::Call::Check(name) => {
                self.tiers.check_tier(&self.tiers.tier(name).await?).await.map_err(refusal)?
            }
            tiers::Call::Remove(name) => {
                self.tiers.remove_tier(name, query.get("force") == Some("true")).await?
            }
        }
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn manage_targets(
        &self,
        call: targets::Call,
        query: &Query,
        body: &[u8],
    ) -> Result<S3Response, S3Error> {
        let named = query.filled("bucket");
        let bucket = async || self.store.buckets().get(named.unwrap_or_default()).await;
        match call {
            targets::Call::Set => {
                let is_update = query.get("update") == Some("true");
                let arn = self
                    .replicator
                    .set_target(&bucket().await?, targets::parse(body)?, is_update)
                    .await?;
                Ok(response::json(json!(arn).to_string()))
            }
            targets::Call::List => {
                let buckets = match named {
                    Some(_) => vec![bucket().await?],
                    None => self.store.buckets().list().await?,
                };
                let is_meant = query.filled("type").is_none_or(|kind| kind == "replication");
                let listed =
                    self.replicator.tell_targets(if is_meant { &buckets } else { &[] }).await?;
                Ok(response::json(json!(listed).to_string()))
            }
            targets::Call::Backlog => {
                if query.get("verbose") == Some("true") {
                    return Err(S3Error::not_implemented(
                        "Listing replicated versions (--verbose)",
                    ));
                }
                let (prefix, arn) = (query.get("prefix").unwrap_or_default(), query.filled("arn"));
                let lines = self.replicator.list_backlog(bucket().await?, prefix, arn).await?;
                Ok(response::json("").map(|_| S3ResponseBody::endless(lines)))
            }
            targets::Call::Remove => {
                self.replicator
                    .remove_target(&bucket().await?, query.get("arn").unwrap_or_default())
                    .await?;
                Ok(response::empty(StatusCode::NO_CONTENT))
            }
        }
    }
}
