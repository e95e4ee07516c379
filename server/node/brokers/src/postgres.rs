//! PostgreSQL: a row per object in the `namespace` format, or per event in the `access` format. Keys
//! and events are always parameters, never a part of a statement.
//!
//! Invariant: no setting outlives a transaction, because a pool may hand the session to another client.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use async_trait::async_trait;
use basalt_encoding::text_encoding;
use basalt_notify::attempt::Outcome;
use basalt_notify::broker::RowChange;
use basalt_notify::broker::config::PostgresConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use serde_json::Value;
use tokio::time::Instant;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Config, IsolationLevel, NoTls, Transaction};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::connection::{
    Connection, Creation, Driver, Error, Result, TICKET_LIFETIME, describe, tls_config,
};
use crate::event::Event;

const NOW_US: &str = "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint";
/// Between two removals of expired tickets.
const CLEANUP_INTERVAL: Duration = Duration::from_mins(1);
/// The server would go on waiting for a lock after this side has given the connection up.
const TIMEOUTS: [(&str, &str); 2] = [("lock_timeout", "3s"), ("statement_timeout", "9s")];
/// The classes of errors that a row's contents cause: bad data, a constraint, a limit, or a trigger's exception.
const REJECTIONS: [&str; 5] = ["22", "23", "44", "54", "P0"];

/// The columns that Basalt uses, the definition of a new table, and the privileges that a delivery needs.
struct Shape(&'static str, &'static str, &'static [&'static str]);

const OBJECTS: Shape = Shape("key, value", "key VARCHAR PRIMARY KEY, value JSONB", &["INSERT"]);
const TICKETS: Shape = Shape(
    "key, ticket",
    "key VARCHAR PRIMARY KEY, ticket BIGINT NOT NULL",
    &["INSERT", "UPDATE", "DELETE"],
);
const EVENTS: Shape = Shape(
    "event_time, event_data",
    "event_time TIMESTAMP WITH TIME ZONE NOT NULL, event_data JSONB",
    &["INSERT"],
);

pub(crate) struct Postgres {
    client: Client,
    /// The names and values for each transaction.
    settings: (Vec<String>, Vec<String>),
    table: String,
    /// `None` if the user can neither use nor create that table. MinIO needs no such rights.
    tickets: Option<String>,
    cleaned: Instant,
    _driver: Driver,
}

pub(crate) async fn open(
    config: &PostgresConfig,
    trust: &TrustRoots,
    creation: Creation,
) -> Result<Postgres> {
    let (client, driver) = connect(config, trust).await?;
    let own = config.settings.iter().map(|(name, value)| (name.clone(), value.reveal().to_owned()));
    let settings = TIMEOUTS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let (settings, table) = (settings.into_iter().chain(own).unzip(), config.table.clone());
    let mut this = Postgres {
        client,
        settings,
        table,
        tickets: None,
        cleaned: Instant::now(),
        _driver: driver,
    };
    let shape = if config.is_namespace { OBJECTS } else { EVENTS };
    if !this.prepare_table(&config.table, &shape, creation).await? {
        return Err(format!("the user may not insert into the table {}", config.table).into());
    }
    if let Some(tickets) = &config.tickets_table {
        this.tickets = match this.prepare_table(tickets, &TICKETS, creation).await {
            Err(error) if code_of(&error) == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => None,
            is_usable => is_usable?.then(|| tickets.clone()),
        };
    }
    Ok(this)
}

async fn connect(config: &PostgresConfig, trust: &TrustRoots) -> Result<(Client, Driver)> {
    let quoted = |value: &str| value.replace('\\', "\\\\").replace('\'', "\\'");
    let parameters = config
        .parameters
        .iter()
        .map(|(name, value)| format!("{name}='{}' ", quoted(value.reveal())));
    let mut options: Config = String::from_iter(parameters).parse()?;
    if let Some(file) = config.password_file.clone() {
        // As in libpq, a file that cannot be read, or that others can access, has no password.
        let read = move || {
            let is_private = std::fs::metadata(&file).ok()?.mode() & 0o077 == 0;
            text_encoding::read_secret(&file).ok().filter(|_| is_private)
        };
        let text = tokio::task::spawn_blocking(read).await?;
        if let Some(password) = config.password_in(&text.unwrap_or_default()) {
            options.password(password.reveal());
        }
    }
    let Some(tls) = &config.tls else {
        let (client, connection) = options.ssl_mode(SslMode::Disable).connect(NoTls).await?;
        return Ok((client, Driver::spawn(async { drop(connection.await) })));
    };
    options.ssl_mode(if config.requires_tls { SslMode::Require } else { SslMode::Prefer });
    let (client, connection) =
        options.connect(MakeRustlsConnect::new(tls_config(tls, trust).await?)).await?;
    Ok((client, Driver::spawn(async { drop(connection.await) })))
}

fn code_of(error: &Error) -> Option<&SqlState> {
    error.downcast_ref::<tokio_postgres::Error>()?.code()
}

/// Writes all `rows` in one transaction. If the database rejects one, it halves them until it has found it.
async fn write_or_halve<T>(
    rows: &[T],
    outcomes: &mut [Outcome],
    mut write: impl AsyncFnMut(&[T]) -> Result<()>,
) -> Result<()> {
    let mut ranges = vec![(0, rows.len())];
    while let Some((start, end)) = ranges.pop() {
        let Err(error) = write(&rows[start..end]).await else {
            outcomes[start..end].fill(Outcome::Accepted);
            continue;
        };
        if !code_of(&error).is_some_and(|code| REJECTIONS.contains(&&code.code()[..2])) {
            return Err(error);
        }
        match start.midpoint(end) {
            middle if middle > start => ranges.extend([(middle, end), (start, middle)]),
            _ => outcomes[start] = Outcome::Rejected(describe(&*error)),
        }
    }
    Ok(())
}

impl Postgres {
    async fn begin(&mut self) -> Result<Transaction<'_>> {
        let builder =
            self.client.build_transaction().isolation_level(IsolationLevel::ReadCommitted);
        let (transaction, (names, values)) = (builder.start().await?, &self.settings);
        let set =
            "SELECT set_config(name, value, true) FROM unnest($1, $2) AS setting (name, value)";
        transaction
            .query_typed(set, &[(names, Type::TEXT_ARRAY), (values, Type::TEXT_ARRAY)])
            .await?;
        Ok(transaction)
    }

    /// Finds or creates the table, and returns whether the user may write to it. A user needs no permission
    /// to create a table that exists.
    async fn prepare_table(
        &mut self,
        table: &str,
        shape: &Shape,
        creation: Creation,
    ) -> Result<bool> {
        match self.may_write(table, shape).await {
            Err(error) if code_of(&error) == Some(&SqlState::UNDEFINED_TABLE) => {}
            may_write => return may_write,
        }
        let create = async {
            let transaction = self.begin().await?;
            transaction.batch_execute(&format!("CREATE TABLE {table} ({})", shape.1)).await?;
            match creation {
                Creation::Allowed => transaction.commit().await?,
                Creation::Skipped => transaction.rollback().await?,
            }
            Ok(true)
        };
        match create.await {
            // Another node may have been faster.
            Err(error) => self.may_write(table, shape).await.or(Err(error)),
            created => created,
        }
    }

    async fn may_write(
        &mut self,
        table: &str,
        Shape(columns, _, privileges): &Shape,
    ) -> Result<bool> {
        let transaction = self.begin().await?;
        transaction.batch_execute(&format!("SELECT {columns} FROM {table} LIMIT 0")).await?;
        let query = "SELECT bool_and(CASE name WHEN 'DELETE' THEN has_table_privilege($1, name) \
                     ELSE has_any_column_privilege($1, name) END) FROM unnest($2) AS name";
        let rows = transaction
            .query_typed(query, &[(&table, Type::TEXT), (privileges, Type::TEXT_ARRAY)])
            .await?;
        transaction.commit().await?;
        Ok(rows.first().is_some_and(|row| row.get(0)))
    }

    async fn insert(&mut self, documents: &[Bytes]) -> Result<()> {
        let events = Vec::from_iter(documents.iter().map(|document| Event::parse(document)));
        let times = Vec::from_iter(events.iter().map(Event::time));
        let values =
            Vec::from_iter(events.iter().map(|event| storable(event.records()).to_string()));
        let insert = format!(
            "INSERT INTO {} (event_time, event_data) \
             SELECT coalesce(time::timestamptz, now()), data::jsonb FROM unnest($1, $2) AS new (time, data)",
            self.table
        );
        let transaction = self.begin().await?;
        transaction
            .query_typed(&insert, &[(&times, Type::TEXT_ARRAY), (&values, Type::TEXT_ARRAY)])
            .await?;
        Ok(transaction.commit().await?)
    }

    /// The changes are another statement than the claim, so their snapshot includes what the previous
    /// holder of a ticket's row has written.
    async fn apply(&mut self, changes: &[RowChange]) -> Result<()> {
        let mut changes =
            Vec::from_iter(changes.iter().map(|change| (without_nul(&change.key), change)));
        changes.sort_by(|a, b| a.0.cmp(&b.0));
        changes.dedup_by(|a, b| a.0 == b.0);
        let (table, tickets) = (self.table.clone(), self.tickets.clone());
        let transaction = self.begin().await?;
        if let Some(tickets) = &tickets {
            let claimed = claim(&transaction, tickets, &changes).await?;
            changes.retain(|(key, _)| claimed.contains(key));
        }
        let (mut deleted, mut keys, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for (key, change) in changes {
            let Some(event) = &change.event else {
                deleted.push(key);
                continue;
            };
            keys.push(key);
            values.push(storable(Event::parse(event).records()).to_string());
        }
        // A user whose rules send no deletions needs no right to delete.
        if !deleted.is_empty() {
            let delete = format!("DELETE FROM {table} WHERE key = ANY ($1)");
            transaction.query_typed(&delete, &[(&deleted, Type::TEXT_ARRAY)]).await?;
        }
        if !keys.is_empty() {
            let upsert = format!(
                "INSERT INTO {table} (key, value) SELECT key, value::jsonb FROM unnest($1, $2) AS new (key, value) \
                 ON CONFLICT (key) DO UPDATE SET value = excluded.value"
            );
            transaction
                .query_typed(&upsert, &[(&keys, Type::TEXT_ARRAY), (&values, Type::TEXT_ARRAY)])
                .await?;
        }
        Ok(transaction.commit().await?)
    }

    async fn remove_expired_tickets(&mut self) -> Result<()> {
        let is_due = self.cleaned.elapsed() >= CLEANUP_INTERVAL;
        let Some(tickets) = self.tickets.clone().filter(|_| is_due) else { return Ok(()) };
        self.cleaned = Instant::now();
        let lifetime = TICKET_LIFETIME.as_micros();
        let expired = format!(
            "SELECT key FROM {tickets} WHERE ticket <= (SELECT {NOW_US} - {lifetime}) FOR UPDATE SKIP LOCKED"
        );
        let transaction = self.begin().await?;
        transaction
            .batch_execute(&format!("DELETE FROM {tickets} WHERE key IN ({expired})"))
            .await?;
        Ok(transaction.commit().await?)
    }
}

/// Returns the keys that no later ticket has changed. Their rows are locked in the order of `changes`, so
/// nodes do not deadlock.
async fn claim(
    transaction: &Transaction<'_>,
    tickets: &str,
    changes: &[(String, &RowChange)],
) -> Result<BTreeSet<String>> {
    let (keys, numbers): (Vec<&str>, Vec<i64>) =
        changes.iter().map(|(key, change)| (&key[..], change.ticket)).unzip();
    // A ticket from the future is from before the clock was set back, and does not count.
    let claim = format!(
        "INSERT INTO {tickets} AS latest (key, ticket) SELECT * FROM unnest($1, $2) \
         ON CONFLICT (key) DO UPDATE SET ticket = excluded.ticket \
         WHERE latest.ticket <= excluded.ticket OR latest.ticket > {NOW_US} \
         RETURNING key, ticket <= {NOW_US} - {}",
        TICKET_LIFETIME.as_micros()
    );
    let claimed = transaction
        .query_typed(&claim, &[(&keys, Type::TEXT_ARRAY), (&numbers, Type::INT8_ARRAY)])
        .await?;
    if claimed.iter().any(|row| row.get(1)) {
        return Err("the update took too long".into());
    }
    Ok(claimed.iter().map(|row| row.get(0)).collect())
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
    async fn publish(&mut self, documents: &[Bytes], outcomes: &mut [Outcome]) -> Result<()> {
        write_or_halve(documents, outcomes, async |some| self.insert(some).await).await
    }

    async fn ticket(&mut self) -> Result<i64> {
        let rows = self.client.query_typed(&format!("SELECT {NOW_US}"), &[]).await?;
        Ok(rows.first().ok_or("the clock cannot be read")?.try_get(0)?)
    }

    async fn update(&mut self, changes: &[RowChange], outcomes: &mut [Outcome]) -> Result<()> {
        write_or_halve(changes, outcomes, async |some| self.apply(some).await).await?;
        self.remove_expired_tickets().await
    }
}
