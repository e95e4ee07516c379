//! Redis: a hash in the `namespace` format, or a list in the `access` format.

use std::sync::Arc;

use async_trait::async_trait;
use basalt_notify::broker::RowChange;
use basalt_notify::broker::config::RedisConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisConnectionInfo, cmd};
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
        redis.update(&[]).await?;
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
    Ok(Redis { connection, key: config.key.clone(), _driver: Driver::spawn(driver) })
}

#[async_trait(?Send)]
impl Connection for Redis {
    async fn publish(&mut self, documents: &[Bytes]) -> Result<()> {
        let entries =
            documents.iter().map(|document| Event::parse(document).access_entry().to_string());
        Ok(cmd("RPUSH")
            .arg(&self.key)
            .arg(Vec::from_iter(entries))
            .exec_async(&mut self.connection)
            .await?)
    }

    async fn ticket(&mut self) -> Result<i64> {
        let (seconds, microseconds): (i64, i64) =
            cmd("TIME").query_async(&mut self.connection).await?;
        Ok(seconds * 1_000_000 + microseconds)
    }

    async fn update(&mut self, changes: &[&RowChange]) -> Result<()> {
        let mut command = cmd("EVAL");
        command.arg(UPDATE).arg(2).arg(&self.key).arg(format!("{}:tickets", self.key));
        command.arg(TICKET_LIFETIME.as_micros() as u64);
        for RowChange { key, event, ticket } in changes {
            let value = event.as_ref().map(|event| Event::parse(event).records().to_string());
            command.arg(key).arg(ticket).arg(value.unwrap_or_default());
        }
        Ok(command.exec_async(&mut self.connection).await?)
    }
}
