//! The index encoding of a key's state: per slot, the flags, record, slot number and non-zero
//! ballots.

use super::{KeyState, SlotState};
use crate::encoding::{Fields, MalformedEntry, put_number};
use crate::record::{Kind, Record};
use crate::request::Certificate;
use crate::units::{Ballot, Incarnation, Slot};

const ACCEPTED: u8 = 1;
const CERTIFIED: u8 = 2;
const SETTLED: u8 = 4;
/// The promise follows: it is not ballot 0.
const PROMISED: u8 = 8;
/// The ballot of the record follows: it is not the promise.
const BELOW_PROMISE: u8 = 16;

impl KeyState {
    /// Appends the state of a key of `bucket`.
    pub fn encode_compact(&self, bucket: Incarnation, out: &mut Vec<u8>) {
        for state in &self.slots {
            let promised = Some(state.promised).filter(|ballot| *ballot != Ballot::FAST);
            let accepted = state.accepted_ballot();
            let below = accepted.filter(|ballot| *ballot != state.promised);
            out.push(
                u8::from(accepted.is_some()) * ACCEPTED
                    + u8::from(state.certified) * CERTIFIED
                    + u8::from(state.settled) * SETTLED
                    + u8::from(promised.is_some()) * PROMISED
                    + u8::from(below.is_some()) * BELOW_PROMISE,
            );
            if let Some((_, record)) = &state.accepted {
                record.encode_compact(bucket, out);
            }
            put_number(out, state.slot.generation.into());
            put_number(out, state.slot.sequence.into());
            for ballot in promised.into_iter().chain(below) {
                put_number(out, ballot.round.into());
                out.extend(ballot.proposer.to_le_bytes());
            }
        }
    }

    /// The head of a state that is nothing but one settled object, as almost all are, without decoding that.
    #[inline]
    pub fn settled_object(bytes: &[u8]) -> Option<Certificate> {
        let mut fields = Fields::of(bytes.strip_prefix(&[ACCEPTED | CERTIFIED | SETTLED])?);
        let (kind, operation) = Record::skim_compact(&mut fields).ok()?;
        let slot = Slot { generation: fields.number().ok()?, sequence: fields.number().ok()? };
        (kind == Kind::Data && fields.is_empty()).then_some(Certificate { slot, operation })
    }

    pub fn decode_compact(bucket: Incarnation, bytes: &[u8]) -> Result<Self, MalformedEntry> {
        let (mut fields, mut state) = (Fields::of(bytes), Self::default());
        while state.is_empty() || !fields.is_empty() {
            let flags = fields.u8()?;
            if flags >= 2 * BELOW_PROMISE {
                return Err(MalformedEntry("flags"));
            }
            let has = |flag: u8| flags & flag != 0;
            let record = has(ACCEPTED).then(|| Record::decode_compact(bucket, &mut fields));
            let record = record.transpose()?;
            let slot = Slot { generation: fields.number()?, sequence: fields.number()? };
            let mut ballot = |flag, otherwise| match has(flag) {
                true => Ok(Ballot { round: fields.number()?, proposer: fields.u64()? }),
                false => Ok::<_, MalformedEntry>(otherwise),
            };
            let promised = ballot(PROMISED, Ballot::FAST)?;
            let accepted = Some(ballot(BELOW_PROMISE, promised)?).zip(record);
            let (certified, settled) = (has(CERTIFIED), has(SETTLED));
            state.slots.push(SlotState { slot, promised, accepted, certified, settled });
        }
        state.flaw().map_or(Ok(state), |flaw| Err(MalformedEntry(flaw)))
    }
}
