//! The way in which a subscriber polls all nodes for traces, log entries or events, and the shared
//! memory that its polls and its unsent lines take.

use std::cell::Cell;
use std::rc::Rc;

use basalt_net::wire::message::call::{StreamBatch, Topic};
use basalt_sets::shared_memory::{Account, CHARGE_BYTES_MIN, Charge, Purpose, SharedMemory};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

/// A line is copied from its core's buffer, into its node's batch, and into the response.
const COPIES: u64 = 3;
/// The first poll of the log returns each node's recent lines. This covers one node.
const FIRST_LOG_POLL_BYTES: u64 = 2 << 20;
/// So many polls of a core run at a time even if shared memory is full.
const POLLS_MIN: usize = 4;

/// Polls every node for the entries after the time that it last returned, in node order. The first
/// poll passes no times.
pub type PollNodes = Rc<dyn Fn(Topic, Vec<u64>) -> LocalBoxFuture<'static, Vec<StreamBatch>>>;

/// Makes each poll wait for as much memory as recent polls have needed.
pub fn counted(poll: PollNodes, account: Account) -> PollNodes {
    let (account, recent_bytes) =
        (account.with_guaranteed_leases(POLLS_MIN), Rc::new(Cell::new(0)));
    Rc::new(move |topic, seen| {
        let (poll, account, recent_bytes) = (poll.clone(), account.clone(), recent_bytes.clone());
        Box::pin(async move {
            let is_first_of_log = matches!(topic, Topic::Log) && seen.is_empty();
            let least = if is_first_of_log { FIRST_LOG_POLL_BYTES } else { CHARGE_BYTES_MIN };
            let _memory = account.reserve(COPIES * least.max(recent_bytes.get())).await;
            let batches = poll(topic, seen).await;
            let bytes: usize = batches.iter().map(|batch| batch.lines.len()).sum();
            recent_bytes.update(|recent| (bytes as u64).max(recent / 2));
            batches
        })
    })
}

struct UnsentLines {
    text: String,
    _memory: Charge,
}

impl AsRef<[u8]> for UnsentLines {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// Counts `text` until the subscriber has taken it. If the part of `pool` for `purpose` is full, the
/// oldest lines are dropped.
pub fn unsent_lines(mut text: String, pool: &SharedMemory, purpose: Purpose) -> Bytes {
    let mut memory = pool.for_purpose(purpose).charge(0);
    let mut start = 0;
    while !memory.try_grow((text.len() - start) as u64) {
        let middle = start + (text.len() - start) / 2;
        let end_of_line = text.as_bytes()[middle..].iter().position(|byte| *byte == b'\n');
        start = end_of_line.map_or(text.len(), |end| middle + end + 1);
    }
    text.drain(..start);
    text.shrink_to_fit();
    Bytes::from_owner(UnsentLines { text, _memory: memory })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_subscribers_keep_only_whole_recent_lines_within_the_limit() {
        let pool = SharedMemory::new(32 << 20);
        let text: String = (0..300_000).map(|number| format!("<{number:07}>\n")).collect();
        let held: Vec<Bytes> =
            (0..20).map(|_| unsent_lines(text.clone(), &pool, Purpose::Streams)).collect();
        assert_eq!(held[0], text);
        assert!(held.iter().all(|lines| lines.starts_with(b"<") && lines.ends_with(b"9999>\n")));
        let bytes = held.iter().map(Bytes::len).sum::<usize>() as u64;
        assert!(pool.used_bytes() == bytes && bytes <= (8 << 20) + 20 * CHARGE_BYTES_MIN);
        drop(held);
        assert_eq!(pool.used_bytes(), 0);
    }
}
