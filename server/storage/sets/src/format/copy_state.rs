//! The encoding of a cluster record's ballots and history, and of the record membership, as
//! specified in `docs/internals/object-format.md`.

use basalt_engine::removed_pools::RemovedPools;
use basalt_net::cross_set::{Ballot, CopyState, HISTORY_MAX, History, Members};
use bytes::{Buf, BufMut, Bytes};

const VERSION: u8 = 1;
/// Each ballot begins with its era.
const VERSION_WITH_ERAS: u8 = 2;

pub(crate) fn encode(state: &CopyState) -> Bytes {
    let has_eras = state.promised.members.era > 0;
    let mut out =
        vec![if has_eras { VERSION_WITH_ERAS } else { VERSION }, state.history.is_live.into()];
    for ballot in [state.promised, state.accepted] {
        out.extend(has_eras.then_some(ballot.members.era));
        out.put(encode_members(ballot.members));
        out.put_u64_le(ballot.round);
        out.put_u64_le(ballot.proposer);
    }
    out.put_u64_le(state.history.length);
    state.history.ids.iter().for_each(|id| out.put_u64_le(*id));
    out.into()
}

pub fn decode(bytes: &[u8]) -> Option<CopyState> {
    let [version @ (VERSION | VERSION_WITH_ERAS), is_live @ (0 | 1), rest @ ..] = bytes else {
        return None;
    };
    let mut rest = rest;
    let (promised, accepted) =
        (take_ballot(&mut rest, *version)?, take_ballot(&mut rest, *version)?);
    let length = rest.try_get_u64_le().ok()?;
    let (ids, []) = rest.as_chunks() else { return None };
    let is_valid = promised >= accepted && ids.len() as u64 <= length.min(HISTORY_MAX as u64);
    let ids = ids.iter().copied().map(u64::from_le_bytes).collect();
    let history = History { length, ids, is_live: *is_live == 1 };
    is_valid.then_some(CopyState { promised, accepted, history })
}

/// The members, and whether the first pass of their growth has ended. Later states sort higher.
pub(crate) type StoredMembership = (Members, bool);

/// `removed` includes a pool that is being removed.
pub(crate) fn encode_membership(
    (members, is_copied_once): StoredMembership,
    removed: RemovedPools,
) -> Bytes {
    let mut out = encode_members(members).to_vec();
    if members.era == 0 {
        out.extend(is_copied_once.then_some(1));
    } else {
        out.extend([is_copied_once.into(), members.era]);
        out.extend(removed.first(members.era.div_ceil(2).into()).encode());
    }
    out.into()
}

pub(crate) fn decode_membership(mut bytes: &[u8]) -> Option<(StoredMembership, RemovedPools)> {
    let (era, removed) = match bytes.get(5..) {
        Some([era, pools @ ..]) => (*era, RemovedPools::decode(pools)?),
        _ => (0, RemovedPools::default()),
    };
    let membership = (take_members(&mut bytes, era)?, bytes.first() == Some(&1));
    (removed.len() == usize::from(era.div_ceil(2))).then_some((membership, removed))
}

fn encode_members(members: Members) -> Bytes {
    [members.target, members.source].map(u16::to_le_bytes).concat().into()
}

fn take_members(bytes: &mut impl Buf, era: u8) -> Option<Members> {
    let (target, source) = (bytes.try_get_u16_le().ok()?, bytes.try_get_u16_le().ok()?);
    ((source <= target) == era.is_multiple_of(2)).then_some(Members { era, target, source })
}

fn take_ballot(bytes: &mut &[u8], version: u8) -> Option<Ballot> {
    let era = if version == VERSION { 0 } else { bytes.try_get_u8().ok()? };
    let members = take_members(bytes, era)?;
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
        let ballot =
            Ballot { members: Members { era: 0, target: 4, source: 1 }, round: 2, proposer: 9 };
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
