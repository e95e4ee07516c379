//! Redis: a hash in the `namespace` format, or a list in the `access` format.

use std::sync::Arc;

use async_trait::async_trait;
use basalt_notify::attempt::Outcome;
use basalt_notify::broker::RowChange;
use basalt_notify::broker::config::RedisConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisResult, cmd, pipe};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::connection::{Connection, Driver, Result, TICKET_LIFETIME, tls_config};
use crate::event::Event;

/// The keys are the hash and a sorted set with each field's latest ticket. The arguments are the
/// lifetime of tickets, and then the field, ticket and value of each change. A ticket from the future
/// is from before the clock was set back, and does not count.
const UPDATE: &str = r"
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local oldest = now - ARGV[1]
for at = 2, #ARGV, 3 do
  local field, ticket, value = ARGV[at], tonumber(ARGV[at + 1]), ARGV[at + 2]
  if ticket <= oldest then return redis.error_reply('ERR the update took too long') end
  local latest = tonumber(redis.call('ZSCORE', KEYS[2], field))
  if not latest or latest <= ticket or latest > now then
    redis.call('ZADD', KEYS[2], ARGV[at + 1], field)
    if value == '' then redis.call('HDEL', KEYS[1], field) else redis.call('HSET', KEYS[1], field, value) end
  end
end
redis.call('ZREMRANGEBYSCORE', KEYS[2], '-inf', string.format('%.0f', oldest))
";

pub(crate) struct Redis {
    connection: MultiplexedConnection,
    key: String,
    is_namespace: bool,
    /// Whether the user may run [`UPDATE`]. MinIO needs no such rights.
    has_tickets: bool,
    _driver: Driver,
}

pub(crate) async fn open(config: &RedisConfig, trust: &TrustRoots) -> Result<Redis> {
    let stream = TcpStream::connect((config.address.host.as_str(), config.address.port)).await?;
    stream.set_nodelay(true)?;
    let mut redis = match &config.tls {
        None => log_in(config, stream).await?,
        Some(tls) => {
            let connector = TlsConnector::from(Arc::new(tls_config(tls, trust).await?));
            log_in(
                config,
                connector.connect(config.address.host.clone().try_into()?, stream).await?,
            )
            .await?
        }
    };
    let found: String = cmd("TYPE").arg(&config.key).query_async(&mut redis.connection).await?;
    let needed = if config.is_namespace { "hash" } else { "list" };
    if found != "none" && found != needed {
        return Err(format!(
            "the key {} holds a {found}, and this format needs a {needed}",
            config.key
        )
        .into());
    }
    if config.is_namespace {
        redis.has_tickets = redis.may_use_tickets().await?;
    }
    Ok(redis)
}

async fn log_in(
    config: &RedisConfig,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Redis> {
    let mut login = RedisConnectionInfo::default();
    if let Some(user) = &config.user {
        login = login.set_username(user);
    }
    if let Some(password) = &config.password {
        login = login.set_password(password.reveal());
    }
    let options = AsyncConnectionConfig::default().set_response_timeout(None);
    let (connection, driver) =
        MultiplexedConnection::new_with_config(&login, stream, options).await?;
    Ok(Redis {
        connection,
        key: config.key.clone(),
        is_namespace: config.is_namespace,
        has_tickets: false,
        _driver: Driver::spawn(driver),
    })
}

fn value_of(change: &RowChange) -> Option<String> {
    change.event.as_ref().map(|event| Event::parse(event).records().to_string())
}

impl Redis {
    fn tickets_key(&self) -> String {
        format!("{}:tickets", self.key)
    }

    async fn may_use_tickets(&mut self) -> Result<bool> {
        let tried = async {
            self.time().await?;
            self.update_with_tickets(&[]).await
        };
        match tried.await {
            Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => Ok(false),
            tried => Ok(tried.map(|()| true)?),
        }
    }

    async fn time(&mut self) -> RedisResult<i64> {
        let (seconds, microseconds): (i64, i64) =
            cmd("TIME").query_async(&mut self.connection).await?;
        Ok(seconds * 1_000_000 + microseconds)
    }

    async fn update_with_tickets(&mut self, changes: &[RowChange]) -> RedisResult<()> {
        let mut command = cmd("EVAL");
        command.arg(UPDATE).arg(2).arg(&self.key).arg(self.tickets_key());
        command.arg(TICKET_LIFETIME.as_micros() as u64);
        for change in changes {
            command.arg(&change.key).arg(change.ticket).arg(value_of(change).unwrap_or_default());
        }
        command.exec_async(&mut self.connection).await
    }

    async fn update_directly(&mut self, changes: &[RowChange]) -> RedisResult<()> {
        let mut commands = pipe();
        for change in changes {
            match value_of(change) {
                Some(value) => commands.hset(&self.key, &change.key, value),
                None => commands.hdel(&self.key, &change.key),
            };
        }
        commands.exec_async(&mut self.connection).await
    }
}

#[async_trait(?Send)]
impl Connection for Redis {
    /// Redis checks the user's rights when it queues a command, and discards the transaction when the connection ends.
    async fn check(&mut self) -> Result<()> {
        match cmd("MULTI").exec_async(&mut self.connection).await {
            Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => return Ok(()),
            begun => begun?,
        }
        let mut writes = pipe();
        match self.is_namespace {
            true => writes.hset(&self.key, "", "").hdel(&self.key, ""),
            false => writes.rpush(&self.key, ""),
        };
        Ok(writes.exec_async(&mut self.connection).await?)
    }

    async fn publish(&mut self, documents: &[Bytes], outcomes: &mut [Outcome]) -> Result<()> {
        let entries =
            documents.iter().map(|document| Event::parse(document).access_entry().to_string());
        let entries = Vec::from_iter(entries);
        cmd("RPUSH").arg(&self.key).arg(entries).exec_async(&mut self.connection).await?;
        outcomes.fill(Outcome::Accepted);
        Ok(())
    }

    async fn ticket(&mut self) -> Result<i64> {
        Ok(if self.has_tickets { self.time().await? } else { 0 })
    }

    async fn update(&mut self, changes: &[RowChange], outcomes: &mut [Outcome]) -> Result<()> {
        match self.has_tickets {
            true => self.update_with_tickets(changes).await?,
            false => self.update_directly(changes).await?,
        }
        outcomes.fill(Outcome::Accepted);
        Ok(())
    }
}
