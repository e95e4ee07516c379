//! A key as a consensus register, decided slot by slot: drive selection, reading the head, deciding
//! the next slot, and copying decided records without a ballot.

pub(super) mod asking;
pub(super) mod hand_on;
pub(super) mod head;
mod overtaken;
pub(super) mod register;
pub(super) mod slot;
