//! The task of one target. It combines the documents that are waiting into one request to the broker,
//! so the batches grow with the load and the latency.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::runtime::ResultSender;
use basalt_notify::attempt::{Attempt, Outcome};
use basalt_notify::broker::RowChange;
use basalt_notify::broker::config::BrokerConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use crate::connection::{self, Connection, Creation, Error, Result, describe};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The documents from which on a request takes no further call.
const BATCH_DOCUMENTS: usize = 1000;

type Reply<T> = ResultSender<std::result::Result<T, String>>;

pub(crate) enum Call {
    Check(Reply<()>),
    Publish(Vec<Bytes>, Reply<Attempt>),
    Ticket(Reply<i64>),
    Update(Vec<RowChange>, Reply<Attempt>),
}

struct Link {
    config: Arc<BrokerConfig>,
    trust: TrustRoots,
    connection: Option<Box<dyn Connection>>,
}

async fn open(
    config: &BrokerConfig,
    trust: &TrustRoots,
    creation: Creation,
) -> Result<Box<dyn Connection>> {
    timeout(CONNECT_TIMEOUT, connection::open(config, trust, creation))
        .await
        .map_err(no_response)?
}

/// Uses a new connection, because an idle one may be dead.
async fn check(config: &BrokerConfig, trust: &TrustRoots, creation: Creation) -> Result<()> {
    timeout(REQUEST_TIMEOUT, open(config, trust, creation).await?.check())
        .await
        .map_err(no_response)?
}

pub(crate) async fn check_without_changes(
    config: &BrokerConfig,
    trust: &TrustRoots,
) -> std::result::Result<(), String> {
    contained(check(config, trust, Creation::Skipped)).await
}

impl Link {
    /// A failure ends the connection. One that the broker has closed meanwhile is replaced at once.
    async fn call<T>(
        &mut self,
        mut call: impl AsyncFnMut(&mut dyn Connection) -> Result<T>,
    ) -> Result<T> {
        loop {
            let is_new = self.connection.is_none();
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => open(&self.config, &self.trust, Creation::Allowed).await?,
            };
            match timeout(REQUEST_TIMEOUT, call(&mut *connection)).await {
                Ok(Ok(result)) => {
                    self.connection = Some(connection);
                    return Ok(result);
                }
                Ok(Err(error)) if is_new => return Err(error),
                Ok(Err(_)) => {}
                Err(elapsed) => {
                    self.connection = Some(connection).filter(|it| it.outlasts_timeout());
                    return Err(no_response(elapsed));
                }
            }
        }
    }

    /// Sends `items`. A second connection begins at the first item that the broker has not answered.
    async fn deliver<T>(
        &mut self,
        items: &[T],
        send: impl AsyncFn(&mut dyn Connection, &[T], &mut [Outcome]) -> Result<()>,
    ) -> Attempt {
        let mut attempt = Attempt::all(items.len(), Outcome::Pending);
        let outcomes = &mut attempt.outcomes;
        let send_rest = async |connection: &mut dyn Connection| {
            let is_open = |it: &Outcome| matches!(it, Outcome::Pending | Outcome::Failed(_));
            let Some(first) = outcomes.iter().position(is_open) else { return Ok(()) };
            outcomes[first..].fill(Outcome::Pending);
            send(connection, &items[first..], &mut outcomes[first..]).await
        };
        attempt.outage = contained(self.call(send_rest)).await.err();
        attempt
    }

    async fn publish(&mut self, calls: Vec<(Vec<Bytes>, Reply<Attempt>)>) {
        let documents = Vec::from_iter(calls.iter().flat_map(|(documents, _)| documents.clone()));
        let mut all = self
            .deliver(&documents, async |to, some, outcomes| to.publish(some, outcomes).await)
            .await;
        let mut outcomes = std::mem::take(&mut all.outcomes).into_iter();
        for (documents, reply) in calls {
            let outcomes = outcomes.by_ref().take(documents.len()).collect();
            drop(reply.send(Ok(Attempt { outcomes, ..all.clone() })));
        }
    }
}

/// A panic in a library fails only this call.
async fn contained<T>(call: impl Future<Output = Result<T>>) -> std::result::Result<T, String> {
    let result = AssertUnwindSafe(call).catch_unwind().await;
    let result = result.unwrap_or_else(|_| Err("the client library has failed".into()));
    result.map_err(|error| describe(&*error))
}

fn no_response(_: tokio::time::error::Elapsed) -> Error {
    "no response in time".into()
}

/// Each core waits for its calls, which limits the channel. It may also have stopped waiting.
pub(crate) async fn serve(
    config: Arc<BrokerConfig>,
    trust: TrustRoots,
    mut calls: UnboundedReceiver<Call>,
) {
    let mut link = Link { config, trust, connection: None };
    while let Some(first) = calls.recv().await {
        let (mut next, mut publishing, mut count) = (Some(first), Vec::new(), 0);
        while let Some(call) = next {
            match call {
                Call::Check(reply) => {
                    let (config, trust) = (Arc::clone(&link.config), link.trust.clone());
                    tokio::task::spawn_local(async move {
                        drop(
                            reply.send(contained(check(&config, &trust, Creation::Allowed)).await),
                        );
                    });
                }
                Call::Publish(documents, reply) => {
                    count += documents.len();
                    publishing.push((documents, reply));
                }
                Call::Ticket(reply) => {
                    drop(reply.send(contained(link.call(async |to| to.ticket().await)).await));
                }
                Call::Update(changes, reply) => {
                    let attempt = link.deliver(&changes, async |to, some, outcomes| {
                        to.update(some, outcomes).await
                    });
                    drop(reply.send(Ok(attempt.await)));
                }
            }
            next = if count < BATCH_DOCUMENTS { calls.try_recv().ok() } else { None };
        }
        if !publishing.is_empty() {
            link.publish(publishing).await;
        }
    }
}
