//! Encodings of integers and byte strings that all stored structures share: fixed-width
//! little-endian, and variable-length for index rows.

pub(crate) use basalt_kernels::little_endian::{read_u16, read_u32, read_u64, read_u128};

use crate::units::BlockIndex;

/// Appends a number: seven bits in each byte, the lowest first; the eighth says that another byte follows.
#[inline]
pub fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends bytes behind their length.
#[inline]
pub fn put_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends an id without its leading zeros. Callers that know a similar id store the difference.
#[inline]
pub fn put_id(out: &mut Vec<u8>, id: u128) {
    put_length_prefixed(out, &id.to_le_bytes()[..16 - id.leading_zeros() as usize / 8]);
}

/// The bytes are not an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed entry: {0}")]
pub struct MalformedEntry(pub &'static str);

/// A cursor over encoded fields.
pub struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    pub fn of(rest: &'a [u8]) -> Self {
        Self { rest }
    }

    pub fn remaining(&self) -> usize {
        self.rest.len()
    }
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], MalformedEntry> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(MalformedEntry("length"))?;
        self.rest = rest;
        Ok(taken)
    }
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }
    #[inline]
    pub fn u8(&mut self) -> Result<u8, MalformedEntry> {
        Ok(self.take(1)?[0])
    }
    pub fn u16(&mut self) -> Result<u16, MalformedEntry> {
        Ok(read_u16(self.take(2)?, 0))
    }
    pub fn u32(&mut self) -> Result<u32, MalformedEntry> {
        Ok(read_u32(self.take(4)?, 0))
    }
    pub fn u64(&mut self) -> Result<u64, MalformedEntry> {
        Ok(read_u64(self.take(8)?, 0))
    }
    pub fn u128(&mut self) -> Result<u128, MalformedEntry> {
        Ok(read_u128(self.take(16)?, 0))
    }

    /// See [`put_number`].
    #[inline(always)]
    pub fn number<T: TryFrom<u64>>(&mut self) -> Result<T, MalformedEntry> {
        let (mut number, mut shift) = (0, 0);
        while shift < u64::BITS {
            let byte = self.u8()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return T::try_from(number).map_err(|_| MalformedEntry("number"));
            }
            shift += 7;
        }
        Err(MalformedEntry("number"))
    }

    #[inline(always)]
    pub fn pass_numbers(&mut self, mut count: usize) -> Result<(), MalformedEntry> {
        while count > 0 {
            count -= usize::from(self.u8()? < 0x80);
        }
        Ok(())
    }

    /// A number that is a place on a drive.
    pub fn block(&mut self) -> Result<BlockIndex, MalformedEntry> {
        let block = self.number()?;
        (block < 1 << 50).then_some(BlockIndex(block)).ok_or(MalformedEntry("block"))
    }

    /// See [`put_length_prefixed`].
    #[inline(always)]
    pub fn counted(&mut self) -> Result<&'a [u8], MalformedEntry> {
        let length = self.number()?;
        self.take(length)
    }

    /// See [`put_id`].
    #[inline]
    pub fn id(&mut self) -> Result<u128, MalformedEntry> {
        let stored = self.counted()?;
        match stored.try_into() {
            Ok(whole) => Ok(u128::from_le_bytes(whole)),
            Err(_) if stored.len() > 16 => Err(MalformedEntry("id")),
            Err(_) => Ok(stored.iter().rfold(0, |id, byte| id << 8 | u128::from(*byte))),
        }
    }
}
