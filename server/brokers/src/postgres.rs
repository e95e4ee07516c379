//! PostgreSQL: a row per object in the `namespace` format, or per event in the `access` format. Keys
//! and events are always parameters, never a part of a statement.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use basalt_notify::broker::RowChange;
use basalt_notify::broker::config::PostgresConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use serde_json::Value;
use tokio::time::Instant;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Config, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::connection::{Connection, Driver, Result, TICKET_LIFETIME, tls_config};
use crate::event::Event;

const NOW_US: &str = "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint";
/// Between two removals of expired tickets.
const CLEANUP_INTERVAL: Duration = Duration::from_mins(1);

pub(crate) struct Postgres {
    client: Client,
    table: String,
    tickets: String,
    cleaned: Instant,
    _driver: Driver,
}

pub(crate) async fn open(config: &PostgresConfig, trust: &TrustRoots) -> Result<Postgres> {
    let quoted = |value: &str| value.replace('\\', "\\\\").replace('\'', "\\'");
    let parameters = config
        .parameters
        .iter()
        .map(|(name, value)| format!("{name}='{}' ", quoted(value.reveal())));
    let mut options: Config = String::from_iter(parameters).parse()?;
    let (client, driver) = match &config.tls {
        None => {
            let (client, connection) = options.ssl_mode(SslMode::Disable).connect(NoTls).await?;
            (client, Driver::spawn(async { drop(connection.await) }))
        }
        Some(tls) => {
            options.ssl_mode(if config.requires_tls { SslMode::Require } else { SslMode::Prefer });
            let (client, connection) =
                options.connect(MakeRustlsConnect::new(tls_config(tls, trust).await?)).await?;
            (client, Driver::spawn(async { drop(connection.await) }))
        }
    };
    // The server would go on waiting for a lock after this side has given the connection up.
    client.batch_execute("SET lock_timeout = '3s'; SET statement_timeout = '9s'").await?;
    let (table, tickets) = (config.table.clone(), config.tickets_table.clone());
    if config.is_namespace {
        require_table(&client, &table, "key, value", "key VARCHAR PRIMARY KEY, value JSONB")
            .await?;
        require_table(
            &client,
            &tickets,
            "key, ticket",
            "key VARCHAR PRIMARY KEY, ticket BIGINT NOT NULL",
        )
        .await?;
    } else {
        let definition = "event_time TIMESTAMP WITH TIME ZONE NOT NULL, event_data JSONB";
        require_table(&client, &table, "event_time, event_data", definition).await?;
    }
    Ok(Postgres { client, table, tickets, cleaned: Instant::now(), _driver: driver })
}

/// A user needs no permission to create a table that exists.
async fn require_table(
    client: &Client,
    table: &str,
    columns: &str,
    definition: &str,
) -> Result<()> {
    let select = format!("SELECT {columns} FROM {table} LIMIT 0");
    match client.batch_execute(&select).await {
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
            let created =
                client.batch_execute(&format!("CREATE TABLE {table} ({definition})")).await;
            // Another node may have been faster.
            Ok(client.batch_execute(&select).await.or(created)?)
        }
        selected => Ok(selected?),
    }
}

/// PostgreSQL cannot store this character, neither in text nor in JSON.
fn without_nul(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

fn storable(value: Value) -> Value {
    match value {
        Value::String(text) => without_nul(&text).into(),
        Value::Array(values) => values.into_iter().map(storable).collect(),
        Value::Object(members) => {
            members.into_iter().map(|(name, value)| (without_nul(&name), storable(value))).collect()
        }
        other => other,
    }
}

#[async_trait(?Send)]
impl Connection for Postgres {
    async fn publish(&mut self, documents: &[Bytes]) -> Result<()> {
        let events = Vec::from_iter(documents.iter().map(|document| Event::parse(document)));
        let times = Vec::from_iter(events.iter().map(Event::time));
        let values =
            Vec::from_iter(events.iter().map(|event| storable(event.records()).to_string()));
        let insert = format!(
            "INSERT INTO {} (event_time, event_data) \
             SELECT coalesce(time::timestamptz, now()), data::jsonb FROM unnest($1, $2) AS new (time, data)",
            self.table
        );
        self.client
            .query_typed(&insert, &[(&times, Type::TEXT_ARRAY), (&values, Type::TEXT_ARRAY)])
            .await?;
        Ok(())
    }

    async fn ticket(&mut self) -> Result<i64> {
        let rows = self.client.query_typed(&format!("SELECT {NOW_US}"), &[]).await?;
        Ok(rows.first().ok_or("the clock cannot be read")?.try_get(0)?)
    }

    /// The rows of the tickets are locked in the order of their keys, so nodes do not deadlock. The
    /// changes are another statement, whose snapshot includes what the previous holder has written.
    async fn update(&mut self, changes: &[&RowChange]) -> Result<()> {
        let (table, tickets, lifetime) = (&self.table, &self.tickets, TICKET_LIFETIME.as_micros());
        let mut changes =
            Vec::from_iter(changes.iter().map(|change| (without_nul(&change.key), *change)));
        changes.sort_by(|a, b| a.0.cmp(&b.0).then(b.1.ticket.cmp(&a.1.ticket)));
        changes.dedup_by(|a, b| a.0 == b.0);
        let (keys, numbers): (Vec<&str>, Vec<i64>) =
            changes.iter().map(|(key, change)| (&key[..], change.ticket)).unzip();

        let transaction = self
            .client
            .build_transaction()
            .isolation_level(tokio_postgres::IsolationLevel::ReadCommitted);
        let transaction = transaction.start().await?;
        // A ticket from the future is from before the clock was set back, and does not count.
        let claim = format!(
            "INSERT INTO {tickets} AS latest (key, ticket) SELECT * FROM unnest($1, $2) \
             ON CONFLICT (key) DO UPDATE SET ticket = excluded.ticket \
             WHERE latest.ticket <= excluded.ticket OR latest.ticket > {NOW_US} \
             RETURNING key, ticket <= {NOW_US} - {lifetime}"
        );
        let claimed = transaction
            .query_typed(&claim, &[(&keys, Type::TEXT_ARRAY), (&numbers, Type::INT8_ARRAY)])
            .await?;
        if claimed.iter().any(|row| row.get(1)) {
            return Err("the update took too long".into());
        }
        let claimed: BTreeSet<&str> = claimed.iter().map(|row| row.get(0)).collect();
        let value = |event: &Bytes| storable(Event::parse(event).records()).to_string();
        let won = changes.iter().filter(|(key, _)| claimed.contains(&key[..]));
        let (keys, values): (Vec<&str>, Vec<Option<String>>) =
            won.map(|(key, change)| (&key[..], change.event.as_ref().map(value))).unzip();
        let apply = format!(
            "WITH new (key, value) AS (SELECT * FROM unnest($1, $2)), \
             deleted AS (DELETE FROM {table} WHERE key = ANY (ARRAY(SELECT key FROM new WHERE value IS NULL))) \
             INSERT INTO {table} (key, value) SELECT key, value::jsonb FROM new WHERE value IS NOT NULL \
             ON CONFLICT (key) DO UPDATE SET value = excluded.value"
        );
        transaction
            .query_typed(&apply, &[(&keys, Type::TEXT_ARRAY), (&values, Type::TEXT_ARRAY)])
            .await?;
        transaction.commit().await?;

        if self.cleaned.elapsed() >= CLEANUP_INTERVAL {
            self.cleaned = Instant::now();
            let expired = format!(
                "SELECT key FROM {tickets} WHERE ticket <= (SELECT {NOW_US} - {lifetime}) FOR UPDATE SKIP LOCKED"
            );
            self.client
                .batch_execute(&format!("DELETE FROM {tickets} WHERE key IN ({expired})"))
                .await?;
        }
        Ok(())
    }
}
