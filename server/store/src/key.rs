//! A key as a consensus register, decided slot by slot: drive selection, reading the head, deciding
//! the next slot, and copying decided records without a ballot.

pub(crate) mod asking;
pub(crate) mod hand_on;
pub(crate) mod head;
mod overtaken;
pub(crate) mod register;
pub(crate) mod slot;
