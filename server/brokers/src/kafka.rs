//! Kafka. All in-sync replicas acknowledge a message. The partition of an event follows from its key
//! as in MinIO, so consumers keep their keys after a takeover.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_notify::broker::config::{Codec, KafkaConfig, SaslMechanism};
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use futures_util::future::try_join_all;
use rskafka::BackoffConfig;
use rskafka::chrono::{DateTime, Utc};
use rskafka::client::error::{Error as KafkaError, ProtocolError};
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::Record;
use serde_json::Value;
use tokio::time::Instant;

use crate::connection::{Connection, Result, describe, tls_config};
use crate::event::Event;

/// Half of what a broker accepts by default.
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// After this time the topic is checked for added partitions.
const PARTITIONS_LAST: Duration = Duration::from_mins(5);

pub(crate) struct Kafka {
    client: Client,
    topic: String,
    compression: Compression,
    partition_count: (i32, Instant),
    partitions: BTreeMap<i32, PartitionClient>,
    /// Messages without a key go to one partition after another, a batch at a time.
    batches: u32,
}

pub(crate) async fn open(config: &KafkaConfig, trust: &TrustRoots) -> Result<Kafka> {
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
    let (client, topic) = (builder.build().await?, config.topic.clone());
    let count = partition_count(&client, &topic).await?;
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

async fn partition_count(client: &Client, topic: &str) -> Result<i32> {
    let listed = async || -> Result<Option<i32>> {
        let found = client.list_topics().await?.into_iter().find(|one| one.name == topic);
        Ok(found.and_then(|topic| Some(topic.partitions.last()? + 1)))
    };
    if let Some(count) = listed().await? {
        return Ok(count);
    }
    // This makes a broker create the topic, if it is configured to.
    let missing = format!("the topic {topic} does not exist, or this user may not use it");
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
    async fn publish(&mut self, documents: &[Bytes]) -> Result<()> {
        if self.partition_count.1.elapsed() >= PARTITIONS_LAST {
            self.partition_count =
                (partition_count(&self.client, &self.topic).await?, Instant::now());
        }
        self.batches = self.batches.wrapping_add(1);
        let count = self.partition_count.0;
        #[expect(clippy::disallowed_methods, reason = "this thread is never simulated")]
        let now_ms =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis();
        let timestamp = DateTime::<Utc>::from_timestamp_millis(now_ms as i64).unwrap_or_default();
        let mut records: BTreeMap<i32, Vec<Record>> = BTreeMap::new();
        for document in documents {
            let event = Event::parse(document);
            let in_turn = (self.batches % count.cast_unsigned()).cast_signed();
            let partition = event.key().map_or(in_turn, |key| partition_of(key, count));
            let (key, value) = (event.key().map(Vec::from), Some(document.to_vec()));
            records.entry(partition).or_default().push(Record {
                key,
                value,
                headers: BTreeMap::new(),
                timestamp,
            });
        }
        let missing = records.keys().filter(|partition| !self.partitions.contains_key(partition));
        let open = |partition: &i32| {
            self.client.partition_client(&self.topic, *partition, UnknownTopicHandling::Error)
        };
        let opened = try_join_all(missing.map(open)).await?;
        self.partitions.extend(opened.into_iter().map(|one| (one.partition(), one)));
        let produce =
            |(partition, records)| produce(&self.partitions[&partition], records, self.compression);
        try_join_all(records.into_iter().map(produce)).await.map(drop)
    }
}

/// A request that the topic finds too large is halved, down to a part of one audit entry.
async fn produce(
    partition: &PartitionClient,
    mut records: Vec<Record>,
    compression: Compression,
) -> Result<()> {
    let mut count_max = records.len();
    while !records.is_empty() {
        let sizes = records.iter().take(count_max).scan(0, |bytes, record| {
            *bytes += record.approximate_size();
            Some(*bytes)
        });
        let count = sizes.take_while(|bytes| *bytes <= REQUEST_BYTES_MAX).count().max(1);
        match partition.produce(records[..count].to_vec(), compression).await {
            Ok(_) => drop(records.drain(..count)),
            Err(error) if !is_too_large(&error) => return Err(error.into()),
            Err(_) if count > 1 => count_max = count / 2,
            Err(error) => {
                let halves =
                    records[0].value.as_deref().and_then(split_audit_entry).ok_or(error)?;
                let halves = halves.map(|half| Record { value: Some(half), ..records[0].clone() });
                records.splice(..1, halves);
            }
        }
    }
    Ok(())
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
