//! Leaf pages: sorted rows whose subjects and values are prefix-compressed against the previous
//! row. Every sixteenth row is a restart point stored in full. The page ends with their offsets,
//! for binary search.

use std::borrow::Cow;
use std::ops::Range;
use std::rc::Rc;

use smallvec::SmallVec;

use super::order::{compare, shared};
use super::page::Page;
use super::{Row, Table};
use crate::encoding::{Fields, MalformedEntry, put_length_prefixed, put_number, read_u32};

/// The number of rows from one restart point to the next.
const ROWS_APART: usize = 16;
/// Most subjects and values are shorter.
const ROW_BYTES: usize = 256;
const SHADOWS: usize = 1;
const GONE: usize = 2;
const FLAG_BITS: u32 = 2;
const WRONG: MalformedEntry = MalformedEntry("row");

/// A page of rows under construction.
#[derive(Default)]
pub struct Writer {
    body: Vec<u8>,
    /// The offsets of the restart points.
    wholes: Vec<u32>,
    rows: usize,
    balance: i64,
    subject: Vec<u8>,
    value: Vec<u8>,
}

impl Writer {
    /// Adds a row, unless the page would get longer than `bytes_max` by that. Returns whether it
    /// did.
    pub fn push(&mut self, row: Row<'_>, bytes_max: usize) -> bool {
        let value = row.value.unwrap_or_default();
        let of_subject = shared(&self.subject, row.subject);
        assert!(self.subject.get(of_subject) < row.subject.get(of_subject), "rows come in order");
        let is_whole = self.rows.is_multiple_of(ROWS_APART);
        let (of_subject, of_value) =
            if is_whole { (0, 0) } else { (of_subject, shared(&self.value, value)) };
        let flags = usize::from(row.shadows) * SHADOWS + usize::from(row.value.is_none()) * GONE;
        let start = self.body.len();
        put_number(&mut self.body, of_subject as u64);
        put_length_prefixed(&mut self.body, &row.subject[of_subject..]);
        put_number(&mut self.body, (of_value << FLAG_BITS | flags) as u64);
        put_length_prefixed(&mut self.body, &value[of_value..]);
        if self.bytes() + 4 * usize::from(is_whole) > bytes_max {
            self.body.truncate(start);
            return false;
        }
        self.wholes.extend(is_whole.then_some(start as u32));
        self.rows += 1;
        self.balance += row.balance();
        row.subject.clone_into(&mut self.subject);
        value.clone_into(&mut self.value);
        true
    }

    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }
    /// The length of the body if the page ended now.
    pub fn bytes(&self) -> usize {
        self.body.len() + 4 * self.wholes.len() + 4
    }
    /// The subject that came last, in this page or the one before.
    pub fn last(&self) -> &[u8] {
        &self.subject
    }

    /// Ends the page, and begins the next.
    pub fn end(&mut self) -> Page {
        let count = self.wholes.len() as u32;
        self.body.extend(self.wholes.drain(..).chain([count]).flat_map(u32::to_le_bytes));
        let mut page = Page::of(&self.body);
        page.balance = std::mem::take(&mut self.balance).try_into().ok();
        self.body.clear();
        self.rows = 0;
        page
    }
}

/// The end of the rows in a body, and the offsets of its restart points.
fn parts(body: &[u8]) -> Result<(usize, &[[u8; 4]]), MalformedEntry> {
    let count_at = body.len().checked_sub(4).ok_or(WRONG)?;
    let end = count_at.checked_sub(4 * read_u32(body, count_at) as usize).ok_or(WRONG)?;
    Ok((end, body[end..count_at].as_chunks().0))
}

/// The sum of the balances of a leaf's rows.
pub(super) fn balance(page: &Page) -> Option<i16> {
    let (end, _) = parts(page.body()).ok()?;
    balance_of(&page.body()[..end]).ok()?.try_into().ok()
}

fn balance_of(rows: &[u8]) -> Result<i64, MalformedEntry> {
    let (mut fields, mut sum) = (Fields::of(rows), 0);
    while !fields.is_empty() {
        fields.pass_numbers(1)?;
        let (_subject, flags, _value) =
            (fields.counted()?, fields.number::<usize>()?, fields.counted()?);
        sum += i64::from(flags & GONE == 0) - i64::from(flags & SHADOWS != 0);
    }
    Ok(sum)
}

/// Stands in for the filter that a piece of one leaf does not store. Without it, every new key would
/// be compared with the rows of every such piece.
pub(super) fn may_have(leaf: &Rc<Page>, salt: u64, hash: u64) -> Result<bool, MalformedEntry> {
    let hashes = match leaf.hashes.get() {
        Some(hashes) => hashes,
        None => {
            let (mut cursor, mut hashes) = (Cursor::seek(Rc::clone(leaf), &[])?, Vec::new());
            cursor.row().ok_or(WRONG)?;
            while let Some(row) = cursor.row() {
                hashes.push(super::filter::hash(salt, row.subject) as u16);
                cursor.pass()?;
            }
            hashes.sort_unstable();
            leaf.hashes.get_or_init(|| hashes.into())
        }
    };
    Ok(hashes.binary_search(&(hash as u16)).is_ok())
}

/// The rows from the last restart point that is not after `subject`, or else all.
fn rows_from_restart(body: &[u8], subject: &[u8]) -> Result<Range<usize>, MalformedEntry> {
    let (end, mut wholes) = parts(body)?;
    let mut start = 0;
    while !wholes.is_empty() {
        let middle = wholes.len() / 2;
        let at = u32::from_le_bytes(wholes[middle]) as usize;
        // A restart point begins with a zero, the length of its shared prefix.
        let whole = Fields::of(body.get(at + 1..end).ok_or(WRONG)?).counted()?;
        if compare(whole, subject).is_le() {
            (start, wholes) = (at, &wholes[middle + 1..]);
        } else {
            wholes = &wholes[..middle];
        }
    }
    Ok(start..end)
}

/// The first row that is not before a subject.
pub(super) struct Found<'a> {
    /// Whether it has that subject.
    pub(super) is_equal: bool,
    pub(super) value: Option<Cow<'a, [u8]>>,
}

/// Searches a page whose last row is not before `subject`. Unlike a [`Cursor`], it does not assemble
/// the rows that it passes.
pub(super) fn find<'a>(page: &'a Page, subject: &[u8]) -> Result<Found<'a>, MalformedEntry> {
    let mut fields = Fields::of(&page.body()[rows_from_restart(page.body(), subject)?]);
    // The parts of the current value, with their offsets in it.
    let mut parts: SmallVec<(usize, &[u8]), ROWS_APART> = SmallVec::new();
    // The length of the prefix that the previous row has in common with `subject`.
    let (mut matched, mut subject_bytes, mut value_bytes) = (0, 0, 0);
    loop {
        let (of_subject, suffix): (usize, _) = (fields.number()?, fields.counted()?);
        let (flags, value): (usize, _) = (fields.number()?, fields.counted()?);
        let of_value = flags >> FLAG_BITS;
        if of_subject > subject_bytes || of_value > value_bytes {
            return Err(WRONG);
        }
        (subject_bytes, value_bytes) = (of_subject + suffix.len(), of_value + value.len());
        while parts.last().is_some_and(|(offset, _)| *offset >= of_value) {
            parts.pop();
        }
        parts.push((of_value, value));
        if of_subject > matched {
            // The row has the byte by which the previous one is before `subject`.
            continue;
        }
        let same = shared(suffix, &subject[of_subject..]);
        matched = of_subject + same;
        let order = suffix.get(same).cmp(&subject.get(matched));
        if order.is_ge() {
            let value = (flags & GONE == 0).then(|| assemble(&parts, value_bytes));
            return Ok(Found { is_equal: order.is_eq(), value });
        }
    }
}

fn assemble<'a>(parts: &[(usize, &'a [u8])], bytes: usize) -> Cow<'a, [u8]> {
    if let [(_, whole)] = parts {
        return Cow::Borrowed(whole);
    }
    let mut value = Vec::with_capacity(bytes.max(ROW_BYTES));
    for (offset, part) in parts {
        value.truncate(*offset);
        value.extend_from_slice(part);
    }
    Cow::Owned(value)
}

/// A position among the rows of a page.
pub struct Cursor {
    page: Rc<Page>,
    /// The offset of the next row, and the end of the last one.
    next: usize,
    end: usize,
    /// Empty after the last row.
    subject: Vec<u8>,
    value: Vec<u8>,
    flags: usize,
}

impl Cursor {
    /// At the first row that is not before `subject`.
    pub fn seek(page: Rc<Page>, subject: &[u8]) -> Result<Self, MalformedEntry> {
        let Range { start: next, end } = rows_from_restart(page.body(), subject)?;
        let room = || Vec::with_capacity(ROW_BYTES);
        let mut cursor = Self { page, next, end, subject: room(), value: room(), flags: 0 };
        cursor.pass()?;
        while !cursor.subject.is_empty() && cursor.subject[..] < *subject {
            cursor.pass()?;
        }
        Ok(cursor)
    }

    #[inline]
    pub fn row(&self) -> Option<Row<'_>> {
        (!self.subject.is_empty()).then(|| Row {
            subject: &self.subject,
            value: (self.flags & GONE == 0).then_some(&self.value),
            shadows: self.flags & SHADOWS != 0,
        })
    }

    pub(super) fn into_page(self) -> Rc<Page> {
        self.page
    }

    /// The sum of the balances of the rows up to and including the current one.
    pub(super) fn balance(&self) -> Result<i64, MalformedEntry> {
        balance_of(&self.page.body()[..self.next])
    }

    /// Goes on to the next row.
    pub fn pass(&mut self) -> Result<(), MalformedEntry> {
        if self.next == self.end {
            self.subject.clear();
            return Ok(());
        }
        let mut fields = Fields::of(&self.page.body()[self.next..self.end]);
        let (of_subject, subject): (usize, _) = (fields.number()?, fields.counted()?);
        let (flags, value): (usize, _) = (fields.number()?, fields.counted()?);
        let of_value = flags >> FLAG_BITS;
        if of_subject > self.subject.len() || of_value > self.value.len() {
            return Err(WRONG);
        }
        self.subject.truncate(of_subject);
        self.subject.extend_from_slice(subject);
        self.value.truncate(of_value);
        self.value.extend_from_slice(value);
        (self.flags, self.next) = (flags, self.end - fields.rest().len());
        let table = self.subject.first().filter(|table| usize::from(**table) < Table::ALL.len());
        table.map(drop).ok_or(WRONG)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::sim::Prng;

    #[test]
    fn a_search_finds_the_first_row_that_is_not_before_its_subject() {
        let mut prng = Prng::new(1);
        let mut bytes = || -> Vec<u8> {
            let name = (0..prng.index(14)).map(|_| [0, 0, 0, 1, 255][prng.index(5)]);
            std::iter::once(0).chain(name).collect()
        };
        let value = |bytes: Vec<u8>| (bytes.len() != 5).then(|| bytes[1..].to_vec());
        let rows: BTreeMap<_, _> = (0..400).map(|_| (bytes(), value(bytes()))).collect();
        let mut writer = Writer::default();
        for (subject, value) in &rows {
            writer.push(Row { subject, value: value.as_deref(), shadows: false }, usize::MAX);
        }
        let page = writer.end();
        for subject in rows.keys().cloned().chain((0..2_000).map(|_| bytes())) {
            let found = find(&page, &subject).ok().map(|it| (it.is_equal, it.value.map(Vec::from)));
            let first = rows.range(subject.clone()..).next();
            assert_eq!(found, first.map(|(first, value)| (*first == subject, value.clone())));
        }
    }
}
