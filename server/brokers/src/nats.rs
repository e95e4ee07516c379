//! NATS. With JetStream, the stream acknowledges each message. Without it, the echo of a later
//! message on the same connection shows that the server has processed the messages.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_nats::{Client, ConnectOptions, Event, RequestErrorKind, jetstream};
use async_trait::async_trait;
use basalt_notify::broker::config::NatsConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use crate::connection::{Connection, Result, tls_config};

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Nats {
    client: Client,
    jetstream: Option<jetstream::Context>,
    subject: String,
    /// The server reports a denied message only apart from any reply.
    server_error: Arc<Mutex<Option<String>>>,
}

async fn read(file: &Path) -> Result<String> {
    let path = file.to_owned();
    let text = tokio::task::spawn_blocking(move || std::fs::read_to_string(path)).await?;
    Ok(text.map_err(|error| format!("{}: {error}", file.display()))?)
}

pub(crate) async fn open(config: &NatsConfig, trust: &TrustRoots) -> Result<Nats> {
    let server_error = Arc::new(Mutex::new(None));
    let reported = Arc::clone(&server_error);
    let mut options = ConnectOptions::new()
        .name("basalt")
        .max_reconnects(1)
        .request_timeout(Some(REPLY_TIMEOUT))
        .require_tls(config.requires_tls)
        .tls_client_config(tls_config(&config.tls, trust).await?)
        .event_callback(move |event| {
            if let Event::ServerError(error) = event {
                *reported.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
            }
            std::future::ready(())
        });
    if config.is_tls_first {
        options = options.tls_first();
    }
    if let Some((user, password)) = &config.login {
        options = options.user_and_password(user.clone(), password.reveal().to_owned());
    }
    if let Some(token) = &config.token {
        options = options.token(token.reveal().to_owned());
    }
    if let Some(file) = &config.credentials_file {
        options = options.credentials(&read(file).await?)?;
    }
    if let Some(file) = &config.seed_file {
        let text = read(file).await?;
        let seed = text.lines().map(str::trim).find(|line| line.starts_with("SU"));
        options =
            options.nkey(seed.ok_or(format!("{} has no user's seed", file.display()))?.to_owned());
    }
    let client = options.connect(config.address.to_string()).await?;
    let jetstream = config.uses_jetstream.then(|| jetstream::new(client.clone()));
    Ok(Nats { client, jetstream, subject: config.subject.clone(), server_error })
}

impl Nats {
    async fn take_server_error(&self) -> Option<String> {
        // An error precedes the reply, and its callback is the task that is waiting to run.
        tokio::task::yield_now().await;
        self.server_error.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    async fn store(&self, jetstream: &jetstream::Context, documents: &[Bytes]) -> Result<()> {
        let mut acknowledgements = Vec::new();
        for document in documents {
            acknowledgements.push(
                jetstream.publish(self.subject.clone(), document.clone()).await?.into_future(),
            );
        }
        let stored = try_join_all(acknowledgements).await;
        Ok(stored.map(drop).map_err(|error| {
            format!("JetStream has not stored a message for {}: {error}", self.subject)
        })?)
    }

    async fn send(&self, documents: &[Bytes]) -> Result<()> {
        let connects = || self.client.statistics().connects.load(Relaxed);
        let before = connects();
        let inbox = self.client.new_inbox();
        let mut echo = self.client.subscribe(inbox.clone()).await?;
        for document in documents {
            self.client.publish(self.subject.clone(), document.clone()).await?;
        }
        self.client.publish(inbox, Bytes::new()).await?;
        let echo = tokio::time::timeout(REPLY_TIMEOUT, echo.next()).await;
        match echo {
            Ok(Some(_)) if connects() == before => Ok(()),
            Ok(_) => Err("the connection was interrupted".into()),
            Err(_) => Err("no response in time".into()),
        }
    }
}

#[async_trait(?Send)]
impl Connection for Nats {
    async fn publish(&mut self, documents: &[Bytes]) -> Result<()> {
        let sent = match &self.jetstream {
            Some(jetstream) => self.store(jetstream, documents).await,
            None => self.send(documents).await,
        };
        self.take_server_error().await.map_or(sent, |error| Err(error.into()))
    }

    /// A user who may publish need not be allowed to list streams, so only a definite answer counts.
    async fn check(&mut self) -> Result<()> {
        if self.jetstream.is_none() {
            return Ok(());
        }
        let query = json!({ "subject": self.subject }).to_string();
        let request = self.client.request("$JS.API.STREAM.NAMES", query.into());
        let reply = tokio::time::timeout(STREAM_QUERY_TIMEOUT, request).await;
        self.take_server_error().await;
        let streams = |reply: &[u8]| serde_json::from_slice::<Value>(reply).ok()?["total"].as_u64();
        match reply {
            Ok(Ok(reply)) if streams(&reply.payload) == Some(0) => {
                Err(format!("no JetStream stream takes the subject {}", self.subject).into())
            }
            Ok(Err(error)) if error.kind() == RequestErrorKind::NoResponders => {
                Err("JetStream is not enabled".into())
            }
            _ => Ok(()),
        }
    }
}
