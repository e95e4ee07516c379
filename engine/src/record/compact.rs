//! The lossless index encoding of a record, at about half the size. No field is stored twice, and
//! fields that neighbouring keys share come first, where prefix compression removes them
//! ([`crate::tree::leaf`]).

use super::{HEADER_BYTES, Kind, PAYLOAD_BYTES, Record, payloads_start};
use crate::encoding::{
    Fields, MalformedEntry, put_id, put_length_prefixed, put_number, read_u16, read_u32, read_u64,
    read_u128,
};
use crate::units::{Incarnation, OperationId};

/// Offsets of the header's four-byte words: version, kind, class and form; lineage and extension;
/// parts; metadata length.
const WORDS: [usize; 4] = [0, 92, 72, 88];
/// The same offsets in a layout: codec and shards; unit; set and part; original length.
const LAYOUT_WORDS: [usize; 4] = [24, 28, 32, 36];
/// Most records are shorter, and are decoded on the stack.
const USUAL_BYTES: usize = 384;
const WRONG: MalformedEntry = MalformedEntry("record");

impl Record {
    /// Appends the record of a key of `bucket`.
    pub fn encode_compact(&self, bucket: Incarnation, out: &mut Vec<u8>) {
        let (bytes, operation) = (&self.0[..], self.operation().0);
        let (header, rest) = bytes.split_at(payloads_start(bytes));
        let (layouts, rest) = rest.split_at(self.payload_count() * PAYLOAD_BYTES);
        let (checksums, tail) = rest.split_at(read_u16(bytes, 78).into());
        put_length_prefixed(out, tail);
        put_length_prefixed(out, &header[HEADER_BYTES..]);
        put_number(out, self.payload_count() as u64);
        put_number(out, checksums.len() as u64);
        WORDS.iter().for_each(|at| put_number(out, read_u32(bytes, *at).into()));
        put_number(out, self.incarnation().0 ^ bucket.0);
        put_id(out, self.version().0 ^ operation);
        for layout in layouts.as_chunks::<PAYLOAD_BYTES>().0 {
            LAYOUT_WORDS.iter().for_each(|at| put_number(out, read_u32(layout, *at).into()));
            put_number(out, read_u64(layout, 16) ^ self.size());
            put_id(out, read_u128(layout, 0) ^ operation);
            put_id(out, read_u128(layout, 40));
        }
        put_number(out, self.size());
        put_number(out, self.modified_ms());
        out.extend(operation.to_le_bytes());
        put_id(out, read_u128(bytes, 56));
        out.extend_from_slice(checksums);
    }

    /// Skips a record, and returns only its kind and operation.
    #[inline]
    pub fn skim_compact(fields: &mut Fields<'_>) -> Result<(Kind, OperationId), MalformedEntry> {
        let (_tail, _origin) = (fields.counted()?, fields.counted()?);
        let (payloads, checksums): (u8, usize) = (fields.number()?, fields.number()?);
        let [_, kind, ..] = fields.number::<u32>()?.to_le_bytes();
        // The other words, and the incarnation.
        fields.pass_numbers(WORDS.len())?;
        let _version = fields.counted()?;
        for _ in 0..payloads {
            fields.pass_numbers(LAYOUT_WORDS.len() + 1)?;
            let (_payload, _order) = (fields.counted()?, fields.counted()?);
        }
        fields.pass_numbers(2)?;
        let operation = OperationId(fields.u128()?);
        let (_md5, _checksums) = (fields.counted()?, fields.take(checksums)?);
        Ok((Kind::from_stored(kind).ok_or(WRONG)?, operation))
    }

    pub fn decode_compact(
        bucket: Incarnation,
        fields: &mut Fields<'_>,
    ) -> Result<Self, MalformedEntry> {
        let (tail, origin) = (fields.counted()?, fields.counted()?);
        let (payloads, checksums): (u8, u16) = (fields.number()?, fields.number()?);
        let layouts_at = HEADER_BYTES + origin.len();
        let layouts_end = layouts_at + usize::from(payloads) * PAYLOAD_BYTES;
        let layouts = (layouts_at..layouts_end).step_by(PAYLOAD_BYTES);
        let length = layouts_end + usize::from(checksums) + tail.len();
        let (mut short, mut long) = ([0; USUAL_BYTES], Vec::new());
        let bytes = short.get_mut(..length).unwrap_or_else(|| {
            long.resize(length, 0);
            &mut long
        });
        bytes[HEADER_BYTES..layouts_at].copy_from_slice(origin);
        let out = &mut bytes[..];
        mix(out, 4, (length as u32).to_le_bytes());
        mix(out, 76, [payloads]);
        mix(out, 78, checksums.to_le_bytes());
        for at in WORDS {
            mix(out, at, fields.number::<u32>()?.to_le_bytes());
        }
        mix(out, 80, (fields.number::<u64>()? ^ bucket.0).to_le_bytes());
        mix(out, 24, fields.id()?.to_le_bytes());
        for layout in layouts.clone() {
            for at in LAYOUT_WORDS {
                mix(out, layout + at, fields.number::<u32>()?.to_le_bytes());
            }
            mix(out, layout + 16, fields.number::<u64>()?.to_le_bytes());
            mix(out, layout, fields.id()?.to_le_bytes());
            mix(out, layout + 40, fields.id()?.to_le_bytes());
        }
        let size = fields.number::<u64>()?.to_le_bytes();
        layouts.clone().map(|layout| layout + 16).chain([48]).for_each(|at| mix(out, at, size));
        mix(out, 40, fields.number::<u64>()?.to_le_bytes());
        let operation = fields.u128()?.to_le_bytes();
        layouts.chain([8, 24]).for_each(|at| mix(out, at, operation));
        mix(out, 56, fields.id()?.to_le_bytes());
        let (checksums, rest) = bytes[layouts_end..].split_at_mut(checksums.into());
        checksums.copy_from_slice(fields.take(checksums.len())?);
        rest.copy_from_slice(tail);
        Self::decode(bytes).map_err(|_| WRONG)
    }
}

/// XORs `with` into the bytes at `at`, which start as zeros.
#[inline]
fn mix<const N: usize>(bytes: &mut [u8], at: usize, with: [u8; N]) {
    let field: &mut [u8; N] = bytes[at..].first_chunk_mut().expect("the record has the field");
    *field = std::array::from_fn(|byte| field[byte] ^ with[byte]);
}
