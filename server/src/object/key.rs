//! One key as a register, decided slot by slot: which drives are asked ([`asking`]), reading its head ([`head`]), having
//! its next slot decided ([`register`]), and what gets into a log without a ballot ([`hand_on`]).

pub(super) mod asking;
pub(super) mod hand_on;
pub(super) mod head;
mod overtaken;
pub(super) mod register;
pub(super) mod slot;
