//! The task of one target. It combines the calls that are waiting into one request to the broker, so
//! the batches grow with the load and the latency.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::runtime::ResultSender;
use basalt_notify::broker::RowChange;
use basalt_notify::broker::config::BrokerConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use crate::connection::{self, Connection, Error, Result, describe};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The documents from which on a request takes no further call.
const BATCH_DOCUMENTS: usize = 1000;

type Reply<T> = ResultSender<std::result::Result<T, String>>;

pub(crate) enum Call {
    Check(Reply<()>),
    Publish(Vec<Bytes>, Reply<()>),
    Ticket(Reply<i64>),
    Update(Vec<RowChange>, Reply<()>),
}

#[derive(Default)]
struct Batch {
    checks: Vec<Reply<()>>,
    documents: Vec<Bytes>,
    /// Of each key, the change with the latest ticket.
    changes: BTreeMap<String, RowChange>,
    replies: Vec<Reply<()>>,
    tickets: Vec<Reply<i64>>,
}

impl Batch {
    fn add(&mut self, call: Call) {
        match call {
            Call::Check(reply) => self.checks.push(reply),
            Call::Publish(documents, reply) => {
                self.documents.extend(documents);
                self.replies.push(reply);
            }
            Call::Ticket(reply) => self.tickets.push(reply),
            Call::Update(changes, reply) => {
                for change in changes {
                    if self.changes.get(&change.key).is_none_or(|kept| kept.ticket <= change.ticket)
                    {
                        self.changes.insert(change.key.clone(), change);
                    }
                }
                self.replies.push(reply);
            }
        }
    }

    /// Returns a ticket if one was asked for.
    async fn send(&self, connection: &mut dyn Connection) -> Result<i64> {
        if !self.documents.is_empty() {
            connection.publish(&self.documents).await?;
        }
        if !self.changes.is_empty() {
            connection.update(&Vec::from_iter(self.changes.values())).await?;
        }
        if self.tickets.is_empty() { Ok(0) } else { connection.ticket().await }
    }
}

struct Link {
    config: Arc<BrokerConfig>,
    trust: TrustRoots,
    connection: Option<Box<dyn Connection>>,
}

impl Link {
    async fn open(&self) -> Result<Box<dyn Connection>> {
        let opened = timeout(CONNECT_TIMEOUT, connection::open(&self.config, &self.trust)).await;
        opened.map_err(no_response)?
    }

    /// Uses a new connection, because an idle one may be dead.
    async fn check(&self) -> Result<()> {
        timeout(REQUEST_TIMEOUT, self.open().await?.check()).await.map_err(no_response)?
    }

    /// A failure ends the connection. One that the broker has closed meanwhile is replaced at once.
    async fn send(&mut self, batch: &Batch) -> Result<i64> {
        loop {
            let is_new = self.connection.is_none();
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => self.open().await?,
            };
            match timeout(REQUEST_TIMEOUT, batch.send(&mut *connection)).await {
                Ok(Ok(ticket)) => {
                    self.connection = Some(connection);
                    return Ok(ticket);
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

pub(crate) async fn serve(
    config: Arc<BrokerConfig>,
    trust: TrustRoots,
    mut calls: UnboundedReceiver<Call>,
) {
    let mut link = Link { config, trust, connection: None };
    while let Some(first) = calls.recv().await {
        let mut batch = Batch::default();
        batch.add(first);
        while batch.documents.len() + batch.changes.len() < BATCH_DOCUMENTS
            && let Ok(call) = calls.try_recv()
        {
            batch.add(call);
        }
        if !batch.checks.is_empty() {
            let result = contained(link.check()).await;
            batch.checks.drain(..).for_each(|reply| drop(reply.send(result.clone())));
        }
        if batch.replies.is_empty() && batch.tickets.is_empty() {
            continue;
        }
        let result = contained(link.send(&batch)).await;
        // A core may have stopped waiting.
        batch.tickets.into_iter().for_each(|reply| drop(reply.send(result.clone())));
        batch.replies.into_iter().for_each(|reply| drop(reply.send(result.clone().map(drop))));
    }
}
