//! NATS. With JetStream, the stream acknowledges each message. Without it, the echo of a later
//! message on the same connection shows that the server has processed the messages. For a user who
//! may not use an inbox, the refusal of the first echo shows that, and later messages count once sent.

use std::path::Path;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_nats::jetstream::context::PublishError;
use async_nats::jetstream::{self, ErrorCode};
use async_nats::{Client, ConnectOptions, Event, RequestErrorKind};
use async_trait::async_trait;
use basalt_encoding::text_encoding;
use basalt_notify::attempt::Outcome;
use basalt_notify::broker::config::NatsConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::connection::{Connection, Result, describe, tls_config};

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const SERVER_ERRORS_MAX: usize = 16;

pub(crate) struct Nats {
    client: Client,
    jetstream: Option<jetstream::Context>,
    subject: String,
    /// The server reports a denied message only apart from any reply.
    server_errors: mpsc::Receiver<String>,
    has_inbox: bool,
}

async fn read(file: &Path) -> Result<String> {
    let path = file.to_owned();
    let text = tokio::task::spawn_blocking(move || text_encoding::read_secret(&path)).await?;
    Ok(text.map_err(|error| format!("{}: {error}", file.display()))?)
}

pub(crate) async fn open(config: &NatsConfig, trust: &TrustRoots) -> Result<Nats> {
    let (report, server_errors) = mpsc::channel(SERVER_ERRORS_MAX);
    let mut options = ConnectOptions::new()
        .name("basalt")
        .max_reconnects(1)
        .request_timeout(Some(REPLY_TIMEOUT))
        .require_tls(config.requires_tls)
        .tls_client_config(tls_config(&config.tls, trust).await?)
        .event_callback(move |event| {
            if let Event::ServerError(error) = event {
                // The first errors are enough to fail a delivery.
                let _ = report.try_send(error.to_string());
            }
            std::future::ready(())
        });
    if config.is_tls_first {
        options = options.tls_first();
    } else if !config.requires_tls {
        options = options.tls_optional();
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
    Ok(Nats { client, jetstream, subject: config.subject.clone(), server_errors, has_inbox: true })
}

fn is_too_large(error: &PublishError) -> bool {
    let cause =
        std::error::Error::source(error).and_then(|it| it.downcast_ref::<jetstream::Error>());
    cause.is_some_and(|cause| cause.error_code() == ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
}

impl Nats {
    async fn take_server_errors(&mut self) -> Vec<String> {
        // An error precedes the reply, and its callback is the task that is waiting to run.
        tokio::task::yield_now().await;
        std::iter::from_fn(|| self.server_errors.try_recv().ok()).collect()
    }

    async fn store(
        &self,
        jetstream: &jetstream::Context,
        messages: Vec<(&Bytes, &mut Outcome)>,
    ) -> Result<()> {
        let mut sent = Vec::new();
        for (document, outcome) in messages {
            sent.push((jetstream.publish(self.subject.clone(), document.clone()).await?, outcome));
        }
        for (acknowledgement, outcome) in sent {
            *outcome = match acknowledgement.await {
                Ok(_) => Outcome::Accepted,
                Err(error) if is_too_large(&error) => Outcome::Rejected(describe(&error)),
                Err(error) => {
                    let subject = &self.subject;
                    return Err(format!(
                        "JetStream has not stored a message for {subject}: {error}"
                    )
                    .into());
                }
            };
        }
        Ok(())
    }

    async fn send(&mut self, messages: Vec<(&Bytes, &mut Outcome)>) -> Result<()> {
        let client = self.client.clone();
        let connects = || client.statistics().connects.load(Relaxed);
        let before = connects();
        for (document, _) in &messages {
            client.publish(self.subject.clone(), (*document).clone()).await?;
        }
        match self.has_inbox {
            true => self.await_echo().await?,
            false => client.flush().await?,
        }
        if let Some(error) =
            self.take_server_errors().await.into_iter().find(|it| !is_about_inbox(it))
        {
            return Err(error.into());
        }
        if connects() != before {
            return Err("the connection was interrupted".into());
        }
        messages.into_iter().for_each(|(_, outcome)| *outcome = Outcome::Accepted);
        Ok(())
    }

    async fn await_echo(&mut self) -> Result<()> {
        let inbox = self.client.new_inbox();
        let mut echo = self.client.subscribe(inbox.clone()).await?;
        self.client.publish(inbox, Bytes::new()).await?;
        let (echo, error) = (pin!(echo.next()), pin!(self.server_errors.recv()));
        match tokio::time::timeout(REPLY_TIMEOUT, select(echo, error)).await {
            Ok(Either::Left((Some(_), _))) => {}
            Ok(Either::Right((Some(error), _))) if is_about_inbox(&error) => self.has_inbox = false,
            Ok(Either::Right((Some(error), _))) => return Err(error.into()),
            Ok(_) => return Err("the connection was interrupted".into()),
            Err(_) => return Err("no response in time".into()),
        }
        Ok(())
    }
}

fn is_about_inbox(server_error: &str) -> bool {
    server_error.to_lowercase().contains("\"_inbox.")
}

#[async_trait(?Send)]
impl Connection for Nats {
    async fn publish(&mut self, documents: &[Bytes], outcomes: &mut [Outcome]) -> Result<()> {
        let (limit, mut messages) = (self.client.max_payload(), Vec::new());
        for (document, outcome) in documents.iter().zip(outcomes) {
            match document.len() {
                bytes if bytes <= limit => messages.push((document, outcome)),
                bytes => {
                    *outcome = Outcome::Rejected(format!(
                        "it has {bytes} bytes, and the server's max_payload is {limit}"
                    ));
                }
            }
        }
        let Some(jetstream) = &self.jetstream else { return self.send(messages).await };
        let stored = self.store(jetstream, messages).await;
        self.take_server_errors().await.pop().map_or(stored, |error| Err(error.into()))
    }

    /// A user who may publish need not be allowed to list streams, so only a definite answer counts.
    async fn check(&mut self) -> Result<()> {
        if self.jetstream.is_none() {
            return Ok(());
        }
        let query = json!({ "subject": self.subject }).to_string();
        let request = self.client.request("$JS.API.STREAM.NAMES", query.into());
        let reply = tokio::time::timeout(STREAM_QUERY_TIMEOUT, request).await;
        self.take_server_errors().await;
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
