//! The targets that are message brokers or databases, as a core sees them. `basalt-brokers` has
//! their clients.

pub mod config;
mod namespace;

use std::rc::Rc;
use std::sync::Arc;

use basalt_store::Store;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::attempt::Attempt;
use config::BrokerConfig;

/// The error is a cause, without secrets.
pub type BrokerCall<T> = LocalBoxFuture<'static, Result<T, String>>;

/// One target's connection. A document is accepted only after the broker's acknowledgement, and
/// every call has a time-out.
pub trait BrokerClient {
    /// Connects, logs in and finds the topic, exchange, stream or table.
    fn check(&self) -> BrokerCall<()>;

    /// Appends events or audit entries. Those of one key arrive in their order.
    fn publish(&self, documents: Vec<Bytes>) -> BrokerCall<Attempt>;

    /// Reads the database's clock, in microseconds.
    fn ticket(&self) -> BrokerCall<i64>;

    /// Changes each row, unless a change with a later ticket has come first. The keys differ.
    fn update(&self, changes: Vec<RowChange>) -> BrokerCall<Attempt>;
}

/// A change of one object's entry in the `namespace` format.
#[derive(Clone, Debug)]
pub struct RowChange {
    /// `BUCKET/KEY`.
    pub key: String,
    /// `None` deletes the row.
    pub event: Option<Bytes>,
    pub ticket: i64,
}

/// Opens the client of a target, by its name. It connects at its first call.
pub type OpenBroker = Rc<dyn Fn(&str, &Arc<BrokerConfig>) -> Rc<dyn BrokerClient>>;

#[derive(Clone)]
pub struct Brokers {
    pub open: OpenBroker,
    pub store: Store,
}

/// A target's client on one core.
#[derive(Clone)]
pub(crate) struct Broker {
    pub config: Arc<BrokerConfig>,
    pub client: Rc<dyn BrokerClient>,
    store: Store,
}

impl Brokers {
    pub(crate) fn broker(&self, name: &str, config: &Arc<BrokerConfig>) -> Broker {
        Broker {
            config: Arc::clone(config),
            client: (self.open)(name, config),
            store: self.store.clone(),
        }
    }
}

impl Broker {
    /// Whether this node can use the broker. A check creates a missing table, topic or exchange, so an inactive copy
    /// of a deployment does not run one.
    pub(crate) async fn check(&self) -> Result<(), String> {
        match self.store.sets().is_copy() {
            true => Err(basalt_store::Error::InactiveCopy.to_string()),
            false => self.client.check().await,
        }
    }

    pub(crate) async fn deliver(&self, documents: &[Bytes]) -> Attempt {
        let attempt = match self.config.is_namespace() {
            true => namespace::update(&self.store, &*self.client, documents).await,
            false => self.client.publish(documents.to_vec()).await,
        };
        attempt.unwrap_or_else(|cause| Attempt::unavailable(documents.len(), cause))
    }
}
