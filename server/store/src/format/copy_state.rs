//! The encoding of a cluster record's ballots and history, and of the record membership, as
//! specified in `docs/internals/format.md`.

use basalt_net::cross_set::{Ballot, CopyState, HISTORY_MAX, History, Members};
use bytes::{Buf, BufMut, Bytes};

const VERSION: u8 = 1;

pub(crate) fn encode(state: &CopyState) -> Bytes {
    let mut out = vec![VERSION, state.history.is_live.into()];
    for ballot in [state.promised, state.accepted] {
        out.put(encode_members(ballot.members));
        out.put_u64_le(ballot.round);
        out.put_u64_le(ballot.proposer);
    }
    out.put_u64_le(state.history.length);
    state.history.ids.iter().for_each(|id| out.put_u64_le(*id));
    out.into()
}

pub(crate) fn decode(bytes: &[u8]) -> Option<CopyState> {
    let [VERSION, is_live @ (0 | 1), rest @ ..] = bytes else { return None };
    let mut rest = rest;
    let (promised, accepted) = (take_ballot(&mut rest)?, take_ballot(&mut rest)?);
    let length = rest.try_get_u64_le().ok()?;
    let (ids, []) = rest.as_chunks() else { return None };
    let is_valid = promised >= accepted && ids.len() as u64 <= length.min(HISTORY_MAX as u64);
    let ids = ids.iter().copied().map(u64::from_le_bytes).collect();
    let history = History { length, ids, is_live: *is_live == 1 };
    is_valid.then_some(CopyState { promised, accepted, history })
}

/// The members, and whether the first pass of their growth has ended. Later states sort higher.
pub(crate) type StoredMembership = (Members, bool);

pub(crate) fn encode_membership((members, is_copied_once): StoredMembership) -> Bytes {
    encode_members(members).into_iter().chain(is_copied_once.then_some(1)).collect()
}

pub(crate) fn decode_membership(mut bytes: &[u8]) -> Option<StoredMembership> {
    Some((take_members(&mut bytes)?, bytes == [1]))
}

fn encode_members(members: Members) -> Bytes {
    [members.target, members.source].map(u16::to_le_bytes).concat().into()
}

fn take_members(bytes: &mut impl Buf) -> Option<Members> {
    let (target, source) = (bytes.try_get_u16_le().ok()?, bytes.try_get_u16_le().ok()?);
    (source <= target).then_some(Members { target, source })
}

fn take_ballot(bytes: &mut &[u8]) -> Option<Ballot> {
    let members = take_members(bytes)?;
    Some(Ballot {
        members,
        round: bytes.try_get_u64_le().ok()?,
        proposer: bytes.try_get_u64_le().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_has_the_specified_bytes() {
        let ballot = Ballot { members: Members { target: 4, source: 1 }, round: 2, proposer: 9 };
        let state = CopyState::plain(7).promising(ballot);
        let word = u64::to_le_bytes;
        let promised = [&[4, 0, 1, 0][..], &word(2), &word(9)].concat();
        let accepted = [&[0; 4][..], &word(1), &word(0)].concat();
        let stored = [&[1, 1][..], &promised, &accepted, &word(17), &word(7)].concat();
        assert_eq!(encode(&state), stored);
        assert_eq!(decode(&stored), Some(state));
        assert_eq!(decode(&stored[..stored.len() - 1]), None);
    }
}
