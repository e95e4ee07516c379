//! The chunks of an S2 or Snappy stream, and the index that says where they start.

use bytes::{Buf, Bytes};

const BLOCK_BYTES_MAX: usize = 4 << 20;
const INDEX_ENTRIES_MAX: i64 = 1 << 16;

/// The plain bytes of a chunk, which are none for padding. `None` if the chunk is damaged.
pub(crate) fn decode_chunk(kind: u8, mut content: Bytes) -> Option<Bytes> {
    if kind >= 0x80 {
        return Some(Bytes::new());
    }
    let checksum = content.try_get_u32_le().ok()?;
    let block = match kind {
        0 => {
            let (length, _) = minlz::decode_len(&content).ok()?;
            let mut block = (length <= BLOCK_BYTES_MAX).then(|| vec![0; length])?;
            minlz::decode_into(&mut block, &content).ok()?;
            block.into()
        }
        1 => content,
        _ => return None,
    };
    (masked_checksum(&block) == checksum).then_some(block)
}

pub(crate) fn masked_checksum(block: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(block).rotate_right(15).wrapping_add(0xa282_ead8)
}

pub(crate) fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn read_signed(input: &mut &[u8]) -> Option<i64> {
    read_varint(input).map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
}

/// The plain and the compressed offsets of some chunks, ascending. `None` if the index does not
/// fit a stream of these sizes.
pub(crate) fn parse_index(mut input: &[u8], size: u64, compressed: u64) -> Option<Vec<(u64, u64)>> {
    let input = &mut input;
    let [total, _, block, count] = [(); 4].map(|()| read_signed(input));
    let (block, count) = (block?, count.filter(|count| *count <= INDEX_ENTRIES_MAX)?);
    let has_corrections = *input.split_off_first()? == 1;
    let mut entries = Vec::new();
    let mut expected = 0_i64;
    for _ in 0..count {
        let offset = expected.checked_add(if has_corrections { read_signed(input)? } else { 0 })?;
        entries.push((u64::try_from(offset).ok()?, 0));
        expected = offset.checked_add(block)?;
    }
    let (mut expected, mut step) = (0_i64, block / 2);
    for (at, entry) in entries.iter_mut().enumerate() {
        let correction = read_signed(input)?;
        let offset = expected.checked_add(correction)?;
        entry.1 = u64::try_from(offset).ok()?;
        if at > 0 {
            step = step.checked_add(correction / 2)?;
        }
        expected = offset.checked_add(step)?;
    }
    let fits = u64::try_from(total?) == Ok(size)
        && entries.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1)
        && entries.last().is_none_or(|last| last.0 <= size && last.1 <= compressed);
    fits.then_some(entries)
}
