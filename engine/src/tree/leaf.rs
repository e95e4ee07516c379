//! Leaf pages: sorted rows whose subjects and values are prefix-compressed against the previous
//! row. Every sixteenth row is a restart point stored in full. The page ends with their offsets,
//! for binary search.

use std::rc::Rc;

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

/// The length of the common prefix.
pub(super) fn shared(one: &[u8], other: &[u8]) -> usize {
    let words = one.as_chunks::<8>().0.iter().zip(other.as_chunks::<8>().0);
    let same = 8 * words.take_while(|(one, other)| one == other).count();
    same + one[same..].iter().zip(&other[same..]).take_while(|(one, other)| one == other).count()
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
        let body = page.body();
        let (end, mut wholes) = parts(body)?;
        let mut next = 0;
        while !wholes.is_empty() {
            let middle = wholes.len() / 2;
            let at = u32::from_le_bytes(wholes[middle]) as usize;
            // A restart point begins with a zero, the length of its shared prefix.
            if Fields::of(body.get(at + 1..end).ok_or(WRONG)?).counted()? <= subject {
                (next, wholes) = (at, &wholes[middle + 1..]);
            } else {
                wholes = &wholes[..middle];
            }
        }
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
