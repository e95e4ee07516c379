//! Serves health and metrics under the reserved name `minio`. Health is public. Metrics require a
//! token unless the operator makes them public.

mod version_3;

use std::rc::Rc;

use basalt_cluster::health::{Health, HealthResponse};
use basalt_encoding::date;
use basalt_engine::seam::Clock;
use basalt_s3::auth::{Arrival, Authorizer};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::request::HEALTH_BUCKET;
use basalt_s3::protocol::response::{self, S3Response};
use futures_util::future::LocalBoxFuture;
use http::header::{CONTENT_TYPE, DATE, HeaderName};
use http::{HeaderMap, Method, StatusCode, Uri};

use crate::metrics::MetricsPage;
use crate::status::NodeQueries;
use version_3::Groups;

/// A health or metrics request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MonitoringRequest<'a> {
    Health(Health),
    Metrics(MetricsPage),
    Groups(Groups<'a>),
}

impl<'a> MonitoringRequest<'a> {
    pub fn of(method: &Method, uri: &'a Uri) -> Option<Self> {
        let below_root = uri.path().strip_prefix('/')?;
        let question = below_root.strip_prefix(HEALTH_BUCKET)?;
        if method != Method::GET && method != Method::HEAD {
            return None;
        }
        let has_maintenance = || {
            let mut pairs = uri.query().unwrap_or_default().split('&');
            pairs.any(|pair| pair == "maintenance=true")
        };
        Some(match question {
            "/health/live" => Self::Health(Health::Live),
            "/health/ready" => Self::Health(Health::Ready),
            "/health/cluster" if has_maintenance() => Self::Health(Health::ClusterWithoutNode),
            "/health/cluster" => Self::Health(Health::Cluster),
            "/health/cluster/read" => Self::Health(Health::ClusterRead),
            // `/prometheus/metrics` is the path from before the metrics pages had versions.
            "/v2/metrics/cluster" | "/prometheus/metrics" => Self::Metrics(MetricsPage::Cluster),
            "/v2/metrics/node" => Self::Metrics(MetricsPage::Node),
            "/v2/metrics/bucket" => Self::Metrics(MetricsPage::Bucket),
            "/v2/metrics/resource" => Self::Metrics(MetricsPage::Resource),
            other => Self::Groups(Groups::of(other.strip_prefix("/metrics/v3")?)?),
        })
    }
}

/// The health and metrics endpoints.
pub struct Monitoring {
    pub auth: Rc<Authorizer>,
    pub health: Box<dyn Fn(Health) -> LocalBoxFuture<'static, HealthResponse>>,
    pub metrics: Metrics,
    pub admin: NodeQueries,
}

impl Monitoring {
    pub fn serve<'a>(
        &'a self,
        question: MonitoringRequest<'a>,
        headers: &'a HeaderMap,
        arrival: Arrival,
    ) -> LocalBoxFuture<'a, Result<S3Response, S3Error>> {
        Box::pin(async move {
            if !matches!(question, MonitoringRequest::Health(_)) && !self.metrics.are_public {
                self.auth.check_bearer(headers, arrival).await?;
            }
            let mut answer = response::text(match question {
                MonitoringRequest::Health(health) => return Ok(self.health(health).await),
                MonitoringRequest::Metrics(page) => (self.metrics.page)(page).await,
                MonitoringRequest::Groups(groups) => self.metrics_of(groups).await?,
            });
            response::set(&mut answer, CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8");
            Ok(answer)
        })
    }

    async fn health(&self, health: Health) -> S3Response {
        let report = (self.health)(health).await;
        let mut answer = response::empty(match (report.is_good, health) {
            (true, _) => StatusCode::OK,
            (false, Health::ClusterWithoutNode) => StatusCode::PRECONDITION_FAILED,
            (false, _) => StatusCode::SERVICE_UNAVAILABLE,
        });
        response::set(&mut answer, CONTENT_TYPE, "text/plain");
        // A probe sees the machine's own clock, even if the node does not follow it.
        response::set(&mut answer, DATE, &date::http(self.auth.store.runtime().times().system.0));
        for (name, value) in report.headers {
            response::set(&mut answer, HeaderName::from_static(name), &value);
        }
        answer
    }
}

/// Access rule and source of the metrics pages.
pub struct Metrics {
    /// If false, a request needs the bearer token of a user who may read metrics.
    pub are_public: bool,
    /// Gathers one page, as Prometheus reads it.
    pub page: Box<dyn Fn(MetricsPage) -> LocalBoxFuture<'static, String>>,
}
