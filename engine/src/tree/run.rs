//! The runs of a tree and the merge policy.
//!
//! A merge's output is a growing run placed before its source runs, which apply only beyond the
//! output's current end. The tree is therefore consistent after each step: a manifest may be
//! written between any two steps, a restart resumes from there, and a merge of any size needs only
//! a few pieces of extra space. Newer runs are merged in between, with priority.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use super::Subject;
use super::order::compare;
use super::piece::Piece;
use crate::encoding::{Fields, MalformedEntry, put_length_prefixed, put_number};
use crate::units::BlockCount;

/// The number of similar-sized runs per merge. A row is rewritten each time the tree grows by this
/// factor.
const MERGED_AT_ONCE: u64 = 4;
/// All runs are merged when one row of so many makes garbage of another.
const GARBAGE: u64 = 5;
/// And when scans have passed over so many times as much garbage as there are rows: that has cost what a merge does.
const PASSED_OVER: u64 = 2;
/// And on a drive that is full, when this part of their blocks has come since the first of them.
pub const GROWTH: u64 = 16;

/// Rows in order, each subject once.
#[derive(Default, Debug)]
pub struct Run {
    pub(super) pieces: VecDeque<Rc<Piece>>,
    /// Rows before this do not count: they were merged.
    pub(super) from: Subject,
    /// How many of the runs behind it are being merged into it.
    sources: usize,
    /// As [`Piece::tables`], of all that it ever had.
    tables: u16,
    blocks: u64,
    /// The blocks of its pieces that are not mirrored.
    unmirrored: u64,
    rows: u64,
    shadowing: u64,
    /// Of its pieces in a manifest, at most.
    encoded_bytes: usize,
}

impl Run {
    pub(super) fn of(pieces: impl IntoIterator<Item = Rc<Piece>>) -> Self {
        let mut run = Self::default();
        pieces.into_iter().for_each(|piece| run.push(piece));
        run
    }

    fn push(&mut self, piece: Rc<Piece>) {
        self.tables |= piece.tables;
        self.blocks += piece.extent().length.0;
        self.unmirrored += unmirrored_blocks(&piece);
        self.rows += piece.rows;
        self.shadowing += piece.shadowing;
        self.encoded_bytes += piece.encoded_bytes_max();
        self.pieces.push_back(piece);
    }

    /// Gives out the first piece, if nothing of it counts.
    fn pop_passed(&mut self) -> Option<Rc<Piece>> {
        let piece = self.pieces.pop_front_if(|piece| piece.last < self.from)?;
        self.blocks -= piece.extent().length.0;
        self.unmirrored -= unmirrored_blocks(&piece);
        self.rows -= piece.rows;
        self.shadowing -= piece.shadowing;
        self.encoded_bytes -= piece.encoded_bytes_max();
        Some(piece)
    }

    /// The number of the first piece that does not end before `subject`.
    pub(super) fn reaching(&self, subject: &[u8]) -> usize {
        self.pieces.partition_point(|piece| compare(&piece.last, subject).is_lt())
    }

    /// The piece in which `subject` stands, if it stands in this run.
    #[inline]
    pub(super) fn piece_of(&self, subject: &[u8]) -> Option<&Rc<Piece>> {
        let table = 1 << subject[0];
        if self.tables & table == 0 || compare(subject, &self.from).is_lt() {
            return None;
        }
        self.pieces.get(self.reaching(subject)).filter(|piece| piece.tables & table != 0)
    }
}

fn unmirrored_blocks(piece: &Piece) -> u64 {
    if piece.copies() == 1 { piece.extent().length.0 } else { 0 }
}

#[derive(Default, Debug)]
pub struct Runs {
    /// The oldest first.
    all: Vec<Run>,
    /// Rows that scans have passed over because they are gone, since all runs were last merged.
    pub(super) passed_over: Cell<u64>,
    /// Whether every piece should be mirrored.
    pub wants_mirrors: bool,
}

impl Runs {
    pub(super) fn iter(&self) -> std::slice::Iter<'_, Run> {
        self.all.iter()
    }
    pub(super) fn push(&mut self, run: Run) {
        self.all.push(run);
    }
    pub fn count(&self) -> usize {
        self.all.len()
    }
    pub fn pieces(&self) -> impl Iterator<Item = &Rc<Piece>> {
        self.all.iter().flat_map(|run| &run.pieces)
    }
    pub fn piece_count(&self) -> usize {
        self.all.iter().map(|run| run.pieces.len()).sum()
    }
    pub fn blocks(&self) -> BlockCount {
        BlockCount(self.all.iter().map(|run| run.blocks).sum())
    }
    /// The blocks by which the runs grow until all pieces that should be mirrored are.
    pub fn missing_mirrors(&self) -> BlockCount {
        match self.wants_mirrors {
            true => BlockCount(self.all.iter().map(|run| run.unmirrored).sum()),
            false => BlockCount(0),
        }
    }
    /// Of run `number`, and those that are merged into it.
    pub fn blocks_of_merge(&self, number: usize) -> BlockCount {
        BlockCount(self.all[number..self.sources(number).end].iter().map(|run| run.blocks).sum())
    }

    /// The runs that are merged into run `number`.
    pub(super) fn sources_of(&self, number: usize) -> &[Run] {
        &self.all[self.sources(number)]
    }
    fn sources(&self, number: usize) -> Range<usize> {
        number + 1..number + 1 + self.all[number].sources
    }

    /// Begins a merge if one is due, and says which is to make a step: the one that began last.
    pub(super) fn next_merge(&mut self, is_full: bool) -> Option<usize> {
        let last = self.all.iter().rposition(|run| run.sources > 0);
        let Some(first) = self.due(last.map_or(0, |last| self.sources(last).end), is_full) else {
            return last;
        };
        self.all.insert(first, Run { sources: self.all.len() - first, ..Run::default() });
        Some(first)
    }

    /// Whether all runs should be merged, for the garbage that they have.
    pub fn needs_full_merge(&self) -> bool {
        let sum = |of: fn(&Run) -> u64| self.all.iter().map(of).sum::<u64>();
        let (rows, shadowing) = (sum(|run| run.rows), sum(|run| run.shadowing));
        let is_in_the_way = shadowing > 0 && self.passed_over.get() >= PASSED_OVER * rows;
        self.all.len() > 1 && (shadowing * GARBAGE >= rows || is_in_the_way)
    }

    /// By blocks, since the few rows that are garbage may be the long ones.
    fn may_shrink(&self) -> bool {
        let later = || self.all.iter().skip(1);
        let blocks: u64 = later().map(|run| run.blocks).sum();
        later().any(|run| run.shadowing > 0) && blocks * GROWTH >= self.blocks().0
    }

    /// The first of the runs from `free` on that is worth merging with all behind it.
    fn due(&self, free: usize, is_full: bool) -> Option<usize> {
        let is_due = || self.needs_full_merge() || self.missing_mirrors().0 > 0;
        if free == 0 && (is_due() || (is_full && self.may_shrink())) {
            return Some(0);
        }
        let last = self.all.len().checked_sub(MERGED_AT_ONCE as usize)?;
        // Less a half, for runs are never quite alike.
        let is_outgrown = |first: &usize| {
            let together: u64 = self.all[*first..].iter().map(|run| run.blocks).sum();
            self.all[*first].blocks * (2 * MERGED_AT_ONCE - 1) <= 2 * together
        };
        (free..=last).find(is_outgrown)
    }

    /// See [`super::Tree::note_merged`]. Gives out the pieces that are done with.
    pub(super) fn note_merged(
        &mut self,
        number: usize,
        piece: Option<Rc<Piece>>,
        rest: Option<Subject>,
    ) -> Vec<Rc<Piece>> {
        let (sources, merged) = (self.sources(number), &mut self.all[number]);
        assert!(!sources.is_empty(), "run {number} is being merged into");
        piece.into_iter().for_each(|piece| merged.push(piece));
        let Some(rest) = rest else {
            merged.sources = 0;
            if number == 0 {
                self.passed_over.set(0);
            }
            let first = if merged.pieces.is_empty() { number } else { sources.start };
            return self.all.drain(first..sources.end).flat_map(|run| run.pieces).collect();
        };
        let mut passed = Vec::new();
        for run in &mut self.all[sources] {
            assert!(run.from < rest, "a merge goes forwards");
            run.from = rest.clone();
            passed.extend(std::iter::from_fn(|| run.pop_passed()));
        }
        passed
    }

    /// The length of [`Self::encode`], about.
    pub fn encoded_bytes(&self) -> usize {
        self.all.iter().map(|run| run.from.len() + run.encoded_bytes).sum()
    }

    /// As a manifest has them.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for run in &self.all {
            put_number(&mut out, run.sources as u64);
            put_length_prefixed(&mut out, &run.from);
            put_number(&mut out, run.pieces.len() as u64);
            run.pieces.iter().for_each(|piece| piece.encode(&mut out));
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedEntry> {
        let (mut fields, mut runs, mut sources_left) = (Fields::of(bytes), Vec::new(), 0);
        while !fields.is_empty() {
            let (sources, from): (usize, _) = (fields.number()?, fields.counted()?.into());
            let mut run = Run { sources, from, ..Run::default() };
            for _ in 0..fields.number::<u32>()? {
                run.push(Rc::new(Piece::decode(&mut fields)?));
            }
            let is_in_order = run.pieces.iter().is_sorted_by(|one, next| one.last < next.last);
            if !is_in_order || (sources_left > 0 && sources > 0) {
                return Err(MalformedEntry("run"));
            }
            sources_left = if sources_left > 0 { sources_left - 1 } else { sources };
            runs.push(run);
        }
        (sources_left == 0)
            .then_some(Self { all: runs, ..Self::default() })
            .ok_or(MalformedEntry("sources of a merge"))
    }
}
