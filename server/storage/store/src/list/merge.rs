//! Merges the ordered entries of several erasure sets into one page of a listing.
//!
//! Keys are spread over the sets by hash, so each set is first asked for little more than its share
//! of the page. If a set runs out, all sets that may be short are asked for everything that they can
//! still contribute. A page thus takes at most two rounds of concurrent reads, however keys are spread.
//!
//! The sets may be read in any order. A key that moves meanwhile leaves a forwarding record on its
//! old set, and the caller repeats the page if a move began or ended.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use basalt_engine::units::{Key, SetIndex};
use basalt_sets::error::Result;
use basalt_sets::placement::PARTITIONS;
use basalt_sets::register::Registers;
use futures_util::future::try_join_all;

/// The entries of one erasure set, in key order.
pub(crate) trait Source {
    type Entry;
    /// The layer of the store that reads the entries.
    type Layer;

    fn set(&self) -> SetIndex;

    /// The entry's key, and whether it is a common prefix.
    fn position(entry: &Self::Entry) -> (&Key, bool);

    /// Appends at least `count` entries, or all that are left. Returns whether more may follow.
    async fn read(
        &mut self,
        layer: &Self::Layer,
        count: usize,
        entries: &mut VecDeque<Self::Entry>,
    ) -> Result<bool>;
}

pub(crate) struct Merge<'a, S: Source> {
    layer: &'a S::Layer,
    registers: Registers,
    bucket: &'a str,
    inputs: Vec<Input<S>>,
    fronts: BinaryHeap<Reverse<Front>>,
    /// The inputs whose next entry is not in `fronts` yet.
    advanced: Vec<usize>,
    has_read: bool,
    /// A set returns a prefix again if its page has ended among deleted keys under it.
    last_prefix: Option<Key>,
    /// Otherwise the entries end before the first catalog record.
    pub(crate) includes_catalog: bool,
}

struct Input<S: Source> {
    source: S,
    entries: VecDeque<S::Entry>,
    has_more: bool,
}

/// An input's next entry. Of several sets that list a key, the one that is right sorts last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Front {
    key: Key,
    is_prefix: bool,
    rank: (bool, bool),
    input: usize,
}

impl<'a, S: Source> Merge<'a, S> {
    /// `sources` are in the order of their sets.
    pub(crate) fn new(
        layer: &'a S::Layer,
        registers: Registers,
        bucket: &'a str,
        sources: impl IntoIterator<Item = S>,
    ) -> Self {
        let (inputs, fronts, advanced) = Default::default();
        let mut merge = Self {
            layer,
            registers,
            bucket,
            inputs,
            fronts,
            advanced,
            has_read: false,
            last_prefix: None,
            includes_catalog: false,
        };
        sources.into_iter().for_each(|source| merge.add(source));
        merge
    }

    pub(crate) fn add(&mut self, source: S) {
        self.advanced.push(self.inputs.len());
        self.inputs.push(Input { source, entries: VecDeque::new(), has_more: true });
    }

    pub(crate) fn source(&self, index: usize) -> &S {
        &self.inputs[index].source
    }

    /// The next entry and the index of its source. The caller expects to take `wanted` more, including this one.
    pub(crate) async fn next(&mut self, wanted: usize) -> Result<Option<(usize, S::Entry)>> {
        loop {
            let has_run_out = |input: &Input<S>| input.has_more && input.entries.is_empty();
            if self.advanced.iter().any(|index| has_run_out(&self.inputs[*index])) {
                Box::pin(self.read(wanted)).await?;
            }
            self.queue_fronts();
            let is_hidden = |Reverse(least): &Reverse<Front>| least.key.is_catalog_record();
            if !self.includes_catalog && self.fronts.peek().is_some_and(is_hidden) {
                return Ok(None);
            }
            let Some(Reverse(least)) = self.fronts.pop() else { return Ok(None) };
            let entry = self.take(least.input);
            if least.is_prefix {
                // Several sets may have keys under one prefix.
                while self.is_next(&least)
                    && let Some(Reverse(repeated)) = self.fronts.pop()
                {
                    self.take(repeated.input);
                }
                if self.last_prefix.replace(least.key.clone()) == Some(least.key) {
                    continue;
                }
            } else if self.is_next(&least) {
                // The key has moved, and a later input has its current state.
                continue;
            }
            return Ok(Some((least.input, entry)));
        }
    }

    fn is_next(&self, front: &Front) -> bool {
        let next = self.fronts.peek();
        next.is_some_and(|Reverse(next)| next.key == front.key && next.is_prefix == front.is_prefix)
    }

    fn take(&mut self, input: usize) -> S::Entry {
        self.advanced.push(input);
        self.inputs[input].entries.pop_front().expect("an input with a front has an entry")
    }

    fn queue_fronts(&mut self) {
        for input in self.advanced.drain(..) {
            let Input { source, entries, .. } = &self.inputs[input];
            if let Some((key, is_prefix)) = entries.front().map(S::position) {
                let rank = self.registers.listing_rank(self.bucket, key, source.set());
                self.fronts.push(Reverse(Front { key: key.clone(), is_prefix, rank, input }));
            }
        }
    }

    async fn read(&mut self, wanted: usize) -> Result<()> {
        let is_first = !std::mem::replace(&mut self.has_read, true);
        let counts = match is_first && self.inputs.len() > 1 {
            true => self.shares(wanted),
            false => self.shortfalls(wanted),
        };
        let layer = self.layer;
        let short = self.inputs.iter_mut().zip(counts).filter(|(_, count)| *count > 0);
        let reads = short.map(|(input, count)| async move {
            input.has_more = input.source.read(layer, count, &mut input.entries).await?;
            Ok(())
        });
        try_join_all(reads).await.map(drop)
    }

    fn shares(&self, wanted: usize) -> Vec<usize> {
        let partitions = self.registers.assignment_cache().known().counts();
        let share = |input: &Input<S>| {
            let owned = partitions.get(usize::from(input.source.set().0));
            likely_count(wanted, f64::from(*owned.unwrap_or(&0)) / f64::from(PARTITIONS))
        };
        self.inputs.iter().map(share).collect()
    }

    /// For each input, the most entries that it can add to the next `wanted` beyond those already read.
    fn shortfalls(&self, wanted: usize) -> Vec<usize> {
        let entries = self.inputs.iter().flat_map(|input| &input.entries);
        let mut positions = Vec::from_iter(entries.map(S::position));
        positions.sort();
        positions.dedup_by(|one, other| one.1 && one == other);
        let shortfall = |input: &Input<S>| match input.entries.back().map(S::position) {
            _ if !input.has_more => 0,
            None => wanted.max(1),
            Some(last) => wanted.saturating_sub(positions.partition_point(|one| *one <= last)),
        };
        self.inputs.iter().map(shortfall).collect()
    }
}

/// How many of `wanted` keys a set with this share of the partitions has at most, in about 99 of 100 pages.
fn likely_count(wanted: usize, share: f64) -> usize {
    let mean = wanted as f64 * share;
    let deviation = (mean * (1.0 - share)).sqrt();
    ((mean + 2.0 * deviation) as usize + 2).min(wanted).max(1)
}
