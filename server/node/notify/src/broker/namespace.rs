//! Keeps a table of objects correct although events are repeated, late and out of order.
//!
//! A delivery takes a ticket from the database's clock, then reads each object, and writes only the
//! events that still describe it. The database ignores a write if one with a later ticket came first.
//!
//! Invariant: a deleted row is never revived. A write that found the object took its ticket before
//! the deletion, and the deletion's event takes its own afterwards. No node's clock is involved.

use std::collections::BTreeMap;

use basalt_store::{Error, Store};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use serde_json::Value;

use super::{BrokerClient, RowChange};
use crate::attempt::{Attempt, Outcome};
use crate::events::Kind;

const READS_IN_FLIGHT: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
enum Object {
    Absent,
    DeleteMarker,
    /// With its ETag, unless it is damaged.
    Present(Option<String>),
}

#[derive(PartialEq, Eq, Debug)]
enum Action {
    Set,
    Delete,
    /// A later event describes the object.
    Skip,
}

/// As in MinIO, a delete marker is an event like any other. Its row stays until the marker is deleted.
fn action(event: &str, etag: Option<&str>, object: &Object) -> Action {
    let (is_deletion, is_marker) = (event == Kind::Delete.name(), event == Kind::Marker.name());
    match object {
        Object::Absent if is_deletion => Action::Delete,
        Object::DeleteMarker if is_marker => Action::Set,
        Object::Present(current) if !is_deletion && !is_marker => {
            let is_current =
                etag.zip(current.as_deref()).is_none_or(|(etag, current)| etag == current);
            if is_current { Action::Set } else { Action::Skip }
        }
        _ => Action::Skip,
    }
}

pub(super) async fn update(
    store: &Store,
    client: &dyn BrokerClient,
    events: &[Bytes],
) -> Result<Attempt, String> {
    let ticket = client.ticket().await?;
    let found = stream::iter(events).map(|event| change_for(store, event, ticket));
    let found: Vec<_> = found.buffered(READS_IN_FLIGHT).collect().await;
    // The last change of a row stands for the earlier ones.
    let changes = found.iter().flatten().flatten();
    let rows = BTreeMap::from_iter(changes.map(|change| (&change.key, change)));
    let mut attempt = client.update(rows.values().copied().cloned().collect()).await?;
    let of_row = BTreeMap::from_iter(rows.into_keys().zip(attempt.outcomes));
    let outcomes = found.iter().map(|found| match found {
        Ok(Some(change)) => of_row[&change.key].clone(),
        Ok(None) => Outcome::Accepted,
        Err(cause) => Outcome::Failed(cause.clone()),
    });
    attempt.outcomes = outcomes.collect();
    Ok(attempt)
}

async fn change_for(
    store: &Store,
    event: &Bytes,
    ticket: i64,
) -> Result<Option<RowChange>, String> {
    let document: Value = serde_json::from_slice(event).unwrap_or_default();
    let path = document["Key"].as_str().unwrap_or_default();
    // The events of a bucket itself have no row.
    let Some((bucket, key)) = path.split_once('/').filter(|(_, key)| !key.is_empty()) else {
        return Ok(None);
    };
    let object =
        match store.objects().head(bucket, &Bytes::copy_from_slice(key.as_bytes()), None).await {
            Ok(info) => Object::Present(Some(info.etag.to_string())),
            Err(Error::NoSuchKey | Error::NoSuchBucket) => Object::Absent,
            Err(Error::Deleted { .. }) => Object::DeleteMarker,
            Err(Error::Lost { .. } | Error::Transformed { .. }) => Object::Present(None),
            Err(error) if error.is_of_minio_data() => Object::Present(None),
            Err(error) => return Err(format!("{path} cannot be read: {error}")),
        };
    let etag = document["Records"][0]["s3"]["object"]["eTag"].as_str();
    let event = match action(document["EventName"].as_str().unwrap_or_default(), etag, &object) {
        Action::Set => Some(event.clone()),
        Action::Delete => None,
        Action::Skip => return Ok(None),
    };
    Ok(Some(RowChange { key: path.to_owned(), event, ticket }))
}

#[cfg(test)]
mod tests {
    use super::Action::{Delete, Set, Skip};
    use super::*;

    #[test]
    fn an_event_acts_only_while_it_describes_the_object() {
        let present = |etag: &str| Object::Present(Some(etag.to_owned()));
        let objects = [
            Object::Absent,
            Object::DeleteMarker,
            present("a"),
            present("b"),
            Object::Present(None),
        ];
        for (event, etag, expected) in [
            ("s3:ObjectCreated:Put", Some("a"), [Skip, Skip, Set, Skip, Set]),
            ("s3:ObjectCreated:PutTagging", None, [Skip, Skip, Set, Set, Set]),
            ("s3:ObjectRemoved:Delete", None, [Delete, Skip, Skip, Skip, Skip]),
            ("s3:ObjectRemoved:DeleteMarkerCreated", None, [Skip, Set, Skip, Skip, Skip]),
        ] {
            assert_eq!(
                objects.each_ref().map(|object| action(event, etag, object)),
                expected,
                "{event}"
            );
        }
    }
}
