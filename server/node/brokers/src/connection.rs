//! What the clients of all brokers have in common.

use std::time::Duration;

use async_trait::async_trait;
use basalt_notify::attempt::Outcome;
use basalt_notify::broker::RowChange;
use basalt_notify::broker::config::{BrokerConfig, Tls};
use basalt_transport::certificates::{ClientCertificate, TrustRoots};
use bytes::Bytes;
use rustls::ClientConfig;
use tokio::task::JoinHandle;

use crate::{amqp, kafka, mqtt, nats, postgres, redis};

/// A database refuses older tickets, so it needs to remember only the later ones.
pub(crate) const TICKET_LIFETIME: Duration = Duration::from_mins(10);
const CAUSE_CHARACTERS_MAX: usize = 400;

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Whether opening a connection may create the table, exchange or topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creation {
    Allowed,
    Skipped,
}

/// A call sets the outcome of each item when the broker answers for it, and those outcomes also hold
/// after an error. The connection is not used after an error.
#[async_trait(?Send)]
pub(crate) trait Connection {
    async fn publish(&mut self, documents: &[Bytes], outcomes: &mut [Outcome]) -> Result<()>;

    /// Finds the mistakes in the settings that opening the connection does not show.
    async fn check(&mut self) -> Result<()> {
        Ok(())
    }

    /// Whether the next call may use the connection after one that took too long.
    fn outlasts_timeout(&self) -> bool {
        false
    }

    async fn ticket(&mut self) -> Result<i64> {
        unreachable!("only databases have the namespace format")
    }

    /// The changes have different keys, and are sorted by them.
    async fn update(&mut self, _changes: &[RowChange], _outcomes: &mut [Outcome]) -> Result<()> {
        unreachable!("only databases have the namespace format")
    }
}

/// Connects, logs in, and finds or creates the destination.
pub(crate) async fn open(
    config: &BrokerConfig,
    trust: &TrustRoots,
    creation: Creation,
) -> Result<Box<dyn Connection>> {
    Ok(match config {
        BrokerConfig::Amqp(config) => Box::new(amqp::open(config, trust, creation).await?),
        BrokerConfig::Kafka(config) => Box::new(kafka::open(config, trust, creation).await?),
        BrokerConfig::Mqtt(config) => Box::new(mqtt::open(config, trust).await?),
        BrokerConfig::Nats(config) => Box::new(nats::open(config, trust).await?),
        BrokerConfig::Postgres(config) => Box::new(postgres::open(config, trust, creation).await?),
        BrokerConfig::Redis(config) => Box::new(redis::open(config, trust).await?),
    })
}

/// Reads the certificates on another thread, so that a hung file system delays no other target.
pub(crate) async fn tls_config(tls: &Tls, trust: &TrustRoots) -> Result<ClientConfig> {
    let (tls, mut trust) = (tls.clone(), trust.clone());
    let load = move || {
        if let Some(ca) = &tls.ca {
            trust = trust.with_ca(ca)?;
        }
        if let Some((certificate, key)) = &tls.client {
            trust = trust.with_client(ClientCertificate::of_files(certificate, key)?);
        }
        match &tls.ca {
            Some(_) if tls.skips_host_name => trust.client_config_for_any_name(),
            _ => trust.client_config(tls.skips_verification),
        }
    };
    Ok(tokio::task::spawn_blocking(load).await??)
}

/// The task that drives a connection. It ends when this is dropped.
pub(crate) struct Driver(JoinHandle<()>);

impl Driver {
    pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) -> Self {
        Self(tokio::task::spawn_local(task))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The error with those of its sources that it does not repeat, on one line.
pub(crate) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = String::new();
    for cause in std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string)
    {
        if !text.contains(&cause) {
            text = if text.is_empty() { cause } else { format!("{text}: {cause}") };
        }
    }
    Vec::from_iter(text.split_whitespace()).join(" ").chars().take(CAUSE_CHARACTERS_MAX).collect()
}
