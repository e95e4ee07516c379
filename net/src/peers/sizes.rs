//! Estimates the size of requests, and chooses their channel by it. Each channel has its own queue and
//! credit, so a small transfer never waits behind a large one, nor a protocol step behind either.

use basalt_engine::record::{COPY_BYTES_MAX, SMALL_SHARD_BYTES_MAX};
use basalt_engine::request::Request;
use basalt_engine::units::{BLOCK_BYTES, DriveIndex};

use crate::wire::handshake::ChannelKind;

/// The most that a small transfer moves on all its drives together. A range of 1 MiB is small, and so
/// are the further shards that rebuild one of its own. A whole stripe of a wide erasure set is not.
const SMALL_BYTES_MAX: u64 = 2560 << 10;

/// `requests` are one node's part of a batch for `drives_asked` drives.
pub(super) fn channel_for(requests: &[(DriveIndex, Request)], drives_asked: usize) -> ChannelKind {
    let mut channel = ChannelKind::Steps;
    for (_, request) in requests {
        match request {
            Request::Purge { keys, .. } if keys.is_empty() => continue,
            Request::Scan { .. } | Request::Spent { .. } | Request::Purge { .. } => {
                return ChannelKind::Bulk;
            }
            Request::StageWrite { .. }
            | Request::StageLast { .. }
            | Request::StageWhole { .. }
            | Request::ReadRun { .. } => {
                if cost(request) > SMALL_BYTES_MAX / drives_asked.max(1) as u64 {
                    return ChannelKind::Bulk;
                }
            }
            // The copy of a small object is a step of its commit, and would also fit into an `Accept`.
            Request::StageSmall { shard, .. } if shard.bytes.len() as u64 <= COPY_BYTES_MAX => {
                continue;
            }
            Request::StageSmall { .. }
            | Request::ReadSmall { .. }
            | Request::DigestWithShard { .. }
            // A mere note of a read travels with the requests for the shards.
            | Request::ReadCopy { .. }
            | Request::OfferReadCopy { .. }
            | Request::List(_) => {}
            _ => continue,
        }
        channel = ChannelKind::Small;
    }
    channel
}

/// Whether these requests are worth no frame of their own. `is_abandoned`: nobody takes the replies.
pub(super) fn may_wait(requests: &[(DriveIndex, Request)], is_abandoned: bool) -> bool {
    requests.iter().all(|(_, request)| match request {
        Request::Certify { .. } => is_abandoned,
        Request::ReadCopy { bytes_max, .. } => *bytes_max == 0,
        _ => false,
    })
}

/// The approximate size in bytes of a request or its reply, whichever is larger.
pub(super) fn cost(request: &Request) -> u64 {
    const STEP_BYTES: u64 = 1024;
    const ENTRY_BYTES: u64 = 256;
    let block_bytes = BLOCK_BYTES as u64;
    STEP_BYTES
        + match request {
            Request::StageWrite { buffer, .. }
            | Request::StageLast { buffer, .. }
            | Request::StageWhole { buffer, .. } => buffer.length_blocks().bytes(),
            Request::ReadRun { blocks, .. } => blocks.saturating_mul(block_bytes),
            Request::StageSmall { shard, .. } => shard.bytes.len() as u64,
            Request::ReadSmall { .. } => SMALL_SHARD_BYTES_MAX,
            Request::DigestWithShard { shard_bytes_max, .. } => u64::from(*shard_bytes_max),
            Request::ReadCopy { bytes_max, .. } => u64::from(*bytes_max),
            Request::OfferReadCopy { copy, .. } => copy.bytes.len() as u64,
            Request::Accept { copy: Some(copy), .. } | Request::Learn { copy: Some(copy), .. } => {
                copy.bytes.len() as u64
            }
            Request::List(list) => u64::from(list.limit) * ENTRY_BYTES,
            // The reply lists changed key ranges, which are much shorter than keys.
            Request::Changes { limit, .. } => u64::from(*limit) * ENTRY_BYTES / 8,
            Request::Purge { keys, .. } => keys.len() as u64 * ENTRY_BYTES,
            Request::Scan { limit, .. }
            | Request::Pending { limit, .. }
            | Request::Spent { limit, .. }
            | Request::Unsettled { limit, .. }
            | Request::Relocated { limit, .. }
            | Request::Orphans { limit, .. }
            | Request::Usage { limit, .. } => u64::from(*limit) * ENTRY_BYTES,
            _ => 0,
        }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::PayloadId;

    use super::*;

    #[test]
    fn the_channel_of_a_read_depends_on_its_total_size_over_all_drives() {
        let channel = |kib: u64, drives_asked| {
            let read = Request::ReadRun {
                payload: PayloadId(1),
                first_block: 0,
                blocks: kib / 4,
                keeps: true,
            };
            channel_for(&[(DriveIndex(0), Request::Status), (DriveIndex(1), read)], drives_asked)
        };
        assert_eq!(channel(4, 1), ChannelKind::Small, "a footer");
        assert_eq!(channel(256, 5), ChannelKind::Small, "a range of 1 MiB");
        assert_eq!(channel(256, 9), ChannelKind::Small, "the rebuild of one of its shards");
        assert_eq!(channel(256, 12), ChannelKind::Bulk, "a whole stripe");
        assert_eq!(channel_for(&[(DriveIndex(0), Request::Status)], 16), ChannelKind::Steps);
    }
}
