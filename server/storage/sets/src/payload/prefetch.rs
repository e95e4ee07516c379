//! Prefetches across the parts of an object, so that it streams as fast as a single payload.
//!
//! The readers of one body together hold two windows, as a single reader does. Parts can be much shorter
//! than a window, so while memory is plentiful they hold more, up to the bytes of two full windows.
//!
//! Invariant: a part is prefetched only after all earlier bytes were requested, and into memory of its
//! own only if none of those can be lost with a shared window. A reader that waits for memory therefore has
//! no successor that holds any.

use std::collections::VecDeque;

use basalt_engine::checksum::RUN_BLOCKS;
use basalt_engine::record::Layout;
use basalt_engine::units::BlockCount;

use super::read::PayloadReader;
use crate::span::Span;

/// The windows that a body may hold at any size.
const WINDOWS: usize = 2;
/// Bounds the requests in flight for very short parts.
const WINDOWS_MAX: usize = 8;

/// Readers for the first few of a body's later payloads. Each has requested a window.
#[derive(Default)]
pub(super) struct Prefetched(VecDeque<PayloadReader>);

impl Prefetched {
    /// The reader of the first of the later payloads, if it was prefetched.
    pub(super) fn pop(&mut self) -> Option<PayloadReader> {
        self.0.pop_front()
    }

    /// Starts reading as many of the payloads that follow `current` as memory allows without waiting.
    pub(super) fn extend(&mut self, current: &PayloadReader, later: &VecDeque<(Layout, Span)>) {
        while let Some((layout, span)) = later.get(self.0.len()) {
            let last = self.0.back().unwrap_or(current);
            if !last.has_requested_all() || !self.has_room(current, layout, *span) {
                return;
            }
            let mut reader = last.successor(layout.clone(), *span);
            let is_final = |it: &PayloadReader| it.has_requested_all() && !it.has_shared_window();
            if !reader.prefetch(self.0.iter().chain([current]).all(is_final)) {
                return;
            }
            self.0.push_back(reader);
        }
    }

    /// Whether the body may also hold the first window of `span`.
    fn has_room(&self, current: &PayloadReader, layout: &Layout, span: Span) -> bool {
        let held = || self.0.iter().chain([current]).flat_map(PayloadReader::window_bytes);
        let full_window = BlockCount(RUN_BLOCKS).bytes() * u64::from(layout.data_shards);
        let bytes = full_window.min(span.end - span.start);
        match held().count() {
            ..WINDOWS => true,
            WINDOWS..WINDOWS_MAX => {
                held().sum::<u64>() + bytes <= WINDOWS as u64 * full_window
                    && current.has_plenty_of_memory(bytes)
            }
            _ => false,
        }
    }
}
