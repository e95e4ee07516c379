//! Kafka. All in-sync replicas acknowledge a message. The partition of an event follows from its key
//! as in MinIO, so consumers keep their keys after a takeover.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_notify::attempt::Outcome;
use basalt_notify::broker::config::{Codec, KafkaConfig, SaslMechanism};
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use futures_util::future::join_all;
use rskafka::BackoffConfig;
use rskafka::chrono::{DateTime, Utc};
use rskafka::client::error::{Error as KafkaError, ProtocolError};
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::Record;
use serde_json::Value;
use tokio::time::Instant;

use crate::connection::{Connection, Creation, Driver, Result, describe, tls_config};
use crate::event::Event;

/// Half of what a broker accepts by default.
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// After this time the topic is checked for added partitions.
const PARTITIONS_LAST: Duration = Duration::from_mins(5);
/// A partition that takes longer for its messages counts as unavailable.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Kafka {
    client: Rc<Client>,
    topic: String,
    compression: Compression,
    partition_count: (i32, Instant),
    partitions: BTreeMap<i32, Partition>,
    /// Messages without a key go to one partition after another, a batch at a time.
    batches: u32,
}

enum Partition {
    Open(PartitionClient),
    /// Its messages fail at once, so that they delay no others, until the task has reached its leader.
    Unavailable {
        cause: String,
        reopened: Rc<RefCell<Option<PartitionClient>>>,
        _task: Driver,
    },
}

/// A record, and the outcome of its document.
type Message<'a> = (Record, &'a mut Outcome);

pub(crate) async fn open(
    config: &KafkaConfig,
    trust: &TrustRoots,
    creation: Creation,
) -> Result<Kafka> {
    // The queue retries, so the library only needs to outlast the election of a leader.
    let backoff = BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_millis(500),
        base: 2.0,
        deadline: Some(Duration::from_millis(1500)),
    };
    let brokers = config.brokers.iter().map(ToString::to_string).collect();
    let mut builder = ClientBuilder::new(brokers).client_id("basalt").backoff_config(backoff);
    if let Some(tls) = &config.tls {
        builder = builder.tls_config(Arc::new(tls_config(tls, trust).await?));
    }
    if let Some((mechanism, user, password)) = &config.sasl {
        let credentials = Credentials::new(user.clone(), password.reveal().to_owned());
        builder = builder.sasl_config(match mechanism {
            SaslMechanism::Plain => SaslConfig::Plain(credentials),
            SaslMechanism::ScramSha256 => SaslConfig::ScramSha256(credentials),
            SaslMechanism::ScramSha512 => SaslConfig::ScramSha512(credentials),
        });
    }
    let (client, topic) = (Rc::new(builder.build().await?), config.topic.clone());
    let count = partition_count(&client, &topic, creation).await?;
    let compression = match config.codec {
        Codec::None => Compression::NoCompression,
        Codec::Gzip => Compression::Gzip,
        Codec::Snappy => Compression::Snappy,
        Codec::Lz4 => Compression::Lz4,
        Codec::Zstd => Compression::Zstd,
    };
    let partition_count = (count, Instant::now());
    Ok(Kafka {
        client,
        topic,
        compression,
        partition_count,
        partitions: BTreeMap::new(),
        batches: 0,
    })
}

async fn partition_count(client: &Client, topic: &str, creation: Creation) -> Result<i32> {
    let listed = async || -> Result<Option<i32>> {
        let found = client.list_topics().await?.into_iter().find(|one| one.name == topic);
        Ok(found.and_then(|topic| Some(topic.partitions.last()? + 1)))
    };
    if let Some(count) = listed().await? {
        return Ok(count);
    }
    // This makes a broker create the topic, if it is configured to.
    let missing = format!("the topic {topic} does not exist, or this user may not use it");
    if creation == Creation::Skipped {
        return Err(missing.into());
    }
    let created = client.partition_client(topic, 0, UnknownTopicHandling::Retry).await;
    created.map_err(|error| format!("{missing} ({})", describe(&error)))?;
    listed().await?.ok_or(missing.into())
}

/// The signed 32-bit FNV-1a hash modulo `count`, without its sign.
fn partition_of(key: &str, count: i32) -> i32 {
    let hash = key
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (hash.cast_signed() % count).abs()
}

#[async_trait(?Send)]
impl Connection for Kafka {
    async fn publish(&mut self, documents: &[Bytes], outcomes: &mut [Outcome]) -> Result<()> {
        if self.partition_count.1.elapsed() >= PARTITIONS_LAST {
            let count = partition_count(&self.client, &self.topic, Creation::Allowed).await?;
            self.partition_count = (count, Instant::now());
        }
        self.batches = self.batches.wrapping_add(1);
        let count = self.partition_count.0;
        #[expect(clippy::disallowed_methods, reason = "this thread is never simulated")]
        let now_ms =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis();
        let timestamp = DateTime::<Utc>::from_timestamp_millis(now_ms as i64).unwrap_or_default();
        let mut messages: BTreeMap<i32, VecDeque<Message<'_>>> = BTreeMap::new();
        for (document, outcome) in documents.iter().zip(&mut *outcomes) {
            let event = Event::parse(document);
            let in_turn = (self.batches % count.cast_unsigned()).cast_signed();
            let partition = event.key().map_or(in_turn, |key| partition_of(key, count));
            let (key, value) = (event.key().map(Vec::from), Some(document.to_vec()));
            let record = Record { key, value, headers: BTreeMap::new(), timestamp };
            messages.entry(partition).or_default().push_back((record, outcome));
        }
        let known = Vec::from_iter(messages.keys().map(|number| self.partitions.remove(number)));
        let sends = messages
            .into_iter()
            .zip(known)
            .map(|((number, messages), known)| self.send_to(number, known, messages));
        let sent = join_all(sends).await;
        self.partitions.extend(sent);

        let is_unavailable =
            |partition: &Partition| matches!(partition, Partition::Unavailable { .. });
        if self.partitions.values().all(is_unavailable) {
            // If no broker answers, this is an outage and not the failure of some messages.
            let listed = self.client.list_topics().await;
            if listed.is_err() || self.partitions.len() == count as usize {
                let cause = outcomes.iter().find_map(Outcome::cause).unwrap_or_default().to_owned();
                let failed = outcomes.iter_mut().filter(|it| matches!(it, Outcome::Failed(_)));
                failed.for_each(|outcome| *outcome = Outcome::Pending);
                return Err(cause.into());
            }
        }
        Ok(())
    }
}

impl Kafka {
    /// Returns the new state of the partition.
    async fn send_to(
        &self,
        number: i32,
        known: Option<Partition>,
        mut messages: VecDeque<Message<'_>>,
    ) -> (i32, Partition) {
        let open = match known {
            Some(Partition::Open(client)) => Some(client),
            Some(Partition::Unavailable { ref reopened, .. }) if reopened.borrow().is_some() => {
                reopened.take()
            }
            Some(unavailable) => return (number, unavailable.fail(messages)),
            None => None,
        };
        let send = async {
            let client = match open {
                Some(client) => client,
                None => {
                    self.client
                        .partition_client(&self.topic, number, UnknownTopicHandling::Error)
                        .await?
                }
            };
            produce(&client, &mut messages, self.compression).await.map(|()| client)
        };
        let cause = match tokio::time::timeout(PARTITION_TIMEOUT, send).await {
            Ok(Ok(client)) => return (number, Partition::Open(client)),
            Ok(Err(error)) => describe(&error),
            Err(_) => "no response in time".to_owned(),
        };
        (number, self.unavailable(number, &cause).fail(messages))
    }

    fn unavailable(&self, number: i32, cause: &str) -> Partition {
        let reopened = Rc::new(RefCell::new(None));
        let (client, topic, place) =
            (Rc::clone(&self.client), self.topic.clone(), Rc::clone(&reopened));
        let reopen = async move {
            while place.borrow().is_none() {
                tokio::time::sleep(REOPEN_PAUSE).await;
                let open = client.partition_client(&topic, number, UnknownTopicHandling::Error);
                place.replace(
                    tokio::time::timeout(PARTITION_TIMEOUT, open).await.ok().and_then(|it| it.ok()),
                );
            }
        };
        let cause = format!("partition {number} is unavailable: {cause}");
        Partition::Unavailable { cause, reopened, _task: Driver::spawn(reopen) }
    }
}

impl Partition {
    fn fail(self, messages: VecDeque<Message<'_>>) -> Self {
        if let Self::Unavailable { cause, .. } = &self {
            messages.into_iter().for_each(|(_, outcome)| *outcome = Outcome::Failed(cause.clone()));
        }
        self
    }
}

/// Takes each message from `messages` once it has an outcome. A request that the topic finds too large is halved.
async fn produce(
    partition: &PartitionClient,
    messages: &mut VecDeque<Message<'_>>,
    compression: Compression,
) -> std::result::Result<(), KafkaError> {
    let mut count_max = messages.len();
    while !messages.is_empty() {
        let sizes = messages.iter().take(count_max).scan(0, |bytes, (record, _)| {
            *bytes += record.approximate_size();
            Some(*bytes)
        });
        let count = sizes.take_while(|bytes| *bytes <= REQUEST_BYTES_MAX).count().max(1);
        let records = messages.iter().take(count).map(|(record, _)| record.clone());
        let outcome = match partition.produce(records.collect(), compression).await {
            Ok(_) => Outcome::Accepted,
            Err(error) if !is_too_large(&error) => return Err(error),
            Err(_) if count > 1 => {
                count_max = count / 2;
                continue;
            }
            Err(error) => match produce_in_parts(partition, &messages[0].0, compression).await? {
                true => Outcome::Accepted,
                false => Outcome::Rejected(describe(&error)),
            },
        };
        messages.drain(..count).for_each(|(_, place)| *place = outcome.clone());
        count_max = count_max.saturating_mul(2);
    }
    Ok(())
}

/// Sends an audit entry that is too large. Returns `false` if it cannot be divided enough.
async fn produce_in_parts(
    partition: &PartitionClient,
    record: &Record,
    compression: Compression,
) -> std::result::Result<bool, KafkaError> {
    let mut too_large = Vec::from_iter(record.value.clone());
    while let Some(entry) = too_large.pop() {
        let Some(halves) = split_audit_entry(&entry) else { return Ok(false) };
        for half in halves {
            let part = Record { value: Some(half.clone()), ..record.clone() };
            match partition.produce(vec![part], compression).await {
                Err(error) if is_too_large(&error) => too_large.push(half),
                produced => drop(produced?),
            }
        }
    }
    Ok(true)
}

fn is_too_large(error: &KafkaError) -> bool {
    use ProtocolError::{MessageTooLarge, RecordListTooLarge};
    matches!(
        error,
        KafkaError::ServerError { protocol_error: MessageTooLarge | RecordListTooLarge, .. }
    )
}

/// Two entries that each name half the objects of a DeleteObjects.
fn split_audit_entry(entry: &[u8]) -> Option<[Vec<u8>; 2]> {
    let mut entry: Value = serde_json::from_slice(entry).ok()?;
    let objects = entry.pointer_mut("/api/objects")?.as_array_mut().filter(|it| it.len() > 1)?;
    let second = objects.split_off(objects.len() / 2);
    let first = entry.to_string().into_bytes();
    entry["api"]["objects"] = second.into();
    Some([first, entry.to_string().into_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_hash_loses_its_sign_after_the_division() {
        // The published FNV-1a hashes of these keys are 0xe40c292c and 0xbf9cf968.
        assert_eq!(partition_of("a", 7), 0x1bf3_d6d4 % 7);
        assert_eq!(partition_of("foobar", 12), 0x4063_0698 % 12);
    }
}
