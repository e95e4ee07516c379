//! The body of a version in MinIO's encoding. It decodes stored bytes that come from MinIO's files,
//! from a tier or from payloads. If conversion removes the files, the read continues in the payloads.

use std::ops::Range;

use basalt_minio::{Decoder, Deployment, StoredReader, Version};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::PayloadIo;
use super::admission::Permit;
use super::body::ObjectBody;
use super::read::ReadAdmission;
use super::tier::TierRequest;
use crate::api::Body;
use crate::error::{Error, Result};
use crate::shared_memory::Lease;
use crate::span::Span;

/// A reader gives up its memory after this many bytes. It is a multiple of MinIO's block sizes.
const WINDOW_BYTES: u64 = 10 << 20;
/// The window after a release. It doubles while the client keeps up.
const WINDOW_BYTES_MIN: u64 = 1 << 20;

/// Opens a range of the stored bytes in the payloads; `None` if the version is not converted.
pub(crate) type OpenConverted =
    Box<dyn Fn(Range<u64>) -> LocalBoxFuture<'static, Result<Option<ObjectBody>>>>;

/// Is called with the offset and content of the stored bytes that are decoded.
pub type StoredObserver = Box<dyn FnMut(u64, &[u8])>;

pub enum StoredBytes {
    Files {
        deployment: Deployment,
        version: Box<Version>,
        converted: OpenConverted,
        /// The tier and the name there, if the files are a restored copy.
        tier: Option<(String, String)>,
    },
    Tier {
        tier: String,
        name: String,
    },
    Payloads(Box<ObjectBody>),
}

pub struct MinioBody {
    source: StoredBytes,
    /// The stored bytes that the decoder has yet to get.
    remaining: Range<u64>,
    decoder: Decoder,
    window: Option<StoredReader>,
    window_bytes: u64,
    permit: Option<Permit>,
    /// Counts the last fetch from a tier in shared memory.
    fetched: Option<Lease>,
    pub(super) observer: Option<StoredObserver>,
}

impl MinioBody {
    pub fn new(source: StoredBytes, remaining: Range<u64>, decoder: Decoder) -> Self {
        let (window, permit, fetched, observer) = (None, None, None, None);
        Self {
            source,
            remaining,
            decoder,
            window,
            window_bytes: WINDOW_BYTES,
            permit,
            fetched,
            observer,
        }
    }

    pub(super) fn payloads(&self) -> Option<&ObjectBody> {
        match &self.source {
            StoredBytes::Payloads(body) => Some(body),
            StoredBytes::Files { .. } | StoredBytes::Tier { .. } => None,
        }
    }

    pub(super) fn next<'a>(
        &'a mut self,
        payload_io: &'a PayloadIo,
        turn: &'a ReadAdmission,
    ) -> LocalBoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            loop {
                match self.decoder.pull()? {
                    Some(bytes) if bytes.is_empty() => continue,
                    None if !self.decoder.is_done() => {}
                    decoded => return Ok(decoded),
                }
                let stored = self.next_stored(payload_io, turn).await?;
                if let Some(observer) = &mut self.observer {
                    observer(self.remaining.start, &stored);
                }
                self.remaining.start += stored.len() as u64;
                self.decoder.push(stored);
            }
        })
    }

    /// See [`Body::release`].
    pub(super) fn release(&mut self) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            match &mut self.source {
                StoredBytes::Payloads(body) => body.release().await,
                StoredBytes::Tier { .. } => false,
                StoredBytes::Files { .. } => {
                    (self.window, self.permit, self.window_bytes) = (None, None, WINDOW_BYTES_MIN);
                    true
                }
            }
        })
    }

    async fn next_stored(&mut self, payload_io: &PayloadIo, turn: &ReadAdmission) -> Result<Bytes> {
        let start = self.remaining.start;
        let end = self.remaining.end.min((start + 1).next_multiple_of(self.window_bytes));
        if start >= end {
            return Err(truncated().into());
        }
        loop {
            match (&mut self.source, &mut self.window) {
                (StoredBytes::Payloads(body), _) => {
                    body.admit_as(turn);
                    return Ok(body.next().await?.ok_or_else(truncated)?);
                }
                (StoredBytes::Tier { tier, name }, _) => {
                    (self.permit, self.fetched) = (None, None);
                    let budgets = payload_io.tier_budget(tier);
                    let budget = match payload_io.is_anonymous() {
                        true => budgets.anonymous_downloads.clone(),
                        false => budgets.downloads.clone(),
                    };
                    let turn = ReadAdmission {
                        admission: turn.admission.clone().and(Some(budget)),
                        ..*turn
                    };
                    self.permit = turn.wait(end - start, payload_io.runtime()).await?;
                    self.fetched = Some(budgets.fetches.take(end - start));
                    let fetch =
                        TierRequest::Fetch { name: name.clone(), span: Span { start, end } };
                    let bytes = payload_io.request_tier(tier, fetch).await?;
                    if bytes.len() as u64 != end - start {
                        let reason = format!("its object {name} has the wrong length");
                        return Err(Error::Tier { tier: tier.clone(), reason });
                    }
                    return Ok(bytes);
                }
                (StoredBytes::Files { deployment, version, .. }, None) => {
                    let reader = deployment.read(version, start..end);
                    self.permit =
                        turn.wait(reader.buffer_bytes() as u64, payload_io.runtime()).await?;
                    self.window = Some(reader);
                    self.window_bytes = WINDOW_BYTES.min(2 * self.window_bytes);
                }
                (StoredBytes::Files { converted, tier, .. }, Some(reader)) => {
                    let failure = match reader.next().await {
                        Ok(Some(bytes)) => return Ok(bytes),
                        ended => ended.err(),
                    };
                    (self.window, self.permit) = (None, None);
                    if let Some(failure) = failure {
                        self.source = match (converted(self.remaining.clone()).await?, tier.clone())
                        {
                            (Some(body), _) => StoredBytes::Payloads(Box::new(body)),
                            (None, Some((tier, name))) => StoredBytes::Tier { tier, name },
                            (None, None) => return Err(failure.into()),
                        };
                    }
                }
            }
        }
    }
}

fn truncated() -> basalt_minio::Error {
    basalt_minio::Error::Damaged("the stored data ends early".to_owned())
}

/// Decodes MinIO's files for a caller that needs no memory budget.
pub async fn next_decoded(
    reader: &mut StoredReader,
    decoder: &mut Decoder,
) -> basalt_minio::Result<Option<Bytes>> {
    loop {
        match decoder.pull()? {
            None if !decoder.is_done() => decoder.push(reader.next().await?.ok_or_else(truncated)?),
            decoded => return Ok(decoded),
        }
    }
}
